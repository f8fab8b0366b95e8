"""MaskablePPO with a small convolutional network, and the players that it makes."""

import numpy as np
import torch
from connect_four import ConnectFour, Player
from sb3_contrib import MaskablePPO
from stable_baselines3.common.env_util import make_vec_env
from stable_baselines3.common.torch_layers import BaseFeaturesExtractor

GAMES_AT_ONCE = 32

torch.set_num_threads(1)
# PyTorch would check the probabilities of each move, which is slow beside so small a network.
torch.distributions.Distribution.set_default_validate_args(False)


class Lines(BaseFeaturesExtractor):
    """Filters of four by four cells, which is enough to see a line of four."""

    def __init__(self, observation_space) -> None:
        super().__init__(observation_space, features_dim=128)
        self.layers = torch.nn.Sequential(
            torch.nn.Conv2d(2, 32, kernel_size=4, padding=1),
            torch.nn.ReLU(),
            torch.nn.Flatten(),
            torch.nn.Linear(32 * 5 * 6, self.features_dim),
            torch.nn.ReLU(),
        )

    def forward(self, boards: torch.Tensor) -> torch.Tensor:
        return self.layers(boards.permute(0, 3, 1, 2))


def load_learner(path: str, opponent: Player, seed: int) -> MaskablePPO:
    """Return the saved model with its optimizer, or without a path a new one."""
    games = make_vec_env(lambda: ConnectFour(opponent), n_envs=GAMES_AT_ONCE)
    if path:
        return MaskablePPO.load(path, games, device="cpu", seed=seed)
    return MaskablePPO(
        "MlpPolicy",
        games,
        learning_rate=1e-3,
        n_steps=64,
        batch_size=256,
        n_epochs=4,
        ent_coef=0.02,
        policy_kwargs={"features_extractor_class": Lines, "net_arch": []},
        device="cpu",
        seed=seed,
    )


def load_player(name: str) -> Player:
    """``name`` is the path of a model, which samples its moves, or "random"."""
    if name == "random":
        return lambda board, mask: np.random.choice(np.flatnonzero(mask))
    model = MaskablePPO.load(name, device="cpu")
    return lambda board, mask: model.predict(board, action_masks=mask)[0]

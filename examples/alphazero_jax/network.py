"""The policy and value network."""

import flax.linen as nn
import jax.numpy as jnp


class Network(nn.Module):
    """A residual network. It returns a logit for each move, and the value for the player to move."""

    actions: int
    channels: int
    blocks: int

    @nn.compact
    def __call__(self, observation):
        features = self.convolve(observation.astype(jnp.float32))
        for _ in range(self.blocks):
            inner = self.convolve(activate(features))
            features = features + self.convolve(activate(inner))
        features = nn.relu(nn.Conv(4, (1, 1))(activate(features)))
        features = features.reshape(len(features), -1)
        logits = nn.Dense(self.actions)(features)
        value = nn.Dense(1)(nn.relu(nn.Dense(64)(features)))
        return logits, jnp.tanh(value[:, 0])

    def convolve(self, features):
        return nn.Conv(self.channels, (3, 3))(features)


def activate(features):
    return nn.relu(nn.LayerNorm()(features))

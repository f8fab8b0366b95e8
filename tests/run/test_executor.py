"""What the executor of ``ringraft run`` adds to those of games."""

import pytest

from ringraft.run.executor import with_run
from ringraft.worker.attempt.secrets import setup_with_secrets
from ringraft.worker.executors import Executor, Executors, SecretMissing
from ringraft.worker.games.stage import with_stage


def test_a_games_setup_gets_the_workers_secrets_that_it_names(tmp_path):
    (tmp_path / "game.yaml").write_text("name: g\nmatch: {command: [x]}\nsetup: [make]\nsetup_secrets: [KEY]\n")
    (key := tmp_path / "key").write_text("value\n")
    games = Executors(bundled={"evaluation": with_stage(Executor("evaluation"))})
    executor = with_run(games, {"KEY": str(key), "OTHER": str(key)}, None).bundled["evaluation"]
    assert setup_with_secrets(executor, {}, tmp_path).secret_values == {"KEY": "value"}
    with pytest.raises(SecretMissing, match="this worker has no KEY"):
        setup_with_secrets(with_run(games, {}, None).bundled["evaluation"], {}, tmp_path)

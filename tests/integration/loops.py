"""A cluster with a secret, and a game of shell scripts for its training loops."""

import yaml

from tests import forking
from tests.integration.cluster import Cluster
from tests.waiting import eventually

SECRET = "s" * 32
SECURED = {"RINGRAFT_AUTH__SECRET": SECRET}
PLAY = 'sleep 0.2; echo "$1 $2" > "$3/games"'
TRAIN = 'echo "good $1" > "$2/model"'
MATCH = """grep -q bad "$1" "$2" 2>/dev/null && echo cannot read the model >&2 && exit 1
[ "$1" = "$2" ] && echo "{\\"wins\\": 0, \\"draws\\": $3, \\"losses\\": 0}" && exit
echo "{\\"wins\\": $3, \\"draws\\": 0, \\"losses\\": 0}"
"""
SMALL = ("num_games=4", "games_per_item=2", "judge_games=2", "on_collapse=warn")
"""``MATCH`` lets whoever is named first win, so an older model can seem to beat the best."""


class Loops(Cluster):
    def cli(self, *words, code=0, token=SECRET):
        """A ``code`` of None accepts any exit code."""
        address = ",".join(node.url for name, node in self.nodes.items() if name.startswith("n") and node.alive)
        environment = forking.clean_environment() | {"RINGRAFT_ADDR": address, "RINGRAFT_TOKEN": token}
        found = forking.run("ringraft", *words, environment=environment)
        assert code in (None, found.returncode), found.stderr
        return found

    def add_game(self, name, train=TRAIN, **fields):
        stages = {
            "selfplay": (PLAY, "{seed}", "{params.visits}", "{out}"),
            "train": (train, "{seed}", "{out}"),
            "match": (MATCH, "{candidate}", "{opponent}", "{num_games}"),
        }
        directory = self.directory / name
        directory.mkdir(exist_ok=True)
        manifest = {"name": name, "params": {"visits": 8, "size": 5}, **fields}
        for stage, (script, *arguments) in stages.items():
            (directory / f"{stage}.sh").write_text(script)
            manifest[stage] = {"command": ["sh", f"{stage}.sh", *arguments], "max_attempts": 1}
        (directory / "game.yaml").write_text(yaml.safe_dump(manifest))
        self.cli("game", "add", str(directory))

    def start_loop(self, game, *words):
        return self.cli("loop", "start", f"board_type={game}", *SMALL, *words).stdout.strip()

    def until(self, loop, condition):
        node = next(name for name, node in self.nodes.items() if node.alive)

        def look():
            answer = self.get(node, f"/loop/status?id={loop}&consistency=linearizable")
            return answer.status == 200 and condition(answer.body) and answer.body

        return eventually(look)

    def ends_of(self, loop):
        events = self.get(self.leader(), "/events?newest=true&limit=1000").ok()["items"]
        ends = (event for event in events if event["type"] in ("LOOP_FINISHED", "LOOP_FAILED"))
        return [(event["type"], event["data"]) for event in ends if event["data"]["id"] == loop]

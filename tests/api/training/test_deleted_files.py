"""A deletion frees early only what the run or group itself made, and what nothing else refers to."""

import random

import pytest

from ringraft.client.admin import BACKUP_LOCK_PREFIX
from ringraft.data.checkpoints import state_origin
from ringraft.duties.file_references import referenced
from ringraft.state import commands as ops
from ringraft.state.model import TOKENS_PER_ENTRY, Done, NewItem
from ringraft.state.records import League, LeagueMember, MemberKind
from ringraft.state.training.loops import revision_of
from tests.api.fake_node import ApiClient
from tests.api.files.keeping import HEX, VOTERS, name_of
from tests.api.training.shared_files import Voters
from tests.breadth import by_tier
from tests.wording import Naming


@pytest.fixture
async def voters():
    voters = await Voters().start()
    yield voters
    await voters.close()


def sha(label):
    return bytes.fromhex(name_of(label))


async def test_a_jobs_model_outlasts_the_trial_that_started_from_it_with_its_name_and_rating(voters):
    voters.job("output")
    voters.promote("trial", "output")
    voters.train("trial", "games", "model")
    agent = name_of("output")
    await voters.post("/elo/name", {"config": HEX, "agent": agent, "name": "mine"})
    result = {"board_type": "hex8", "candidate": f"{agent}@8", "opponent": "random", "wins": 9, "losses": 1}
    await voters.post("/elo/result", result)
    await voters.settle()
    before = await voters.get(f"/elo/leaderboard?config={HEX}")
    await voters.delete(runs=["hex8:trial"])
    assert await voters.collect() == {"games", "model"}
    after = await voters.get(f"/elo/leaderboard?config={HEX}")
    assert [(row["agent"], row["elo"]) for row in after["items"]] == [
        (row["agent"], row["elo"]) for row in before["items"]
    ]
    assert "mine" in str(after)


async def test_imported_games_and_models_keep_their_usual_time_also_in_a_fork(voters):
    voters.store("imported games", "imported model")
    games = ((0, 1, 1, ((sha("imported games"), 1),)),)
    voters.do(ops.ImportGames(HEX, "a", bytes(32), items=games, models=(sha("imported model"),)))
    voters.train("a", "games", "model")
    voters.do(ops.Fork(f"{HEX}:b", f"{HEX}:a", 2))
    await voters.delete(runs=["hex8:a"])
    assert not await voters.collect()
    done = await voters.delete(runs=["hex8:b"])
    assert await voters.collect() == {"games", "model"}
    assert [row["bytes"] for row in done["kept"]] == [len("imported games" + "imported model")]


async def test_a_runs_file_stays_for_an_upload_of_the_same_bytes_and_for_the_jobs_that_use_it(voters):
    for number in range(4):
        voters.train("a", f"games{number}", f"model{number}")
    await voters.post("/data/uploads", {"sha256": name_of("model0")})
    voters.job(inputs=["model1"], group="tests")
    voters.do(ops.Add(NewItem("later", b"\x81\xa1m\xd9\x40" + name_of("model2").encode())))
    done = await voters.delete(runs=["hex8:a"])
    assert {row["owner"] for row in done["kept"]} == {"uploads", "the group tests", "items without a group"}
    assert await voters.collect() == {"model3", *(f"games{number}" for number in range(4))}


async def test_a_fork_keeps_the_models_of_its_ancestors_under_the_name_that_its_status_shows(voters):
    for number in range(1, 5):
        voters.train("main", f"games{number}", f"model{number}")
    start = {"board_type": "hex8", "name": "fork", "from": "hex8:main@3", "endless": True}
    loop = (await voters.post("/loop/start", start))["id"]
    await voters.post("/loop/cancel", {"id": loop})
    await voters.delete(runs=["hex8:main"])
    assert await voters.collect() == {"games4", "model4"}
    assert name_of("model1") in await referenced(voters.tables)
    voters.train("main", "other games", "other model")
    fork_point = (await voters.get(f"/loop/status?id={loop}"))["forked_from"]
    assert (await voters.get(f"/training/generation?name={fork_point}"))["model"] == name_of("model3")
    first = fork_point.replace("@3", "@1")
    assert (await voters.get(f"/training/generation?name={first}"))["model"] == name_of("model1")
    async with ApiClient(voters.nodes["n1"]) as api:
        detail = (await api.get(f"/models/{first.partition('@')[0]}"))[1]["detail"]
    assert detail == Naming("was deleted", f"model download {fork_point}")
    await voters.delete(runs=["hex8:fork"])
    assert await voters.collect() == {f"{kind}{number}" for kind in ("games", "model") for number in (1, 2, 3)}


async def test_a_deleted_runs_later_models_go_with_the_last_fork_that_descends_from_them(voters):
    for number in (1, 2):
        voters.train("main", f"games{number}", f"model{number}")
        voters.do(ops.Fork(f"{HEX}:fork{number}", f"{HEX}:main", number))
    await voters.delete(runs=["hex8:main"])
    await voters.delete(runs=["hex8:fork2"])
    assert await voters.collect() == {"games2", "model2"}


async def test_a_new_run_does_not_own_the_states_of_a_deleted_one_of_its_name(voters):
    def replaced_state(content):
        label = state_origin(f"{HEX}:a", voters.tables.index * TOKENS_PER_ENTRY).header().decode() + content
        voters.store(label)
        return label

    voters.train("a", "old games", "old model")
    old = replaced_state("old weights")
    assert (await voters.delete(runs=["hex8:a"]))["freed"]["states_bytes"] == len(old)
    voters.train("a", "games", "model")
    new = replaced_state("weights")
    await voters.settle()
    assert [row["states_bytes"] for row in (await voters.get("/data/usage"))["items"]] == [len(new)]
    assert await voters.collect() == {"old games", "old model", old}


async def test_the_outputs_of_groups_are_shown_and_deleted_by_the_same_rule(voters):
    voters.store("data")
    voters.job("a1", "same", inputs=["data"], group="a")
    voters.job("a2", "best", inputs=["a1"], group="a")
    one = voters.job("b1", group="b")
    voters.job("b2", "same", group="b")
    alone = voters.job("alone")
    voters.promote("trial", "best")
    await voters.settle()
    rows = [(row["group"], row["bytes"], row["freed_bytes"]) for row in (await voters.get("/data/usage"))["groups"]]
    assert rows == [("a", 16, 4), ("b", 8, 4), (None, 5, 5)]
    for subject, gone in (
        ({"groups": ["a"]}, {"a1", "a2"}),
        ({"items": [one.upper()]}, {"b1"}),
        ({"groups": ["b"]}, {"b2", "same"}),
    ):
        assert (await voters.delete(**subject))["freed"]["bytes"] == sum(map(len, gone))
        assert await voters.collect() == gone
    assert (await voters.get(f"/work/item/{one}/since_end"))["files_deleted_at"] is not None
    assert (await voters.get(f"/work/item/{alone}/since_end"))["files_deleted_at"] is None
    assert (await voters.delete(groups=["a"]))["already_deleted"] == ["the group a"]
    voters.job("a3", group="a")
    voters.do(ops.Add(NewItem("job", b"\x80", "waits", group="a")))
    async with ApiClient(voters.nodes["n1"]) as api:
        assert (await api.post("/training/delete", {"groups": ["a"]}))[1]["detail"] == Naming("waits", "--group a")
        assert (await api.post("/training/delete", {"groups": ["typo"]}))[0] == 404
    voters.do(ops.Cancel("waits"))
    await voters.delete(groups=["a"])
    assert await voters.collect() == {"a3"}


async def test_a_colleagues_files_in_a_group_of_the_same_name_go_only_if_they_are_named(voters):
    voters.job("mine", "her input", group="sweep")
    voters.job("hers", inputs=["her input"], group="sweep", by="developer:ada")
    voters.do(ops.Add(NewItem("later", b"\x80", "waits", group="sweep"), "developer:bob"))
    done = await voters.delete(groups=["sweep"])
    assert await voters.collect() == {"mine"}
    assert [(row["submitter"], row["items"]) for row in done["submissions"]] == [("admin", 1)]
    assert done["warnings"] == [Naming("developer:ada", "--submitter")]
    assert (await voters.delete(groups=["sweep"]))["already_deleted"] and not await voters.collect()
    await voters.delete(groups=["sweep"], submitters=["ada"])
    assert await voters.collect() == {"hers"}


async def test_a_group_of_other_submitters_is_deleted_by_its_name_only_if_it_has_one(voters):
    voters.job("hers", group="sweep", by="developer:ada")
    voters.job("his", group="sweep", by="developer:bob")
    voters.job("alone", group="other", by="developer:bob")
    await voters.settle()
    async with ApiClient(voters.nodes["n1"]) as api:
        for more, expected in (({}, 409), ({"submitters": ["ada", "typo"]}, 404)):
            status, answer, _ = await api.post("/training/delete", {"groups": ["sweep"], **more})
            assert (status, answer.get("detail")) == (expected, Naming("developer:ada", "developer:bob"))
    assert (await voters.delete(groups=["other"]))["outputs"] == ["the group other"]
    assert await voters.collect() == {"alone"}


@pytest.mark.parametrize("user", ["loop", "endless loop", "training", "dependent"])
async def test_a_groups_model_stays_for_what_starts_from_it(voters, user):
    job = voters.job("start", group="sweep")
    voters.job("other", group="sweep")
    await voters.announce_stored()
    config = {"board_type": "hex8", "model": name_of("start")}
    if user == "dependent":
        voters.do(ops.Add(NewItem("later", b"\x80", depends_on=(job,), group="next")))
    elif user == "training":
        voters.complete("training", config, ["model"], {"model": name_of("model")}, class_key=HEX, experiment="a")
    else:
        loop = await voters.post("/loop/start", config | {"name": "a", "endless": user != "loop"})
        await voters.post("/loop/cancel", {"id": loop["id"]})
    done = await voters.post("/training/delete", {"groups": ["sweep"]})
    assert [row["owner"] for row in done["kept"]] == ["the group next" if user == "dependent" else f"{HEX}:a"]
    voters.do(ops.Cancel(group="next"))
    assert await voters.collect() == {"other"}


async def test_a_deletion_leaves_one_audit_entry_that_says_what_went(voters):
    voters.train("a", "games", "model")
    for _ in range(3):
        await voters.delete(runs=["hex8:a"], dry_run=True)
    for _ in range(2):
        await voters.delete(runs=["hex8:a"])
    async with ApiClient(voters.nodes["n2"]) as api:
        await api.post("/training/delete", {"runs": ["hex8:typo"]})
    details = [row["detail"] for row in (await voters.get("/admin/audit"))["items"]]
    assert details == [Naming("refused", "hex8:typo"), Naming(f"deleted {HEX}:a", "generations: 1")]


async def test_a_deletion_that_does_not_end_is_a_problem(voters):
    async def causes():
        return [row["cause"] for row in (await voters.get("/problems"))["items"] if row["kind"] == "deletion_stalled"]

    voters.train("a", "games", "model")
    voters.do(ops.DeleteRuns((f"{HEX}:a",), lists=(sha("a lost list"),)))
    assert not await causes()
    await voters.settle()
    assert await causes() == [Naming(f"{HEX}:a", "has not ended")]
    await voters.deletions.advance()
    await voters.collect()
    assert await causes() == [Naming("list of deleted files cannot be read")]


class Story:
    """Builds things that share files, and knows without the cluster who has made and who refers to each."""

    def __init__(self, voters, seed):
        self.voters, self.random, self.count = voters, random.Random(seed), 0
        self.made, self.uses = {}, {"user": set()}
        """The labels by run or group. A fork has made what it inherits."""
        self.lines = {}
        """By run: the labels of each generation's games and model."""
        self.ancestors = {}
        """By run and generation's model: the trained models up to it. A trial from that model descends from them."""
        self.reads = {}
        """By run: the paths whose answers last as long as it does."""
        self.names = {}

    def new(self, kind):
        self.count += 1
        return f"{kind}{self.count}{'x' * self.random.randrange(9)}"

    def any_file(self):
        return self.random.choice(sorted(self.voters.stored))

    def note(self, owner, made=(), uses=()):
        self.made.setdefault(owner, set()).update(made)
        self.uses.setdefault(owner, set()).update(made, uses)

    def train(self, run):
        games, model = self.new("games"), self.new("model")
        self.voters.train(run, games, model)
        self.lines.setdefault(run, []).append((games, model))
        self.ancestors.setdefault(run, {})[model] = [trained for _, trained in self.lines[run]]
        self.note(run, (games, model))
        self.reads.setdefault(run, []).append(f"/training/generation?name=hex8:{run}@{len(self.lines[run])}")

    async def run(self):
        run = self.new("run")
        for _ in range(self.random.randint(1, 3)):
            self.train(run)

    async def go_on(self):
        self.train(self.random.choice(sorted(self.lines)))

    async def fork(self):
        """A fork starts at its parent's newest generation, which then goes on."""
        parent, run = self.random.choice(sorted(self.lines)), self.new("run")
        self.voters.do(ops.Fork(f"{HEX}:{run}", f"{HEX}:{parent}", len(self.lines[parent])))
        self.lines[run], (_, model) = list(self.lines[parent]), self.lines[parent][-1]
        self.ancestors[run] = {model: self.ancestors[parent][model]}
        self.note(run, [label for generation in self.lines[run] for label in generation])
        self.train(run)

    async def trial(self):
        run, model = self.new("trial"), self.any_file()
        self.voters.promote(run, model)
        inherited = next((own[model] for own in self.ancestors.values() if model in own), [])
        self.ancestors[run] = {model: inherited}
        self.note(run, inherited, [model])
        self.reads[run] = [f"/training/generation?name=hex8:{run}@1"]

    async def league(self):
        run, member = self.random.choice(sorted(self.lines)), self.any_file()
        loop_id = (await self.voters.post("/loop/start", {"board_type": "hex8", "name": run, "endless": True}))["id"]
        revision = revision_of(self.voters.tables, f"{HEX}:{run}", self.voters.tables.loops[loop_id])
        league = League(("selfplay",), (LeagueMember(MemberKind.MODEL, name_of(member)),))
        assert isinstance(self.voters.do(ops.SetLeague(loop_id, revision, league)), Done)
        await self.voters.post("/loop/cancel", {"id": loop_id})
        self.note(run, uses=[member])

    async def job(self):
        group = self.random.choice(["group1", "group2", "group3"])
        outputs = [self.new("output"), self.random.choice([self.new("output"), self.any_file()])]
        given = self.any_file()
        self.voters.job(*outputs, inputs=[given], group=group)
        self.note(group, outputs, [given])

    async def upload(self):
        label = self.random.choice([self.new("upload"), self.any_file()])
        self.voters.store(label)
        await self.voters.post(self.random.choice(["/data/uploads", "/data/pin"]), {"sha256": name_of(label)})
        self.note("user", uses=[label])

    async def name(self):
        label, name = self.any_file(), self.new("name")
        await self.voters.post("/elo/name", {"config": HEX, "agent": name_of(label), "name": name})
        self.names[label] = name

    def elect(self):
        self.voters.lead(self.random.choice(VOTERS))

    async def delete(self):
        voters, is_group = self.voters, self.random.random() < 0.3
        owners = [owner for owner in sorted(self.made) if owner != "user" and owner.startswith("group") == is_group]
        if not (deleted := self.random.sample(owners, min(len(owners), self.random.randint(1, 2)))):
            return
        subject = {"groups": deleted} if is_group else {"runs": [f"hex8:{run}" for run in deleted]}
        made = set().union(*(self.made.pop(owner) for owner in deleted))
        for owner in deleted:
            for by_owner in (self.uses, self.lines, self.ancestors, self.reads):
                by_owner.pop(owner, None)
        expected = made.difference(*self.uses.values()) & voters.stored
        await voters.settle()
        before = await self.read_all()
        planned = (await voters.delete(**subject, dry_run=True))["freed"]
        self.elect()
        await voters.settle()
        backup = {"name": f"{BACKUP_LOCK_PREFIX}1", "holder": "laptop"}
        lock = self.random.random() < 0.3 and await voters.post("/lease/request", backup | {"ttl_s": 300})
        assert (await voters.post("/training/delete", subject))["freed"] == planned
        self.elect()
        if lock:
            await voters.announce_stored()
            await voters.deletions.release()
            assert not (await voters.files.preview()).removals
            await voters.post("/lease/release", backup | {"token": lock["token"]})
        gone = await voters.collect()
        assert gone == expected
        assert (len(gone), sum(map(len, gone))) == (planned["files"], planned["bytes"])
        assert await self.read_all() == before

    async def read_all(self):
        """Return the answers about all that remains, and check that its files download."""
        async with ApiClient(self.voters.nodes[self.random.choice(VOTERS)]) as api:
            for label in sorted(set().union(*self.uses.values())):
                status, content, _ = await api.get(f"/data/file/{name_of(label)}")
                assert (status, content) == (200, label)
        models = {model for line in self.lines.values() for _, model in line}
        lasting = {name for label, name in self.names.items() if label in models or not label.startswith("model")}
        named = self.voters.tables.agent_names.get(HEX)
        assert lasting <= {entry.name for entry in (named.names if named else ())}
        return {path: await self.voters.get(path) for paths in self.reads.values() for path in paths}


@pytest.mark.parametrize("seed", range(by_tier(3, long=30)))
async def test_a_deletion_frees_what_its_dry_run_says_and_all_else_reads_as_before(voters, seed):
    story = Story(voters, seed)
    steps = [story.run, story.go_on, story.fork, story.fork, story.trial, story.league, story.job, story.job]
    steps += [story.upload, story.name]
    for _ in range(5):
        for step in (story.run, *story.random.choices(steps, k=5)):
            story.elect()
            await step()
        await story.delete()

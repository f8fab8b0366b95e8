"""A backup takes small files in batches, and any other file by itself."""

import asyncio
import hashlib
import json

import pytest

from ringraft.base.filenames import FileName
from ringraft.client.small_files import BATCH_FILES_MAX, SMALL_FILE_BYTES_MAX
from ringraft.data.store import CHECKPOINT_MAGIC, SmallFile
from ringraft.rescue.file_copies import FileCopies
from ringraft.state import commands as ops
from tests import forking
from tests.api.fake_node import SECRET
from tests.api.training.shared_files import Voters


@pytest.mark.process
async def test_every_file_arrives_once_with_its_name(tmp_path):
    tiny = [b"game %d" % number for number in range(BATCH_FILES_MAX + 1)]
    over_one_piece = [bytes([number]) * SMALL_FILE_BYTES_MAX for number in range(10)]
    singles = [b"x" * (SMALL_FILE_BYTES_MAX + 1), CHECKPOINT_MAGIC + b"1"]
    contents = {hashlib.sha256(data).hexdigest(): data for data in (*tiny, *over_one_piece, *singles)}
    voters = await Voters().start()
    try:
        for node in voters.nodes.values():
            files = [SmallFile(sha256, f"{sha256[:8]}.bin", data) for sha256, data in contents.items()]
            node.files.store.put_batch(files, is_durable=False)
            node.files.store.put([singles[1]], 0, "checkpoint", FileName.of(files[-1].name))
        for sha256 in contents:
            voters.do(ops.PinFile(bytes.fromhex(sha256)))
        environment = forking.clean_environment() | {"RINGRAFT_ADDR": voters.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
        reports = []
        for name in ("first", "second"):
            words = ("ringraft", "backup", "create", name, "--json")
            done = await asyncio.to_thread(forking.run, *words, cwd=tmp_path, environment=environment)
            assert done.returncode == 0, done.stderr
            reports.append(json.loads(done.stdout))
    finally:
        await voters.close()
    first, second = (report["files"] for report in reports)
    assert (first["new"], first["new_bytes"]) == (len(contents), sum(map(len, contents.values())))
    assert (second["new"], second["count"], second["missing"]) == (0, len(contents), [])
    store = FileCopies(tmp_path / "backup-files").store
    assert all(store.path(sha256).read_bytes() == data for sha256, data in contents.items())
    assert all(store.name(sha256).text == f"{sha256[:8]}.bin" for sha256 in contents)

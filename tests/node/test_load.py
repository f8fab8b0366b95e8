"""Samples of the machine's load."""

import sys

from ringraft.node.load import Load


async def test_gpus_that_no_driver_lists_are_shown_as_configured(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pynvml", None)
    load = Load(tmp_path, {"gpus": [{"name": "RTX_5090"}, {"name": "own", "vram_gb": 5}]})
    try:
        for _ in range(2):
            assert [(gpu["name"], gpu["vram_gb"], gpu["percent"]) for gpu in load.resources()["gpus"]] == [
                ("RTX_5090", 32, None),
                ("own", 5, None),
            ]
            await load.sample()
    finally:
        load.close()

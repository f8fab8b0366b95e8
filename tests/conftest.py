"""The options of ``bin/test``, and fixtures that isolate tests from each other."""

import contextlib
import gc
import logging
import multiprocessing.process
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from aiohttp import web_app
from hypothesis import HealthCheck, settings

from tests import airgap, breadth, forking, sandbox, tiers

MARK_HINT = "This test starts a process from a background task or thread: mark it with @pytest.mark.process."
"""The hint for a test that failed under ``--quick`` because the skip was raised outside the test's own task."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="rewrite the traces and golden files from the current output"
    )
    parser.addoption("--long", action="store_true", help="also the tests marked long, and every example and seed")
    parser.addoption("--rest", action="store_true", help="the tests that are left out by default (see tests/tiers.py)")
    parser.addoption("--shuffle", type=int, metavar="SEED", help="shuffle the files, and the tests of each file")
    parser.addoption("--quick", action="store_true", help="only the tests that start no process")
    parser.addoption("--host", action="store_true", help="as root, also the tests that create control groups")


def pytest_collection_finish() -> None:
    forking.restore_environment()


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--long") and config.getoption("--quick"):
        raise pytest.UsageError("--long and --quick exclude each other")
    stack = contextlib.ExitStack()
    config.add_cleanup(stack.close)
    stack.enter_context(sandbox.entered(may_change_host=config.getoption("--host")))
    forking.prepare(sandbox.home)
    airgap.replace_endpoints()
    breadth.is_long = config.getoption("--long")
    # No deadline and no speed check, because on a busy machine they fail correct tests.
    settings.register_profile(
        "ringraft",
        max_examples=breadth.examples(100),
        derandomize=not breadth.is_long,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("ringraft")
    # A shell starts background jobs with SIGINT ignored. Every process that the tests start would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out other tiers' files before they are imported, which every process of a parallel run would do."""
    return True if collection_path.match("test_*.py") and not tiers.is_chosen(collection_path, config) else None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if (seed := config.getoption("--shuffle")) is not None:
        terminalreporter.line(f"repeat this order with --shuffle={seed}")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Disable garbage collection while tests are collected.

    It frees almost nothing then, and takes a third of the time.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_sessionfinish() -> None:
    """Freeze all objects, so that the garbage collections at exit do not scan every test again."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """With ``--quick`` a test is skipped when it or one of its fixtures is about to start a process."""
    if not item.config.getoption("--quick"):
        return (yield)

    def skip(*_arguments: object, **_options: object) -> None:
        item.add_report_section("call", "--quick", MARK_HINT)
        pytest.skip("starts a process: not with --quick")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", skip)
        patch.setattr(multiprocessing.process.BaseProcess, "start", skip)
        patch.setattr(os, "fork", skip)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """xdist sends a report as UTF-8, and ends the whole run if a captured log line holds a lone surrogate."""
    report = yield
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report


@pytest.fixture(autouse=True, scope="session")
def outside_the_checkout() -> Iterator[None]:
    """Nodes and commands look for the user's host list in the working directory."""
    with contextlib.chdir(sandbox.home):
        yield


BLOCKS_BASELINE = pytest.StashKey[int]()
"""How many blocks of memory were in use after the last full collection."""


@pytest.fixture(autouse=True, scope="module")
def free_stopped_nodes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Free the in-process nodes of a test file when it ends. A pytest process creates thousands of them.

    Two things keep them alive: aiohttp caches the middlewares of its last 1024 applications, and a starting node calls
    ``gc.freeze`` (``ringraft/node/gc.py``), which also freezes the nodes of earlier tests.

    Objects that exist before the file's tests stay frozen during them, so that collections do not scan every test. A
    full scan takes seconds, so it is done only when the memory in use has doubled. ``gc.get_freeze_count`` cannot say
    when that is, because it visits every object too.
    """
    gc.freeze()
    baseline = request.config.stash.setdefault(BLOCKS_BASELINE, sys.getallocatedblocks())
    yield
    web_app._cached_build_middleware.cache_clear()
    if sys.getallocatedblocks() > 2 * baseline:
        gc.unfreeze()
        del request.config.stash[BLOCKS_BASELINE]
    gc.collect()


@pytest.fixture(autouse=True)
def restore_logging() -> Iterator[None]:
    """Restore the logging setup after each test. Commands and ``/admin/loglevel`` change it for the whole process."""
    root = logging.getLogger()
    names = [name for name in root.manager.loggerDict if name.partition(".")[0] == "ringraft"]
    loggers = [root, logging.getLogger("ringraft"), *map(logging.getLogger, names)]
    levels = [logger.level for logger in loggers]
    yield
    for logger, level in zip(loggers, levels, strict=True):
        if logger.level != level:
            logger.setLevel(level)
    for handler in [one for one in root.handlers if type(one).__module__.partition(".")[0] == "logging"]:
        root.removeHandler(handler)
        handler.close()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items[:] = tiers.ordered(items, config.getoption("--shuffle"))
    for item in items:
        if item.path.parent.name == "worker" and {"make", "node"} & set(item.fixturenames):
            # A worker starts its programs from a background task, where a skip would not reach the test.
            item.add_marker(pytest.mark.process)
        if breadth.tries_more_with_long(item):
            item.add_marker(pytest.mark.sampled)
        if "torch_python" in item.fixturenames:
            item.add_marker(pytest.mark.torch)
    if not config.getoption("--host"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("host")])
        items[:] = [item for item in items if not item.get_closest_marker("host")]
    if config.getoption("--long") or config.getoption("markexpr"):
        return
    skip = pytest.mark.skip(reason="a slow or exhaustive test: run it with --long")
    for item in items:
        if "long" in item.keywords:
            item.add_marker(skip)


@pytest.fixture(scope="session")
def torch_python() -> str:
    """The ``python3`` on PATH, as users' programs find it. The test is skipped unless that has PyTorch."""
    python = shutil.which("python3")
    if python is None or subprocess.run([python, "-c", "import torch"], capture_output=True).returncode:
        pytest.skip("the python3 on PATH has no PyTorch; .ci/run frameworks provides one")
    return python

"""A node as a process: it starts, says that it is ready, and ends with an exit code."""

from __future__ import annotations

import asyncio
import logging
import sys

from ringraft.base.datadir import StartRefused
from ringraft.base.extras import install_hint
from ringraft.node.app import Node
from ringraft.node.process import EXIT_DONE, EXIT_FAILED, EXIT_REFUSED, end_on_signals, leave, say_ready
from ringraft.settings.tree import Settings
from ringraft.telemetry import trace
from ringraft.telemetry.process_log import begin_logging

log = logging.getLogger(__name__)


def run(settings: Settings) -> int:
    """Run a node until it is told to end; the process's exit code.

    0 after a stop that was asked for, 1 after a failure, 2 when this process must not start: one
    sentence on stderr says why, and nothing changed.
    """
    if not __debug__:
        print("ringraft: broken invariants must stop a node, so it does not run under python -O", file=sys.stderr)
        return EXIT_REFUSED
    try:
        begin_logging(settings.node.log_level.value, settings.node.log_dir, settings.node.node_id)
    except OSError as fault:
        print(f"ringraft: node.log_dir {settings.node.log_dir}: {fault.strerror}", file=sys.stderr)
        return EXIT_REFUSED
    node = Node(settings)
    try:
        begin_tracing(settings)
        code = asyncio.run(_run(node))
    except StartRefused as refusal:
        print(f"ringraft: {refusal}", file=sys.stderr)
        code = EXIT_REFUSED
    except Exception:
        if not node.has_swum:
            raise
        log.exception("node broke action=node_broke")
        code = EXIT_FAILED
    finally:
        trace.tracer.close()
    if node.has_swum:
        leave(code)
    return code


def begin_tracing(settings: Settings) -> None:
    """Have a collector told how long things take, where that is asked for. Raises StartRefused."""
    if not settings.tracing.export:
        return
    try:
        from ringraft.telemetry.otel import Collector
    except ModuleNotFoundError as fault:
        raise StartRefused(f"tracing.export needs {install_hint('otel')} ({fault})") from None
    try:
        trace.tracer = Collector(settings.tracing.endpoint, settings.node.node_id)
    except ValueError as fault:
        raise StartRefused(f"the OTEL_* variables say what OpenTelemetry does not take: {fault}") from None


async def _run(node: Node) -> int:
    starting = asyncio.create_task(node.start(), name="start")

    def end() -> None:
        # Nothing was promised before the ready line: a start is broken off, not waited for.
        if starting.done():
            node.request_shutdown()
        else:
            starting.cancel()

    end_on_signals(end)
    await asyncio.wait({starting})
    if starting.cancelled():
        log.info("stopped before it was ready action=start_cancelled")
        return EXIT_DONE
    starting.result()
    say_ready(node.identity.node_id, node.url)
    return await node.run_until_ended()

"""Renders a run as a self-contained HTML report: leaders, faults, throughput and violations."""

from __future__ import annotations

from collections import Counter
from html import escape
from itertools import groupby

from chaos.run.monitor import StatusSample
from chaos.run.outcome import FaultInterval, Outcome

WIDTH, LEFT, RIGHT, TOP = 1400, 70, 20, 56
LANE, GAP, BAR, CHART = 30, 8, 13, 70
COLOURS = {
    "leader": "#2a7f3f",
    "follower": "#9cc4e4",
    "candidate": "#e8b04b",
    "learner": "#c9d8a4",
    "worker": "#c9c0e4",
    "silent": "#8d6bb0",
    "down": "#d9d9d9",
}
STYLE = (
    "body{margin:20px;max-width:1440px;font:14px system-ui,sans-serif;background:#fff;color:#222} "
    "text{font:11px system-ui,sans-serif;fill:#222} .small{font-size:9px} pre{background:#f5f5f5;padding:8px;"
    "overflow:auto;white-space:pre-wrap} .bad{color:#b00020} .good{color:#1b6e33} table{border-collapse:collapse} "
    "td,th{padding:2px 10px 2px 0;text-align:left;vertical-align:top}"
)
PLAN_ID, SCHEDULE_ID = "ringraft-plan", "ringraft-schedule"
VIOLATIONS_SHOWN = 20


def html(outcome: Outcome, schedule: str, repeat: str) -> str:
    """Render the report. ``schedule`` is the serialized schedule, and ``repeat`` the command that replays it."""
    verdict = outcome.verdict()
    is_good = not outcome.violations
    parts = [
        f"<h1>ringraft-chaos: {escape(outcome.plan.mode)}, {outcome.plan.nodes} voters, seed {outcome.plan.seed}</h1>",
        f'<p class="{"good" if is_good else "bad"}">{escape(verdict)}</p>',
        f"<p>Repeat: <code>{escape(repeat)}</code></p>",
        svg(outcome),
        _violations(outcome),
        _faults_table(outcome),
        _list("Skipped", [f"{name}: {why}" for name, why in sorted(outcome.skipped.items())]),
        _list("Event counts", [f"{name}: {count}" for name, count in sorted(outcome.notes.items())]),
        _embedded(PLAN_ID, outcome.plan.as_json()),
        _embedded(SCHEDULE_ID, schedule),
    ]
    title = escape(f"ringraft-chaos seed {outcome.plan.seed}: {'passed' if is_good else 'FAILED'}")
    head = f'<meta charset="utf-8"><title>{title}</title><style>{STYLE}</style>'
    return f'<!doctype html><html lang="en">{head}<body>' + "\n".join(parts) + "</body></html>\n"


def embedded(page: str, name: str) -> str:
    """Return the JSON document embedded under this id. Raises ValueError if there is none."""
    opening = f'<script type="application/json" id="{name}">'
    _, found, rest = page.partition(opening)
    if not found:
        raise ValueError(f"not a ringraft-chaos report: the page has no element with the id {name}")
    return rest.partition("</script>")[0].replace("<\\/", "</")


def _embedded(name: str, text: str) -> str:
    escaped = text.replace("</", "<\\/")
    return f'<script type="application/json" id="{name}">{escaped}</script>'


def _list(title: str, lines: list[str]) -> str:
    rows = "".join(f"<li>{escape(line)}</li>" for line in lines)
    return f"<h2>{escape(title)}</h2><ul>{rows}</ul>" if lines else ""


def _violations(outcome: Outcome) -> str:
    if not outcome.violations:
        return ""
    shown = outcome.violations[:VIOLATIONS_SHOWN]
    more = len(outcome.violations) - len(shown)
    tail = f"<p>{more} more.</p>" if more else ""
    note = f"<p>Times in histories are on the harness's clock, where the run began at {outcome.began_s:.3f} s.</p>"
    return '<h2 class="bad">Violations</h2>' + note + "".join(f"<pre>{escape(str(one))}</pre>" for one in shown) + tail


def _faults_table(outcome: Outcome) -> str:
    rows = "".join(
        f"<tr><td>{one.begin_s:.2f}–{one.end_s:.2f} s</td>"
        f"<td>{escape(one.description)}</td><td>{escape(one.effect)}</td></tr>"
        for one in sorted(outcome.injected, key=lambda one: one.begin_s)
    )
    return f"<h2>Faults</h2><table><tr><th>time</th><th>fault</th><th>effect</th></tr>{rows}</table>"


def svg(outcome: Outcome) -> str:
    """Render the timeline as SVG."""
    last_s = max([1.0, *(sample.at_s for sample in outcome.samples), *(one.end_s for one in outcome.injected)])
    frame = _Frame(last_s)
    parts = _legend()
    y: float = TOP
    for node, found in groupby(
        sorted(outcome.samples, key=lambda sample: (sample.node, sample.at_s)), lambda sample: sample.node
    ):
        parts += _lane(frame, node, list(found), y)
        y += LANE + GAP
    parts += _throughput(frame, outcome, y + 10)
    y = _fault_bars(parts, frame, outcome.injected, y + CHART + 30)
    for at_s in range(0, int(last_s) + 1, max(1, round(last_s / 20))):
        x = frame.x(at_s)
        parts.append(f'<line x1="{x}" x2="{x}" y1="{TOP - 6}" y2="{y}" stroke="#0002"/>')
        parts.append(f'<text class="small" x="{x}" y="{TOP - 9}" text-anchor="middle">{at_s} s</text>')
    if outcome.healed_s:
        x = frame.x(outcome.healed_s)
        parts.append(f'<line x1="{x}" x2="{x}" y1="{TOP - 6}" y2="{y}" stroke="#2a7f3f" stroke-width="2"/>')
        parts.append(f'<text x="{x + 4}" y="{y + 14}">healed</text>')
    body = "\n".join(parts)
    return f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y + 20}" width="100%">\n{body}\n</svg>'


class _Frame:
    """Maps times to x coordinates."""

    def __init__(self, last_s: float) -> None:
        self.last_s = last_s

    def x(self, at_s: float) -> float:
        return round(LEFT + min(at_s, self.last_s) / self.last_s * (WIDTH - LEFT - RIGHT), 2)


def _legend() -> list[str]:
    parts = []
    for place, (name, colour) in enumerate(COLOURS.items()):
        left = LEFT + place * 90
        parts.append(f'<rect x="{left}" y="14" width="10" height="10" fill="{colour}"/>')
        parts.append(f'<text class="small" x="{left + 14}" y="23">{name}</text>')
    return parts


def _lane(frame: _Frame, node: str, samples: list[StatusSample], y: float) -> list[str]:
    """Draw a node's roles over time, and label each term that it led."""
    parts = [f'<text x="10" y="{y + LANE / 2 + 4}">{escape(node)}</text>']
    led = -1
    ends_s = [sample.at_s for sample in samples[1:]] + [frame.last_s]
    spans = list(zip(samples, ends_s, strict=True))
    for (role, term), found in groupby(spans, lambda pair: (pair[0].role, pair[0].term)):
        group = list(found)
        begin_s, end_s = group[0][0].at_s, group[-1][1]
        left, width = frame.x(begin_s), max(0.5, frame.x(end_s) - frame.x(begin_s))
        tooltip = escape(f"{node} {begin_s:.2f}–{end_s:.2f} s: {role}" + (f", term {term}" if term else ""))
        colour = COLOURS.get(role, "#ffffff")
        parts.append(
            f'<rect x="{left}" y="{y}" width="{width:.2f}" height="{LANE}" fill="{colour}">'
            f"<title>{tooltip}</title></rect>"
        )
        if role == "leader" and term != led:
            led = term
            parts.append(f'<text class="small" x="{left + 2}" y="{y + 11}" style="fill:#fff">{term}</text>')
    return parts


def _throughput(frame: _Frame, outcome: Outcome, y: float) -> list[str]:
    at = [(int((op.returned_s or op.invoked_s) - outcome.began_s), op.is_done or op.is_refused) for op in outcome.ops]
    done = Counter(second for second, is_answered in at if is_answered)
    lost = Counter(second for second, is_answered in at if not is_answered)
    most = max([1, *done.values(), *lost.values()])
    parts = [
        f'<text x="10" y="{y + 12}">ops/s</text><text class="small" x="10" y="{y + 26}">to {most}</text>',
    ]
    for second in range(int(frame.last_s) + 1):
        left, right = frame.x(second), frame.x(second + 1)
        tooltip = f"{second} s: {done[second]} answered, {lost[second]} not applied or unknown"
        for count, colour, begin, share in (
            (done[second], "#4a86c5", 0.0, 0.6),
            (lost[second], "#d98080", 0.6, 0.4),
        ):
            height = CHART * count / most
            x, width = left + (right - left) * begin, max(0.3, (right - left) * share)
            parts.append(
                f'<rect x="{x:.2f}" y="{y + CHART - height:.1f}" width="{width:.2f}" height="{height:.1f}" '
                f'fill="{colour}"><title>{tooltip}</title></rect>'
            )
    return parts


def _fault_bars(parts: list[str], frame: _Frame, injected: list[FaultInterval], y: float) -> float:
    """Draw each fault in the first row that has room, and return the y coordinate below them."""
    rows: list[float] = []
    parts.append(f'<text x="10" y="{y + 10}">faults</text>')
    for one in sorted(injected, key=lambda one: one.begin_s):
        left = frame.x(one.begin_s)
        right = max(left + 2, frame.x(one.end_s))
        row = next((number for number, end in enumerate(rows) if end < left), len(rows))
        if row == len(rows):
            rows.append(0.0)
        rows[row] = max(right, left + 7 + 5.5 * len(one.kind))
        top = y + row * (BAR + 3)
        tooltip = escape(f"{one.begin_s:.2f}–{one.end_s:.2f} s: {one.description}: {one.effect}")
        parts.append(
            f'<rect x="{left}" y="{top}" width="{right - left:.2f}" height="{BAR}" fill="#e4572e55" stroke="#e4572e">'
            f"<title>{tooltip}</title></rect>"
            f'<text class="small" x="{left + 3}" y="{top + 10}">{escape(one.kind)}</text>'
        )
    return y + max(1, len(rows)) * (BAR + 3)

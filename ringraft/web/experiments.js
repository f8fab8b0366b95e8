// Compares the experiments of one variant, from /training/experiments.

import { roleButton, toast, write } from "./actions.js";
import { href, hrefWith } from "./address.js";
import { chart, curveLook, overlay, swatch } from "./chart.js";
import { h } from "./dom.js";
import { compact, cost, count, duration, evenWins, NONE, number, percent, record, signed } from "./format.js";
import { isRunning, planBadge } from "./plans.js";
import { session } from "./session.js";
import { badge, card, choices, command, empty, muted, table, timeAgo } from "./widgets.js";

const UNNAMED = "-";
const COMPARED_MAX = 48;
/** With more experiments than this, bands would hide the lines. */
const FEW_MAX = 4;
const VALUE_CHARS_MAX = 60;
const VERDICT_COLORS = {
  clear: "green",
  unconfirmed: "amber",
  unclear: "amber",
  unlinked: "amber",
  uneven: "amber",
  different_params: "amber",
};
const AXES = [
  ["generation", "Generation"],
  ["games", "Self-play games"],
  ["hours", "Hours", number],
  ["dollars", "Dollars", (dollars) => (dollars > 0 && dollars < 10 ? cost(dollars) : `$${compact(dollars)}`)],
];

const label = (name) => (name === UNNAMED ? "(no name)" : name);
const allNames = ({ experiments, others }) => [...experiments.map((one) => one.name), ...others].sort();

/** The cards of a comparison; null with fewer than two experiments. */
export function comparisonCards(comparison) {
  if (!comparison || allNames(comparison).length < 2) return null;
  const { verdict, group_verdict: groupVerdict, anchor, matches } = comparison;
  // A verdict on groups replaces that on the best models, which are the luckiest of their groups.
  const hasSeveralGroups = Boolean(groupVerdict) && groupVerdict.state !== "too_few";
  // An experiment keeps its colour when others are left out.
  const names = allNames(comparison);
  const groupNames = hasSeveralGroups ? comparison.groups.map((group) => group.name).sort() : [];
  const look = (one) => curveLook(hasSeveralGroups ? groupNames.indexOf(one.group) : names.indexOf(one.name));
  const experiments = comparison.experiments.map((one) => ({ ...one, ...look(one) }));
  const top = experiments.find((one) => one.name === verdict.top);
  // Intervals against the anchor would share its error, and so hide a clear difference.
  const isMany = experiments.length > FEW_MAX;
  const bands = isMany
    ? ` Choose up to ${FEW_MAX} to see intervals.`
    : top && ` Bands: 95% intervals relative to ${label(top.name)}, generation ${top.rated_generation}.`;
  const scale = top?.is_anchored ? `Elo, with ${anchor} at 400.` : "Elo. No rating games reach the anchor.";
  const entry = (one) =>
    h("span", swatch(one), label(one.name), one.elo !== null && !one.is_anchored && " (unanchored)");
  return [
    card(
      "Runs",
      { id: "experiments", aside: experiments.length === 2 && matchButton(comparison, ...experiments, "Play a match") },
      names.length > 2 && picker(comparison),
      groupVerdict && verdictLines("group-verdict", groupVerdict),
      groupVerdict && h("div", { id: "groups" }, groupsTable(comparison.groups, experiments)),
      !hasSeveralGroups && verdictLines("comparison", verdict),
      top && h("div.legend", experiments.map(entry), h("span", scale, bands)),
      h(
        "div.plots.axes",
        { class: isMany && "many" },
        AXES.map((axis) => axisChart(experiments, axis)),
      ),
    ),
    h(
      "div.grid.comparison",
      { class: experiments.length > 2 ? "many" : matches.length > 0 && "two" },
      card(null, { id: "side-by-side", flush: true }, sideBySide(comparison, experiments, top ?? experiments[0])),
      matches.length > 0 && card("Matches", { id: "matches" }, h("ul.matches", matches.map(matchRow))),
    ),
  ];
}

function verdictLines(id, { state, answer, detail, warning }) {
  // The verdict's commands are between backticks.
  const parts = detail.split("`").map((part, index) => (index % 2 ? h("code", part) : part));
  return [
    h("p", { id }, badge(answer, VERDICT_COLORS[state]), " ", parts),
    warning && h("p", { id: `${id}-warning` }, muted(warning)),
  ];
}

/** A row for each set of runs that differ only in their seed, the highest first. */
function groupsTable(groups, experiments) {
  const isScore = groups[0].unit === "score";
  const format = isScore ? number : count;
  const range = (estimate) =>
    estimate
      ? [h("b", format(estimate.value)), muted(` (${format(estimate.low)} to ${format(estimate.high)})`)]
      : muted(NONE);
  const name = (group) =>
    h("span.beside", swatch(experiments.find((one) => one.group === group.name)), label(group.name));
  const differs = (group) =>
    Object.entries(group.differs).map(([key, value]) => h("div", h("code", key), " ", valueText(value)));
  return table(
    "Groups of runs that differ only in their seed",
    [
      ["Group", name],
      [isScore ? "Mean score" : "Mean Elo", (group) => range(group.mean)],
      ["Behind", (group) => range(group.difference)],
      ["Results", (group) => group.results.map(({ value }) => format(value)).join(" · ") || muted(NONE)],
      ["Up to generation", (group) => group.generation ?? muted(NONE)],
      ["Differs", differs],
    ],
    groups,
  );
}

function picker(comparison) {
  const shown = comparison.experiments.map((one) => one.name);
  const toggled = (name) => (shown.includes(name) ? shown.filter((one) => one !== name) : [...shown, name]);
  const link = (name) => hrefWith({ names: toggled(name).slice(-COMPARED_MAX).join(",") });
  return choices(
    "chips",
    "Runs to compare",
    allNames(comparison).map((name) => [label(name), link(name), shown.includes(name)]),
  );
}

function axisChart(experiments, [axis, unit, xFormat]) {
  const longest = Math.max(0, ...experiments.map((one) => one.hours));
  const [xLabel, factor] = axis === "hours" && longest > 0 && longest < 1 ? ["Minutes", 60] : [unit, 1];
  const curves = experiments
    .map((one) => ({ ...one, points: one.curve.filter((point) => point[axis] !== null) }))
    .filter(({ points }) => points.length > 0)
    .map(({ name, color, isDashed, points }) => ({
      label: label(name),
      color,
      isDashed,
      style: experiments.length > FEW_MAX ? "line" : "band",
      x: points.map((point) => factor * point[axis]),
      values: points.map((point) => point.elo),
      errors: experiments.length > FEW_MAX ? undefined : points.map((point) => point.error_to_top ?? point.error),
    }));
  if (curves.length > 0)
    return chart({ label: `Elo by ${xLabel.toLowerCase()}`, xLabel, xFormat, format: count, ...overlay(curves) });
  if (axis === "dollars" && experiments.every((one) => one.dollars === null))
    return empty("No prices", "To see dollars, start each worker with", command("--set node.cost_per_hour=0.40"));
  return empty(
    `No Elo by ${xLabel.toLowerCase()} yet`,
    "It appears once a model that was trained here has rating games.",
  );
}

function matchButton({ config, matches }, one, other, text) {
  const names = [one.name, other.name];
  const isPlaying = matches.some((match) => isRunning(match) && names.every((name) => match.names.includes(name)));
  const start = async ({ currentTarget: button }) => {
    button.disabled = true;
    try {
      const { warnings } = await write("training/match", { config, names });
      toast(["The match is started.", ...warnings].join(" "), { isError: warnings.length > 0 });
    } catch (error) {
      const outcome = error.outcome === "unknown" ? "may have started" : "was not started";
      toast(`The match ${outcome}. ${error.message}`, { isError: true });
    }
    button.disabled = false;
    session.refresh();
  };
  const isReady = one.best !== null && other.best !== null;
  const isSame = one.best === other.best && one.simulations === other.simulations;
  const obstacle = isReady ? isSame && "Both have the same best model" : "Both need a best model";
  const title = obstacle || `The best models of ${names.map(label).join(" and ")} play 200 games`;
  const props = { title, disabled: isPlaying || Boolean(obstacle), "data-match": names.join(","), key: isPlaying };
  return roleButton("submitter", isPlaying ? "Playing…" : text, start, props);
}

const interval = ({ value, low, high }) => [h("b", signed(value)), muted(` (${signed(low)} to ${signed(high)})`)];

function valueText(value) {
  if (value === undefined) return muted(NONE);
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return text.length > VALUE_CHARS_MAX ? h("span", { title: text }, `${text.slice(0, VALUE_CHARS_MAX)}…`) : text;
}

function eloCell(one) {
  if (one.elo === null) return muted("Not rated yet");
  const note = one.is_anchored ? "" : ", unanchored";
  return [
    h("b", count(one.elo)),
    muted(` ± ${count(one.error)}`),
    h("small", `generation ${one.rated_generation}${note}`),
  ];
}

function costCell({ dollars, unpriced_share: unpriced }) {
  if (dollars === null) return muted("No prices");
  return [
    cost(dollars),
    unpriced > 0 && h("small", `${percent(Math.max(1, 100 * unpriced))} of its time had no price`),
  ];
}

/** A column for each experiment, the strongest first. Of the loops' settings, only those that differ are listed. */
function sideBySide(comparison, experiments, top) {
  const { differences } = comparison;
  const behind = (one) =>
    one.difference ? interval(one.difference) : muted(one === top || one.elo === null ? NONE : "Not comparable");
  const loop = (one) => (one.loop ? h("a", { href: href(["plan", "loop", one.loop]) }, planBadge(one)) : muted(NONE));
  const value = (part, name) => (one) => valueText(Object.hasOwn(one[part], name) ? one[part][name] : undefined);
  const differing = (part) =>
    differences[part].map((name) => [h("code", name), (one) => h("mark", value(part, name)(one))]);
  const equal = [...new Set(experiments.flatMap((one) => Object.keys(one.params)))]
    .filter((name) => !differences.params.includes(name))
    .map((name) => [h("code.muted", name), (one) => muted(value("params", name)(one))]);
  const rows = [
    ["Estimated Elo", eloCell],
    experiments.length > 2 && [`Against ${label(top.name)}`, behind],
    experiments.length > 2 && ["", (one) => one !== top && matchButton(comparison, one, top, "Play a match")],
    ["Cost", costCell],
    ["Running time", (one) => (one.hours > 0 ? duration(3600 * one.hours) : muted(NONE))],
    ["Self-play games", (one) => count(one.games)],
    ["Generations", (one) => h("div.beside", count(one.generations), one.loop && loop(one))],
    ...differing("params"),
    ...differing("settings"),
    new Set(experiments.map((one) => one.versions?.join()).filter(Boolean)).size > 1 && [
      "Version of the code",
      (one) => h("mark", one.versions.join(", ") || NONE),
    ],
    new Set(experiments.map((one) => one.simulations)).size > 1 && [
      "Rated with",
      (one) => h("mark", one.simulations === null ? NONE : `${count(one.simulations)} simulations`),
    ],
    ...equal,
  ];
  const ranked = experiments.toSorted((a, b) => b.is_anchored - a.is_anchored || (b.elo ?? -1e9) - (a.elo ?? -1e9));
  const head = (one) => h("a.beside", { href: href(["training", one.config]) }, swatch(one), label(one.name));
  return table(
    "Runs side by side",
    [["", ([name]) => name], ...ranked.map((one) => [head(one), ([, cell]) => cell(one)])],
    rows.filter(Boolean),
  );
}

function matchRow(match) {
  const { id, names, generations, verdict, why, games } = match;
  const side = (index) => [
    h("b", label(names[index])),
    generations[index] && muted(` generation ${generations[index]}`),
  ];
  const progress = `${count(games)} of ${count(match.num_games)} games`;
  return h(
    "li",
    { key: id },
    h("div", side(0), " against ", side(1)),
    verdict
      ? h("p", badge(verdict.answer, VERDICT_COLORS[verdict.state]), " ", verdict.detail)
      : h("p", planBadge({ state: match.state }), " ", progress),
    why && h("p", { class: match.state === "failed" ? "error" : "muted" }, why),
    h(
      "small",
      games > 0 && `Wins / draws / losses: ${record(match)} · `,
      games > 0 && evenWins(match) && `${evenWins(match)} · `,
      h("a", { href: href(["plan", "gauntlet", id]) }, id),
      " · ",
      timeAgo(match.created_at),
    ),
  );
}

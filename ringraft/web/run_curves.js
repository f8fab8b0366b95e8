// @ts-check
// The chart that compares runs: a measure by what it took, with one curve for each run or group of seeds.

import { hrefWith } from "./address.js";
import { chart, overlay } from "./chart.js";
import { h } from "./dom.js";
import { compact, cost, count, number, sum, words } from "./format.js";
import { choices, empty } from "./widgets.js";

/** @typedef {{ generation: number, x: number, value: number, error?: number | null }} Point */

const STRENGTHS = {
  // Intervals against the anchor would share its error, and so hide a clear difference.
  elo: (point) => ({ value: point.elo, error: point.error_to_top ?? point.error }),
  points: ({ points, mean_score: score }) => ({
    value: points?.lead.value ?? score ?? null,
    error: points ? (points.lead.high - points.lead.low) / 2 : null,
  }),
};
/** With more curves than this, intervals would hide the lines. */
const FEW_MAX = 4;
const AXES = {
  generation: { label: "Generation" },
  games: { label: "Self-play games" },
  hours: { label: "Hours", format: number },
  dollars: { label: "Dollars", format: (value) => (value > 0 && value < 10 ? cost(value) : `$${compact(value)}`) },
};

/** The parameters `y` and `x` choose the measure and the axis. Only those that some run has are offered. */
export function runCurves(comparison, runs, params) {
  const { losses = [], loss_curves: lossCurves = {}, verdict } = comparison;
  const pointsBy = (measure, run) =>
    Object.hasOwn(STRENGTHS, measure)
      ? run.curve.map((point) => ({ ...point, ...STRENGTHS[measure](point) })).filter(({ value }) => value !== null)
      : (lossCurves[run.name] ?? []);
  const hasPoints = runs.some((run) => pointsBy("points", run).length > 0);
  const offered = [...(hasPoints ? ["points"] : []), "elo", ...losses];
  const measure = offered.includes(params.y) ? params.y : offered[0];
  const pointsOf = (run) => pointsBy(measure, run);
  const axes = Object.keys(AXES).filter((axis) => runs.some((run) => pointsOf(run).some((point) => point[axis])));
  const axis = axes.includes(params.x) ? params.x : "generation";
  const isMinutes = axis === "hours" && runs.every((run) => run.hours < 1);
  const xLabel = isMinutes ? "Minutes" : AXES[axis].label;
  const placed = (run) =>
    pointsOf(run)
      .filter((point) => point[axis] !== null)
      .map((point) => ({ ...point, x: (isMinutes ? 60 : 1) * point[axis] }));
  const groups = [...new Set(runs.map((run) => run.group))].map((name) => runs.filter((run) => run.group === name));
  const hasIntervals = groups.length <= FEW_MAX;
  const curves = groups.flatMap((group) => curvesOf(group[0], group.map(placed), hasIntervals));
  const spec = { xLabel, xFormat: AXES[axis].format, format: measure === "elo" ? count : number, size: "tall" };
  const relative = measure === "elo" && runs.length > 1 && verdict.top ? " relative to the highest rated run" : "";
  const bands = [
    groups.length < runs.length && "A group is its runs' mean, in a band from the lowest to the highest.",
    curves.some((curve) => curve.errors) && `A single run's band is its 95% interval${relative}.`,
  ];
  return [
    h(
      "div.split",
      selector("Measure", "y", offered, measure, words),
      selector("Axis", "x", axes, axis, (one) => AXES[one].label),
    ),
    curves.length > 0
      ? [
          chart({ label: `${words(measure)} by ${xLabel.toLowerCase()}`, ...spec, ...overlay(curves) }),
          h("small", [scaleText(measure, comparison, runs), ...bands].filter(Boolean).join(" ")),
        ]
      : empty("No curve yet", "It appears once a model that was trained here has rating games."),
  ];
}

function selector(label, param, values, current, textOf) {
  const links = values.map((value) => [textOf(value), hrefWith({ [param]: value }), value === current]);
  return values.length > 1 && choices("segments", label, links);
}

function scaleText(measure, { anchor }, runs) {
  const isLead = runs.some((run) => run.curve.some((point) => point.points));
  if (measure === "points") return isLead ? `Points a game ahead of ${anchor}.` : "Mean score.";
  if (measure !== "elo") return "Each run's loss is that on its own games.";
  return runs.some((run) => run.is_anchored) ? `${anchor} is at 400.` : "No rating games reach the anchor.";
}

/**
 * A group's mean covers the generations that all its runs have reached. The longer runs go on as faint lines.
 * @param {{ label: string, color: string, isDashed: boolean }} look
 * @param {Point[][]} allRuns
 * @param {boolean} hasIntervals
 */
function curvesOf({ label, color, isDashed }, allRuns, hasIntervals) {
  const runs = allRuns.filter((points) => points.length > 0);
  const curve = (points, more) => ({
    label,
    color,
    isDashed,
    x: points.map((point) => point.x),
    values: points.map((point) => point.value),
    ...more,
  });
  if (runs.length < 2) {
    const hasErrors = hasIntervals && Number.isFinite(runs[0]?.[0].error);
    return runs.map((points) => curve(points, hasErrors && { style: "band", errors: points.map((one) => one.error) }));
  }
  const first = Math.max(...runs.map((points) => points[0].generation));
  const last = Math.min(...runs.map((points) => points.at(-1).generation));
  const shared = [...new Set(runs.flat().map((point) => point.generation))].filter((at) => at >= first && at <= last);
  const means = shared.sort((a, b) => a - b).map((generation) => meanAt(runs, generation));
  const tails = runs
    .filter((points) => points.at(-1).generation > last)
    .map((points) => points.filter((_, index) => (points[index + 1]?.generation ?? Infinity) > last));
  return [
    curve(means, { style: "band", ranges: means.map((mean) => mean.range) }),
    ...tails.map((points) => curve(points, { style: "faint" })),
  ];
}

/**
 * A run that was not measured at this generation counts with the line between its neighbours.
 * @param {Point[][]} runs
 * @param {number} generation
 */
function meanAt(runs, generation) {
  const each = (field) =>
    runs.map((points) => {
      const index = points.findIndex((point) => point.generation >= generation);
      const [before, after] = [points[index - 1], points[index]];
      if (after.generation === generation) return after[field];
      const share = (generation - before.generation) / (after.generation - before.generation);
      return before[field] + share * (after[field] - before[field]);
    });
  const values = each("value");
  return {
    x: sum(each("x")) / runs.length,
    value: sum(values) / runs.length,
    range: [Math.min(...values), Math.max(...values)],
  };
}

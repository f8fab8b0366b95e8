// Summarises and charts the strength of one variant's models, from /training/progress.

import { get, optional } from "./api.js";
import { chart, curveLook, CURVES_MAX, overlay } from "./chart.js";
import { generationOpener } from "./curves.js";
import { h } from "./dom.js";
import { count, duration, isOneBound, localTimes, number, percent, plural } from "./format.js";
import { badge, card, notice, withCode } from "./widgets.js";

const ANSWER_COLORS = { Yes: "green", No: "red", "Not lately": "amber", "Not clear": "amber" };
const AGE_NOTICED_S = 120;
const PROBLEMS_S = 3;
/** Splits a figure into its value, which is shown larger, and the rest. */
const FIGURE = /^(.*?)( \(.*| at generation.*)?$/;

const isRated = (model) => model.elo !== null;

export const bestModel = ({ models, best }) => models.find(({ model }) => model === best) ?? null;

/** The model and the models that it was trained from, newest first. */
export function ancestry(model, models) {
  const byHash = new Map(models.map((one) => [one.model, one]));
  const line = new Set();
  for (let one = model; one && !line.has(one); one = byHash.get(one.parent)) line.add(one);
  return [...line];
}

/**
 * The server's two answers, in the parts of an answer's card.
 * @returns {{ color: string, answer: string, headline: string, range?: string, detail: any, trend: any }}
 */
export function strengthVerdict({ verdict: { stronger, trend } }) {
  const { answer, figure = "No figure", detail } = stronger;
  const [, headline, range] = FIGURE.exec(figure);
  const color = ANSWER_COLORS[answer] ?? "gray";
  return { color, answer, headline, range, detail: withCode(detail), trend: trendLine(trend) };
}

export const answerBadge = ({ answer, detail }) => h("span", { title: detail }, badge(answer, ANSWER_COLORS[answer]));

const trendLine = (trend) =>
  trend && h("p.detail", { id: "trend" }, "Still gaining? ", answerBadge(trend), " ", withCode(trend.detail));

/** Says so if the ratings of a game with very many models are old. */
export const ageNotice = ({ ratings_age_s: ageS }) =>
  ageS > AGE_NOTICED_S && notice("amber", `These ratings are ${duration(ageS)} old. New ones are being computed.`);

export function verdictLines({ stronger, trend }) {
  const figure = stronger.figure && [h("b", stronger.figure), ". "];
  const question = "Stronger than the first model? ";
  return [
    h("p", { id: "verdict" }, question, answerBadge(stronger), " ", figure, withCode(stronger.detail)),
    trendLine(trend),
  ];
}

/** A chart of Elo by generation; null until a model is rated. `withBaselines` adds a line for each fixed opponent. */
export function eloChart(progress, { size = "", withBaselines = false, marks = [] } = {}) {
  const models = progress.models.filter(isRated);
  if (models.length === 0) return null;
  const best = bestModel(progress);
  const anchored = progress.baselines.filter((baseline) => baseline.is_anchored);
  const line = new Set(ancestry(best ?? models.findLast((model) => !model.is_abandoned), progress.models));
  const hasLineage = models.some((model) => model.parent !== null);
  const series = (label, color, style, isIn) => ({
    label,
    color,
    style,
    values: models.map((model) => (isIn(model) ? model.elo : null)),
    errors: models.map((model) => model.error),
  });
  const confirmed = (isIn) => (model) => !model.is_provisional && !model.is_abandoned && isIn(model);
  const all = hasLineage
    ? [
        series(`${best ? "Best" : "Newest"} model and its ancestors`, "blue", "marked", confirmed((model) => line.has(model))),
        series("Other models", "cyan", "dots", confirmed((model) => !line.has(model))),
      ]
    : [series("Elo", "blue", "marked", confirmed(() => true))];
  all.push(series("Provisional", "gray", "dots", (model) => model.is_provisional && !model.is_abandoned));
  all.push(series("Abandoned", "amber", "dots", (model) => model.is_abandoned));
  all.push(...measuredSeries(models, progress.milestones ?? [], progress.verdict?.first_generation));
  return chart({
    label: "Estimated Elo by generation, with 95% intervals",
    size,
    format: count,
    xLabel: "Generation",
    x: models.map((model) => model.generation),
    series: all.filter(({ values }) => values.some((value) => value !== null)),
    marks,
    onPick: generationOpener(progress.config),
    levels: withBaselines ? anchored.slice(0, 4).map(({ agent, elo }) => ({ y: elo, label: agent })) : [],
  });
}

/** Each milestone's result against an earlier model, added to that model's estimate. A perfect score has no place. */
function measuredSeries(models, milestones, first) {
  const estimates = new Map(models.map((model) => [model.generation, model.elo]));
  const againstModels = milestones.filter((row) => estimates.has(row.opponent_generation));
  const isAgainstFirst = (row) => row.opponent_generation === first;
  const series = (label, color, choose) => {
    const rows = models.map(({ generation }) => {
      const row = choose(againstModels.filter((played) => played.generation === generation));
      return row && !isOneBound(row.elo) ? row : null;
    });
    return {
      label,
      color,
      style: "dots",
      values: rows.map((row) => row && estimates.get(row.opponent_generation) + row.elo.value),
      errors: rows.map((row) => row && (row.elo.high - row.elo.low) / 2),
    };
  };
  return [
    series("Measured against the first model", "green", (rows) => rows.find(isAgainstFirst)),
    series("Measured against a later one", "violet", (rows) => rows.findLast((row) => !isAgainstFirst(row))),
  ];
}

/** A chart of the score against each fixed agent at the milestones; null before the first. */
export function agentsChart({ config, milestones = [] }) {
  const agents = [...new Set(milestones.map((row) => row.agent))].filter((agent) => agent !== null);
  if (agents.length === 0) return null;
  const curves = agents.slice(0, CURVES_MAX).map((agent, index) => {
    const rows = milestones.filter((row) => row.agent === agent);
    return {
      label: agent,
      ...curveLook(index),
      style: "marked",
      x: rows.map((row) => row.generation),
      values: rows.map((row) => 100 * row.score.value),
    };
  });
  return chart({
    label: "Score against each fixed agent",
    format: percent,
    fit: [0, 100],
    xLabel: "Generation",
    ...overlay(curves),
    levels: [{ y: 50, label: agents.length === 1 ? `even with ${agents[0]}` : "even" }],
    onPick: generationOpener(config),
  });
}

/** The curve of a game for points or of one player; null for any other game. */
export function pointsCard({ config, points: rows = [] }, marks) {
  if (rows.length === 0) return null;
  const { agent } = rows[0];
  const series = (label, color, field) => ({
    label,
    color,
    style: "marked",
    values: rows.map((row) => row[field].value),
    errors: rows.map((row) => row[field].high - row[field].value),
  });
  const title = agent ? `Mean points against ${agent}` : "Mean score";
  const curve = chart({
    label: `${title} by generation, with 95% intervals`,
    xLabel: "Generation",
    x: rows.map((row) => row.generation),
    series: [series("Model", "blue", "points"), ...(agent ? [series(agent, "gray", "agent_points")] : [])],
    marks,
    onPick: generationOpener(config),
  });
  return card(title, { id: "points", aside: h("small", "Per game, with 95% intervals") }, curve);
}

export function gamesChart({ games }) {
  if (games.series.length === 0) return null;
  return chart({
    label: "Self-play games per hour",
    format: count,
    min: 0,
    whole: true,
    x: games.series.map((bar) => bar.at_s + games.every_s / 2),
    series: [
      {
        label: "Games per hour",
        color: "green",
        style: "bars",
        values: games.series.map((bar) => (bar.games * 3600) / games.every_s),
      },
    ],
  });
}

/** The figures of what trainings did with a dataset's games. */
export function useFigures(use) {
  if (!use) return [];
  const { recent, times_trained: times, repeated_games: repeated } = use;
  const lately = (text) => `${text} in the last ${plural(recent.trainings, "training")}`;
  return [
    recent.trainings > 0 && [
      "Left the window untrained",
      percent(100 * use.unused_share),
      lately(percent(100 * recent.unused_share)),
    ],
    times !== null && ["Times trained on", number(times), lately(number(recent.times_trained))],
    repeated > 0 && ["Repeated games", count(repeated)],
  ];
}

/** The leader's problems with a run or a loop; null if it does not answer. */
export const loadProblems = async (subject) =>
  (await optional(get("problems", { subject, timeout_s: PROBLEMS_S })))?.items ?? null;

export const problemNotices = (problems) =>
  problems.map(({ severity, cause, fix }) => notice(severity === "error" ? "red" : "amber", localTimes(`${cause}; ${fix}`)));

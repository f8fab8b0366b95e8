// Summarises and charts the strength of one game config's models, from /training/progress.

import { chart, SERIES_COLORS } from "./chart.js";
import { ago, count, plural, signed, words } from "./format.js";

/** Training counts as stalled after this many models in a row did not become the best. */
const STALL_GENERATIONS = 3;

const isRated = (model) => model.elo !== null;

/** The promoted model. Without one, the model with the highest rating. */
export function bestModel({ models, best }) {
  return models.find(({ model }) => model === best) ?? models.filter(isRated).sort((a, b) => b.elo - a.elo)[0] ?? null;
}

/** The model and the models that it was trained from, newest first. */
export function ancestry(model, models) {
  const byHash = new Map(models.map((one) => [one.model, one]));
  const line = new Set();
  for (let one = model; one && !line.has(one); one = byHash.get(one.parent)) line.add(one);
  return [...line];
}

/** Summarises whether the model is improving, as { color, answer, headline, detail }. An Elo gain adds `margin`. */
export function strengthVerdict(progress) {
  const { models, games } = progress;
  const best = bestModel(progress);
  const first = models.find(isRated);
  const tooEarly = (headline, detail) => ({ color: "gray", answer: "Too early", headline, detail });
  if (models.length === 0) {
    return tooEarly("No model yet", `${plural(games.total, "game")} of self-play so far. No training has finished.`);
  }
  if (best === null || !isRated(best)) {
    return tooEarly("Not rated yet", `${plural(models.length, "model")} so far. A rating needs a finished match.`);
  }
  const newer = models.filter((model) => model.generation > best.generation && isRated(model)).length;
  const hasStalled = newer >= STALL_GENERATIONS;
  const stalled = { color: "amber", answer: "Not lately" };
  const since = `The last ${plural(newer, "model")} did not replace it.`;
  if (best === first) {
    const detail = `Generation ${best.generation} is the best. ${newer ? since : "No newer model is rated yet."}`;
    return { ...tooEarly(`${count(best.elo)} Elo`, detail), ...(hasStalled ? stalled : {}) };
  }
  const gain = best.elo - first.elo;
  const margin = Math.hypot(best.error, first.error);
  const headline = `${signed(gain)} Elo`;
  const promoted =
    best.model === progress.best && progress.promoted_at ? ` It became the best ${ago(progress.promoted_at)}.` : "";
  const detail = `Generation ${best.generation} compared with generation ${first.generation}.${hasStalled ? ` ${since}` : promoted}`;
  const verdict = { headline, margin, detail };
  if (gain < -margin) return { ...verdict, color: "red", answer: "No" };
  if (hasStalled) return { ...verdict, ...stalled };
  return gain > margin
    ? { ...verdict, color: "green", answer: "Yes" }
    : { ...verdict, color: "amber", answer: "Not clear" };
}

/** A chart of Elo by generation; null until a model is rated. `withBaselines` adds a line for each fixed opponent. */
export function eloChart(progress, { size, withBaselines = false } = {}) {
  const models = progress.models.filter(isRated);
  if (models.length === 0) return null;
  const line = new Set(ancestry(bestModel(progress), progress.models));
  const hasLineage = models.some((model) => model.parent !== null);
  const series = (label, color, style, isIn) => ({
    label,
    color,
    style,
    values: models.map((model) => (isIn(model) ? model.elo : null)),
    errors: models.map((model) => model.error),
  });
  const all = hasLineage
    ? [
        series("Best model and its ancestors", "blue", "marked", (model) => line.has(model)),
        series("Other models", "gray", "dots", (model) => !line.has(model)),
      ]
    : [series("Elo", "blue", "marked", () => true)];
  return chart({
    label: "Elo by generation, with 95% intervals",
    size,
    format: count,
    xLabel: "Generation",
    x: models.map((model) => model.generation),
    series: all.filter(({ values }) => values.some((value) => value !== null)),
    levels: withBaselines ? progress.baselines.slice(0, 4).map(({ agent, elo }) => ({ y: elo, label: agent })) : [],
  });
}

/** One chart for each loss, because losses differ in scale: [{ name, chart }]. */
export function lossCharts({ models }) {
  const names = [...new Set(models.flatMap((model) => Object.keys(model.losses)))].slice(0, SERIES_COLORS.length);
  return names.map((name, index) => {
    const known = models.filter((model) => Object.hasOwn(model.losses, name));
    const values = known.map((model) => model.losses[name]);
    const series = [{ label: words(name), color: SERIES_COLORS[index], style: "marked", values }];
    const x = known.map((model) => model.generation);
    return { name: words(name), chart: chart({ label: `${name} by generation`, xLabel: "Generation", x, series }) };
  });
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

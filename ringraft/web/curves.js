// @ts-check
// A run's statistics and losses by generation, and the changes and rollbacks that are marked on its curves.

import { href } from "./address.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { percent, words } from "./format.js";
import { partsOf } from "./run_key.js";
import { card, table, timeAgo } from "./widgets.js";

/**
 * @typedef {{ generation: number, games: number, means: Record<string, number> }} Stats
 * @typedef {{ generation: number, losses: Record<string, number>, train_stats?: Values,
 *   lag?: Lag | null, is_abandoned?: boolean }} Model
 * @typedef {{ mean: number | null, max: number | null, fresh_share: number, unknown_games: number }} Lag
 * @typedef {{ old: number, new: number }} Versions
 * @typedef {{ generation: number, at: string, by: string, text: string, label: string,
 *   version: Versions | null }} Change
 * @typedef {{ config: string, models: Model[], stats?: Stats[], changes?: Change[] }} Progress
 * @typedef {{ x: number, label: string, color: string }} Mark
 * @typedef {{ generation: number, values: Values }} Point
 * @typedef {Record<string, number | string>} Values a number that is not finite is a text
 */

const CHARTS_MAX = 16;
const LABEL_CHARS_MAX = 32;
const CHANGES_SHOWN = 20;

/** @type {(config: string, generation: number) => string} */
export const generationHref = (config, generation) => href(["generation", config, generation]);

/** @type {(config: string) => (generation: number) => void} */
export const generationOpener = (config) => (generation) => location.assign(generationHref(config, generation));

/**
 * The marks stand between generations. The newest come first, because labels are drawn while there is room.
 * @param {Progress} progress
 * @param {{ rollbacks?: { to: number, left: number }[] } | null} branches
 * @returns {Mark[]}
 */
export function marksOf({ changes = [] }, branches) {
  const labelled = changes.filter(({ label }) => label);
  const changed = labelled.map(({ generation, label }) => ({
    x: generation - 0.5,
    label: label.length > LABEL_CHARS_MAX ? `${label.slice(0, LABEL_CHARS_MAX)}…` : label,
    color: "violet",
  }));
  const rollbacks = branches?.rollbacks ?? [];
  const rolledBack = rollbacks.map(({ to, left }) => ({ x: left + 0.4, label: `rollback to ${to}`, color: "amber" }));
  return [...changed, ...rolledBack].sort((a, b) => b.x - a.x);
}

/**
 * One card for each name, because the values differ in scale. The axes fit the generations that are not abandoned.
 * @param {Progress} progress
 * @param {Point[]} points
 * @param {{ kind: string, color: string, marks: Mark[], source?: string }} look
 */
function curveCards({ config, models }, points, { kind, color, marks, source }) {
  const abandoned = new Set(models.filter((model) => model.is_abandoned).map((model) => model.generation));
  const newestNames = new Set(points.toReversed().flatMap((point) => Object.keys(point.values)));
  return [...newestNames].slice(0, CHARTS_MAX).map((name) => {
    const known = points.filter((point) => Object.hasOwn(point.values, name));
    const values = known.map((point) => point.values[name]).map((value) => (typeof value === "number" ? value : null));
    const kept = known.map((point, index) => (abandoned.has(point.generation) ? null : values[index]));
    const left = known.map((point, index) => (abandoned.has(point.generation) ? values[index] : null));
    const notFinite = known
      .filter((_, index) => values[index] === null)
      .map((point) => ({ x: point.generation, label: point.values[name], color: "red" }));
    const fitted = kept.filter((value) => value !== null);
    const series = [{ label: words(name), color, style: "marked", values: kept }];
    if (left.some((value) => value !== null)) {
      series.push({ label: "Abandoned", color: "amber", style: "dots", values: left });
    }
    const curve = chart({
      label: `${name}${source ? ` of ${source}` : ""} by generation`,
      xLabel: "Generation",
      x: known.map((point) => point.generation),
      series,
      fit: fitted.length > 0 ? [Math.min(...fitted), Math.max(...fitted)] : undefined,
      marks: [...notFinite.toReversed(), ...marks.map((mark) => ({ ...mark, label: "" }))],
      onPick: generationOpener(config),
    });
    return card(words(name), { class: kind, aside: source && h("small", source) }, curve);
  });
}

/**
 * The statistics of self-play, and then those of the trainings.
 * @param {Progress} progress
 * @param {Mark[]} marks
 */
export function statCards(progress, marks) {
  const played = (progress.stats ?? []).map(({ generation, means }) => ({ generation, values: means }));
  const trained = progress.models.map(({ generation, train_stats: values = {} }) => ({ generation, values }));
  return [
    ...curveCards(progress, played, { kind: "stat", color: "cyan", marks, source: "self-play" }),
    ...curveCards(progress, trained, { kind: "train-stat", color: "violet", marks, source: "training" }),
  ];
}

/**
 * @param {Progress} progress
 * @param {Mark[]} marks
 */
export function lossCards(progress, marks) {
  const points = progress.models.map(({ generation, losses }) => ({ generation, values: losses }));
  return curveCards(progress, points, { kind: "loss", color: "blue", marks });
}

/**
 * @param {Progress} progress
 * @param {Mark[]} marks
 */
export function lagCard({ config, models }, marks) {
  const known = models.flatMap(({ generation, lag }) => (lag && lag.mean !== null ? [{ generation, ...lag }] : []));
  const newest = known.at(-1);
  if (!newest) return null;
  const curve = chart({
    label: "Lag of each training's games by generation",
    xLabel: "Generation",
    x: known.map((one) => one.generation),
    series: [
      { label: "Mean", color: "blue", style: "marked", values: known.map((one) => one.mean) },
      { label: "Oldest game", color: "gray", isDashed: true, values: known.map((one) => one.max) },
    ],
    min: 0,
    whole: true,
    marks: marks.map((mark) => ({ ...mark, label: "" })),
    onPick: generationOpener(config),
  });
  const title = "A game's lag counts the trainings between the model that played it and the one that is updated.";
  const aside = h("small", { title }, `${percent(100 * newest.fresh_share)} fresh in the last training`);
  return card("Lag of the games", { id: "lag", aside }, curve);
}

/** @param {Progress} progress */
export function changesCard({ config, changes = [] }) {
  if (changes.length === 0) return null;
  const game = partsOf(config).boardType;
  /** @param {Change} change */
  const described = ({ text, version }) => [
    text,
    version && h("small", h("code", `ringraft game diff ${game} ${version.old} ${version.new}`)),
  ];
  /** @type {[string, (change: Change) => unknown, string?][]} */
  const columns = [
    ["From generation", (change) => change.generation],
    ["Change", described, "fill"],
    ["By", (change) => change.by, "wide"],
    ["When", (change) => timeAgo(change.at), "number wide"],
  ];
  return card(
    "Changes",
    { id: "changes", flush: true },
    table("Changes", columns, changes.slice(-CHANGES_SHOWN).reverse()),
  );
}

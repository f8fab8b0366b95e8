// @ts-check
// The table of all variants and runs, from /training/runs.

import { href } from "./address.js";
import { trainingLink } from "./branches.js";
import { h } from "./dom.js";
import { cost, count, duration, NONE, percent, plural, sum } from "./format.js";
import { planBadge } from "./plans.js";
import { SEVERITY_COLORS } from "./run_answers.js";
import { variantOf } from "./run_key.js";
import { answerBadge } from "./strength.js";
import { badge, card, meter, muted, table } from "./widgets.js";

/**
 * @typedef {{ answer: string, detail: string }} Words
 * @typedef {{ config: string, severity: string, title: string, text: string }} Trouble
 */

/**
 * @typedef {object} Run
 * @property {string} config
 * @property {string | null} loop
 * @property {string | null} state
 * @property {number} generations
 * @property {number | null} elo
 * @property {number | null} error
 * @property {boolean} is_provisional
 * @property {{ stronger: Words, trend?: Words }} verdict
 * @property {number} running_items
 * @property {number | null} share
 * @property {number} item_hours
 * @property {number | null} dollars
 * @property {number} unpriced_share
 */

/**
 * @param {{ items: Run[], others: string[] }} runs
 * @param {Trouble[] | null} troubles
 */
export function allRunsCard({ items, others }, troubles) {
  const worstOf = (/** @type {Run} */ run) => troubles?.find(({ config }) => config === run.config);
  const isBusy = items.some((run) => run.share !== null);
  const hasPrices = items.some((run) => run.dollars !== null);
  /** @type {[unknown, (run: Run) => unknown, string?][]} */
  const columns = [
    ["Run", (run) => nameCell(run, items, worstOf(run))],
    ["Loop", loopCell, "wide"],
    ["Generations", (run) => count(run.generations), "number wide"],
    ["Stronger?", (run) => answerBadge(run.verdict.stronger)],
    ["Still gaining?", ({ verdict }) => verdict.trend && answerBadge(verdict.trend), "wide"],
    troubles?.length > 0 && ["Problem", (run) => troubleBadge(worstOf(run)), "wide"],
    ["Elo", eloCell, "number"],
    isBusy && ["Share now", shareCell, "number wide"],
    ["Time so far", (run) => timeCell(run, items), "number wide"],
    isBusy && !hasPrices && [h("small.narrow", "Share"), (run) => h("small.narrow", shareText(run)), "number"],
    hasPrices && [
      ["Cost", isBusy && h("small.narrow", "Share")],
      (run) => [costCell(run), isBusy && h("small.narrow", shareText(run))],
      "number",
    ],
  ];
  const notes = [
    troubles === null && "The leader has not said whether anything is wrong. ",
    new Set(items.map((run) => variantOf(run.config))).size > 1 && "Each variant has its own Elo scale. ",
    isBusy && "The share is of the items that are running now. ",
    others.length > 0 && `The list above has ${plural(others.length, "older run")} more.`,
  ];
  return card(
    null,
    { id: "all-runs", flush: true },
    table("All runs", columns, items, (/** @type {Run} */ run) => run.config),
    notes.some(Boolean) && h("div.footer", muted(notes)),
  );
}

/**
 * The first of a variant's several runs also links to their comparison.
 * @param {Run} run
 * @param {Run[]} runs
 * @param {Trouble | undefined} trouble
 */
function nameCell(run, runs, trouble) {
  const variant = variantOf(run.config);
  const siblings = runs.filter((other) => variantOf(other.config) === variant);
  const mayCompare = siblings.length > 1 && siblings[0] === run;
  return [
    h("b", trainingLink(run.config)),
    mayCompare && [muted(" · "), h("a", { href: href(["training", variant]) }, `compare ${siblings.length}`)],
    run.state && run.state !== "running" && h("small.narrow", run.state),
    trouble && h("small.narrow", troubleBadge(trouble)),
  ];
}

/** @param {Trouble | undefined} trouble */
const troubleBadge = (trouble) =>
  trouble && h("span.trouble", { title: trouble.text }, badge(trouble.title, SEVERITY_COLORS[trouble.severity]));

/** @param {Run} run */
function loopCell({ loop, state }) {
  if (loop === null) return muted(NONE);
  return h("a", { href: href(["plan", "loop", loop]) }, planBadge({ id: loop, state }));
}

/** @param {Run} run */
function eloCell({ elo, error, is_provisional: isProvisional }) {
  if (elo === null) return muted(NONE);
  const margin = `± ${count(error)}`;
  const value = isProvisional ? h("span.muted", { title: "Provisional" }, `(${count(elo)})`) : h("b", count(elo));
  return [value, h("span.muted.wide", ` ${margin}`), h("small.narrow", margin)];
}

/** @param {Run} run */
const shareText = ({ share }) => (share === null ? NONE : percent(100 * share));

/** @param {Run} run */
function shareCell(run) {
  if (run.share === null) return muted(NONE);
  return h(
    "span",
    { title: plural(run.running_items, "running item") },
    meter(100 * run.share, "blue", shareText(run)),
  );
}

/**
 * The time of a run's items, and its part of all runs' time. On a small cluster that says more than the present share.
 * @param {Run} run
 * @param {Run[]} runs
 */
function timeCell({ item_hours: hours }, runs) {
  const allHours = sum(runs.map((run) => run.item_hours));
  return hours > 0 ? [duration(3600 * hours), muted(` · ${percent((100 * hours) / allHours)}`)] : muted(NONE);
}

/** @param {Run} run */
function costCell({ dollars, unpriced_share: unpriced }) {
  if (dollars === null) return h("span.muted", { title: "No worker had node.cost_per_hour" }, NONE);
  if (unpriced === 0) return cost(dollars);
  return h("span", { title: `${percent(Math.max(1, 100 * unpriced))} of its time had no price` }, `≥ ${cost(dollars)}`);
}

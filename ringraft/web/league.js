// The pool from which a loop's items get their opponents, from /loop/status.

import { generationHref } from "./curves.js";
import { h } from "./dom.js";
import { count, NONE, percent, shortHash } from "./format.js";
import { card, muted, table } from "./widgets.js";

/**
 * @typedef {object} Member
 * @property {"best" | "earlier" | "agent" | "model" | "run"} kind
 * @property {string | null} agent
 * @property {string | null} name
 * @property {string | null} run
 * @property {number | null} generation
 * @property {number} share
 * @property {number | null} score
 * @property {number} games
 * @property {string | null} failure
 */

const KINDS = {
  best: "The best model",
  earlier: "Earlier best model",
  agent: "Fixed agent",
  model: "Fixed model",
  run: "Another run's best model",
};

/** @param {Member} member */
function nameOf({ agent, name, run, generation }) {
  if (run && generation) return h("a", { href: generationHref(run, generation) }, name ?? `${run}@${generation}`);
  if (name) return name;
  return agent ? h("code", shortHash(agent)) : muted(`${run} has no model yet`);
}

/** @param {{ league: Member[] }} report */
export function leagueCard({ league }) {
  /** @type {[string, (member: Member) => unknown, string?][]} */
  const columns = [
    ["Opponent", nameOf],
    ["Kind", ({ kind }) => KINDS[kind], "wide"],
    ["Share of items", ({ share, failure }) => (failure ? "Left out: it fails" : percent(100 * share)), "number"],
    ["Recent score", ({ score }) => (score === null ? NONE : percent(100 * score)), "number"],
    ["Games", ({ games }) => (games ? count(games) : NONE), "number wide"],
  ];
  return card(
    "League",
    { flush: true, aside: muted("The score is that of the best models against the opponent, and 50% is even") },
    table("League", columns, league, (/** @type {Member} */ { kind, run, agent }) => `${kind} ${run} ${agent}`),
  );
}

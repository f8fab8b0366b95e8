// @ts-check
// Who beats whom: the head-to-head results of a run's generations.

import { hrefWith } from "./address.js";
import { get, optional } from "./api.js";
import { generationHref } from "./curves.js";
import { h } from "./dom.js";
import { compact, count, percent, plural, record } from "./format.js";
import { card, choices, empty } from "./widgets.js";

/**
 * @typedef {{ first: number | null, last: number | null, agent: string | null }} Side
 * @typedef {{ row: number, column: number, score: number, low: number, high: number, games: number, wins: number,
 *   draws: number, losses: number, void: number }} Cell
 * @typedef {{ config: string, num_players: number, generations_per_side: number, sides: Side[], cells: Cell[],
 *   newest_generation: number, abandoned: number }} Matrix
 * @typedef {{ first?: string, last?: string }} Params
 */

const SIZE = 20;
/** The share of colour in a cell of only wins or only losses. Text stays readable on it in both themes. */
const TINT_MAX = 0.55;

/**
 * Resolves to null for a run without models.
 * @type {(config: string, params: Params) => Promise<Matrix | null>}
 */
export function loadMatrix(config, params) {
  const [first, last] = rangeOf(params);
  return optional(get("training/matrix", { config, first, last, size: SIZE }));
}

/** @param {Params} params */
function rangeOf(params) {
  const [first, last] = [params.first, params.last].map((text) => (/^[1-9]\d{0,8}$/.test(text) ? Number(text) : null));
  return last !== null && first > last ? [last, first] : [first, last];
}

/**
 * @param {Matrix | null} matrix
 * @param {Params} params
 */
export function matrixCard(matrix, params) {
  const isWholeRun = rangeOf(params).every((bound) => bound === null);
  if (matrix === null || (isWholeRun && matrix.cells.length === 0)) return null;
  const newest = Math.max(1, matrix.newest_generation - SIZE + 1);
  const ranges = choices("segments", "Generations", [
    ["All", hrefWith({ first: null, last: null }), isWholeRun],
    [`Newest ${SIZE}`, hrefWith({ first: newest, last: null }), Boolean(params.first && !params.last)],
  ]);
  return card(
    "Who beats whom",
    { id: "matrix", aside: (newest > 1 || !isWholeRun) && ranges },
    matrix.cells.length > 0
      ? [grid(matrix), legend(), h("small", explanation(matrix))]
      : empty("No results", "These generations have played no match against each other."),
  );
}

/** @param {Matrix} matrix */
function grid({ config, sides, cells }) {
  const byPlace = new Map(cells.map((cell) => [`${cell.row} ${cell.column}`, cell]));
  const rows = sides.filter((side) => side.agent === null);
  const head = sides.map((side) => h("th", { scope: "col", title: side.agent }, nameOf(side).replace("–", "–\n")));
  const body = rows.map((side, row) => {
    const { first, last } = side;
    const target = first === last ? generationHref(config, first) : hrefWith({ first, last });
    return h(
      "tr",
      h("th", { scope: "row" }, h("a", { href: target }, nameOf(side))),
      sides.map((opponent, column) => cellView(byPlace.get(`${row} ${column}`), side, opponent)),
    );
  });
  return h(
    "div.scroll",
    { tabindex: 0, role: "region", "aria-label": "Scores of each generation against the others" },
    h("table.matrix", h("thead", h("tr", h("td"), head)), h("tbody", body)),
  );
}

/** @type {(side: Side) => string} */
const nameOf = ({ first, last, agent }) => agent ?? (first === last ? `${first}` : `${first}–${last}`);

/**
 * Blue and amber differ for all common kinds of colour blindness, and the number says the same.
 * @param {number} score
 */
function tint(score) {
  const share = Math.round(100 * TINT_MAX * Math.abs(2 * score - 1));
  return { background: `color-mix(in srgb, var(${score < 0.5 ? "--amber" : "--blue"}) ${share}%, var(--sunken))` };
}

/**
 * @param {Cell | undefined} cell
 * @param {Side} side
 * @param {Side} opponent
 */
function cellView(cell, side, opponent) {
  // The element may have had a colour before the last refresh.
  if (cell === undefined) return h("td", { class: side === opponent && "own", style: { background: "" } });
  const pair =
    side === opponent ? `Newer against older in ${nameOf(side)}` : `${nameOf(side)} against ${nameOf(opponent)}`;
  const lines = [
    `${pair}: ${percent(100 * cell.score)} (${percent(100 * cell.low)} to ${percent(100 * cell.high)})`,
    `Won / drawn / lost: ${record(cell)}`,
    cell.void > 0 && `${plural(cell.void, "game")} without a result`,
  ];
  const classes = [side === opponent && "own", (cell.low > 0.5 || cell.high < 0.5) && "clear"];
  return h(
    "td",
    { class: classes.filter(Boolean).join(" "), style: tint(cell.score), title: lines.filter(Boolean).join("\n") },
    percent(100 * cell.score),
    h("small", compact(cell.games)),
  );
}

function legend() {
  /** @type {[number, string][]} */
  const entries = [
    [0, "The row loses"],
    [0.5, "Even"],
    [1, "The row wins"],
  ];
  return h(
    "div.legend",
    entries.map(([score, text]) => h("span", h("i", { style: tint(score) }), text)),
    h("span", h("i"), "Not played"),
  );
}

/** @param {Matrix} matrix */
function explanation({ num_players: players, generations_per_side: width, abandoned }) {
  return [
    "The row's score against the column, and the number of games. In bold, the 95% interval excludes 50%.",
    "A row that loses to an older column shows a circle or a decline.",
    players > 2 && `The row has one of ${count(players)} seats, and scores are converted so that 50% is even.`,
    width > 1 && "On the diagonal, a group's newer models play its older ones. Click a group to open it.",
    abandoned > 0 && `Left out: ${plural(abandoned, "abandoned model")}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

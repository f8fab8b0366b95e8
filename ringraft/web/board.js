// @ts-check
// Draws a board from rows of characters. It knows how some pieces look, and no game's rules.

import { h } from "./dom.js";

/** @typedef {"cells" | "go" | "hex" | "chess" | "text"} BoardStyle */

const STONES = new Map(Object.entries({ x: "black", o: "white" }));
/** The stones of a game with more than two players, by seat. They carry their numbers. */
export const SEAT_COLORS = ["black", "white", "crimson", "azure"];
/** The selector after the pawn keeps phones from drawing it as an emoji. */
const CHESSMEN = new Map(Object.entries({ k: "♚", q: "♛", r: "♜", b: "♝", n: "♞", p: "♟\ufe0e" }));
const EMPTY = [".", " "];
/** The height of a regular hexagon that stands on a corner, in widths. Rows overlap by a quarter of it. */
const HEX_HEIGHT = 2 / Math.sqrt(3);

/** @typedef {{ style: BoardStyle, players: number }} Look */

/**
 * @param {string} character
 * @param {Look} look
 */
function piece(character, { style, players }) {
  if (EMPTY.includes(character)) return null;
  const seatColor = players > 2 && SEAT_COLORS.slice(0, players)[Number(character) - 1];
  if (seatColor) return h("span.stone.numbered", { class: seatColor }, character);
  const lower = character.toLowerCase();
  if (style === "chess" && CHESSMEN.has(lower)) {
    return h("span.chessman", { class: character === lower ? "black" : "white" }, CHESSMEN.get(lower));
  }
  return STONES.has(lower) ? h("span.stone", { class: STONES.get(lower) }) : h("span", character);
}

/** @typedef {(x: number, y: number, style?: object) => unknown} DrawCell */

/**
 * @param {string[]} rows
 * @param {string[]} before the board before the move; pieces that were not there are marked
 * @param {Look} look
 */
export function board(rows, before, look) {
  if (look.style === "text") return h("pre.board-text", { tabindex: 0 }, rows.join("\n"));
  const cells = rows.map((row) => [...row]);
  const earlier = before.map((row) => [...row]);
  /** @type {DrawCell} */
  const drawCell = (x, y, style) => {
    const character = cells[y][x] ?? " ";
    const isNew = !EMPTY.includes(character) && character !== earlier[y]?.[x];
    return h("div", { key: `${x} ${y}`, class: isNew && "moved", style }, piece(character, look));
  };
  const { width, height, content } = look.style === "hex" ? hexGrid(cells, drawCell) : squareGrid(cells, drawCell);
  const side = Math.max(width, height);
  const size = { width: `${(100 * width) / side}%`, aspectRatio: `${width / height}`, fontSize: `${75 / side}cqw` };
  const label = `Board: ${rows.join(" / ")}`;
  return h("div.board", { class: look.style, style: size, role: "img", "aria-label": label }, content);
}

/**
 * Returns the cells, and their width and height in cells.
 * @param {string[][]} cells
 * @param {DrawCell} drawCell
 */
function squareGrid(cells, drawCell) {
  const width = Math.max(1, ...cells.map((row) => row.length));
  const content = cells.map((_, y) =>
    h(
      "div",
      Array.from({ length: width }, (_, x) => drawCell(x, y)),
    ),
  );
  return { width, height: cells.length, content };
}

/**
 * Like `squareGrid`, but a character is half a cell wide, and a space is no cell.
 * @param {string[][]} cells
 * @param {DrawCell} drawCell
 */
function hexGrid(cells, drawCell) {
  const places = cells.flatMap((row, y) => row.flatMap((character, x) => (character === " " ? [] : [{ x, y }])));
  const columns = places.length > 0 ? places.map(({ x }) => x) : [0];
  const first = Math.min(...columns);
  const width = (Math.max(...columns) - first) / 2 + 1;
  const height = HEX_HEIGHT * (0.75 * cells.length + 0.25);
  const content = places.map(({ x, y }) =>
    drawCell(x, y, {
      left: `${(50 * (x - first)) / width}%`,
      top: `${(75 * HEX_HEIGHT * y) / height}%`,
      width: `${100 / width}%`,
      height: `${(100 * HEX_HEIGHT) / height}%`,
    }),
  );
  return { width, height, content };
}

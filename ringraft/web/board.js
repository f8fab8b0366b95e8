// @ts-check
// Draws a board from rows of characters. It knows how some pieces look, and no game's rules.

import { h } from "./dom.js";

/** @typedef {"cells" | "go" | "chess" | "text"} BoardStyle */

const STONES = new Map(Object.entries({ x: "black", o: "white" }));
/** The selector after the pawn keeps phones from drawing it as an emoji. */
const CHESSMEN = new Map(Object.entries({ k: "♚", q: "♛", r: "♜", b: "♝", n: "♞", p: "♟\ufe0e" }));
const EMPTY = [".", " "];

/**
 * @param {string} character
 * @param {BoardStyle} style
 */
function piece(character, style) {
  if (EMPTY.includes(character)) return null;
  const lower = character.toLowerCase();
  if (style === "chess" && CHESSMEN.has(lower)) {
    return h("span.chessman", { class: character === lower ? "black" : "white" }, CHESSMEN.get(lower));
  }
  return STONES.has(lower) ? h("span.stone", { class: STONES.get(lower) }) : h("span", character);
}

/**
 * @param {string[]} rows
 * @param {string[]} before the board before the move; pieces that were not there are marked
 * @param {BoardStyle} style
 */
export function board(rows, before, style) {
  if (style === "text") return h("pre.board-text", { tabindex: 0 }, rows.join("\n"));
  const cells = rows.map((row) => [...row]);
  const earlier = before.map((row) => [...row]);
  const width = Math.max(1, ...cells.map((row) => row.length));
  const side = Math.max(width, rows.length);
  const drawn = cells.map((row, y) =>
    h(
      "div",
      Array.from({ length: width }, (_, x) => {
        const character = row[x] ?? " ";
        const isNew = !EMPTY.includes(character) && character !== earlier[y]?.[x];
        return h("div", { class: isNew && "moved" }, piece(character, style));
      }),
    ),
  );
  const size = { width: `${(100 * width) / side}%`, fontSize: `${75 / side}cqw` };
  return h("div.board", { class: style, style: size, role: "img", "aria-label": `Board: ${rows.join(" / ")}` }, drawn);
}

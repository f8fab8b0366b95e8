// How strong the models of a config are, and how they became so.

import { at, count, el, find, keyed, Pager, say, short } from "./dom.js";
import { Plot } from "./plot.js";

const PAGE = 10;
const LIMIT = 1000;

export class Ratings {
  #rows = [];
  #best = null;
  #digest = null;

  constructor(api, failed) {
    this.api = api;
    this.plot = new Plot(find("elo-plot"), "Ratings of models by when they first played; the table says the same");
    this.pager = new Pager(find("elo-pager"), PAGE, () => this.#draw());
    find("elo-config").addEventListener("change", () => {
      this.#digest = null;
      this.look().catch(failed);
    });
  }

  async look() {
    const models = new Map((await this.api.get("models")).items.map((one) => [one.config, one.model]));
    const choice = find("elo-config");
    const chosen = choice.value;
    const query = chosen ? `config=${encodeURIComponent(chosen)}&limit=${LIMIT}` : "limit=100";
    const board = await this.api.get(`elo/leaderboard?${query}`);
    const names = new Set([...models.keys(), ...board.items.map((row) => row.config)]);
    keyed(choice, [...names].sort(), (name) => name, (name) => el("option", { value: name }, name));
    find("ratings-none").hidden = names.size > 0;
    find("ratings-some").hidden = names.size === 0;
    if (names.size === 0) return;
    if (!chosen) {
      // The first that has ratings; what it shows may be a part of them only.
      choice.value = board.items[0]?.config ?? choice.options[0].value;
      return this.look();
    }
    const best = models.get(chosen) ?? null;
    if (board.digest === this.#digest && best === this.#best) return;
    this.#digest = board.digest;
    this.#best = best;
    this.#rows = board.items;
    this.#draw();
    this.#curve();
  }

  #draw() {
    const isBest = (row) => row.model !== null && row.model === this.#best;
    keyed(find("elo-rows"), this.pager.cut(this.#rows), (row) => row.agent, (row) => el("tr", {},
      el("td", { class: "number" }), el("th", { scope: "row", title: row.agent }), el("td", { class: "number" }), el("td", { class: "number" }),
      el("td", { class: "number" }), el("td"), el("td")), (node, row) => {
      const [rank, agent, elo, error, games, score, first] = node.children;
      say(rank, row.rank);
      say(agent, `${isBest(row) ? "★ " : ""}${short(row.agent)}`);
      agent.className = isBest(row) ? "good" : "";
      say(elo, Math.round(row.elo));
      say(error, row.is_pinned ? "fixed" : `± ${Math.round(row.error)}`);
      say(games, count(row.games));
      say(score, `+${count(row.wins)} =${count(row.draws)} −${count(row.losses)}`);
      first.replaceChildren(at(row.first_at ?? ""));
    });
  }

  /** Models with one search, that of the best one if it was rated: strengths with different searches make no curve. */
  #curve() {
    const models = this.#rows.filter((row) => row.model !== null && !row.is_pinned && row.first_at !== null);
    const groups = Map.groupBy(models, (row) => row.simulations);
    const plays = (rows) => rows.some((row) => row.model === this.#best);
    const [simulations, found] = [...groups].sort((a, b) => plays(b[1]) - plays(a[1]) || b[1].length - a[1].length)[0] ?? [null, []];
    find("elo-plot").hidden = found.length === 0;
    say(find("elo-told"), found.length === 0 ? "No model has played a rated game of two: there is no curve yet." :
      `Models by their first game${simulations === null ? "" : `, with ${simulations} simulations a move`}; the line is the best until then, ★ the one that plays.`);
    if (found.length === 0) return;
    const points = found.map((row) => ({
      x: Date.parse(row.first_at), y: row.elo, low: row.elo - row.error, high: row.elo + row.error,
      kind: row.model === this.#best ? "best" : "", text: `${short(row.agent)}: ${Math.round(row.elo)} ± ${Math.round(row.error)}`,
    })).sort((a, b) => a.x - b.x);
    let most = -Infinity;
    const best = points.map((point) => [point.x, (most = Math.max(most, point.y))]);
    const levels = this.#rows.filter((row) => row.is_pinned).map((row) => ({ y: row.elo, text: row.agent }));
    const when = (x) => new Date(x).toLocaleString([], { dateStyle: "short", timeStyle: "short" });
    this.plot.show({ points, lines: [{ at: best }], levels, ends: [when(points[0].x), points.length > 1 ? when(points.at(-1).x) : ""] });
  }
}

// Who led, which nodes were away and what else went wrong, over time. The list of events says the same in words.

import { el, find } from "./dom.js";

const KEPT = 2000;
const NODES_SHOWN = 8;
const TINTS = 4;
/** Of the lane: a narrower bar has no room for a name. */
const NAMED_MIN = 0.06;
const MARKS = {
  VOTER_REMOVED: "bad", WORK_LOCAL_REFUSED: "bad", CONFIG_QUARANTINED: "bad", CAMPAIGN_PAUSED: "warn", GANG_TIMED_OUT: "warn",
  NODE_DRAINED: "warn", WORK_TYPE_PAUSED: "warn", CLUSTER_REFOUNDED: "bad", CONSENSUS_MODE_CHANGED: "warn", VOTER_ADMITTED: "good",
  NODE_UNDRAINED: "good", MODEL_PROMOTED: "good", CAMPAIGN_DONE: "good", VERSION_AGREED: "good", GAME_ADDED: "good",
};
const when = (atMs) => new Date(atMs).toLocaleString();
const HOSTS = new Set(["HOST_ONLINE", "HOST_OFFLINE", "HOST_FORGOTTEN"]);

export class Timeline {
  #events = [];
  #leader = null;
  /** Since when nobody leads, as this page saw it: no event can tell. */
  #lostMs = null;
  #drawnMs = 0;

  constructor(now) {
    this.now = now;
    find("timeline-span").addEventListener("change", () => this.draw(true));
  }

  take(type, atMs, data, text) {
    if (!(type in MARKS) && !HOSTS.has(type) && type !== "LEADER_ELECTED") return;
    this.#events.push({ type, atMs, data, text });
    if (this.#events.length > KEPT) this.#events.shift();
    this.#drawnMs = 0;
  }

  leads(leaderId) {
    if (leaderId === null) this.#lostMs ??= this.now();
    if (leaderId !== null && this.#lostMs !== null) this.#lostMs = null;
    if (leaderId !== this.#leader) this.#drawnMs = 0;
    this.#leader = leaderId;
    this.draw(false);
  }

  /** Since when the present leader leads; null when no event says so. */
  get ledSinceMs() {
    const last = this.#events.findLast((event) => event.type === "LEADER_ELECTED");
    return last?.data.leader_id === this.#leader ? last.atMs : null;
  }

  draw(isAsked) {
    const toMs = this.now();
    const spanMs = 1000 * Number(find("timeline-span").value);
    if (!isAsked && toMs - this.#drawnMs < spanMs / 300) return;
    this.#drawnMs = toMs;
    const fromMs = toMs - spanMs;
    const bar = (startMs, endMs, kind, text, shown = "") => {
      const [left, right] = [Math.max(0, (startMs - fromMs) / spanMs), Math.min(1, (endMs - fromMs) / spanMs)];
      if (right <= 0 || left >= 1) return null;
      const node = el("span", { class: kind, title: text }, right - left > NAMED_MIN ? shown : "");
      node.style.left = `${100 * left}%`;
      node.style.width = `${100 * Math.max(0, right - left)}%`;
      return node;
    };
    const marks = this.#events.filter((event) => event.type in MARKS)
      .map((event) => bar(event.atMs, event.atMs, `mark ${MARKS[event.type]}`, `${when(event.atMs)} ${event.text}`));
    const away = this.#away(bar, toMs);
    const lanes = [["Leader", this.#leaders(bar, toMs)], ...away.slice(0, NODES_SHOWN), ["Other", marks]];
    const more = away.length > NODES_SHOWN ? `and ${away.length - NODES_SHOWN} more nodes were away` : "";
    find("timeline").replaceChildren(
      ...lanes.flatMap(([name, parts]) => [el("span", { class: "name", title: name }, name), el("div", { class: "lane" }, ...parts.filter((part) => part !== null))]),
      el("span"), el("p", { class: "ends" }, el("span", {}, when(fromMs)), el("span", {}, more), el("span", {}, "now")));
  }

  #leaders(bar, toMs) {
    const elected = this.#events.filter((event) => event.type === "LEADER_ELECTED");
    const tints = [...new Set(elected.map((event) => event.data.leader_id))];
    const endMs = this.#lostMs ?? toMs;
    const parts = elected.map(({ atMs, data }, i) => bar(atMs, elected[i + 1]?.atMs ?? endMs, `leads tint${tints.indexOf(data.leader_id) % TINTS}`,
      `${data.leader_id} leads from ${when(atMs)}`, data.leader_id));
    if (this.#lostMs !== null) parts.push(bar(this.#lostMs, toMs, "away", "nobody leads", "nobody"));
    return parts;
  }

  /** A lane for each node that was away, the newest first. */
  #away(bar, toMs) {
    const lanes = new Map();
    const gone = new Map();
    for (const { type, atMs, data } of this.#events.filter((event) => HOSTS.has(event.type))) {
      const name = data.node_id;
      if (type === "HOST_OFFLINE") gone.set(name, atMs);
      else if (gone.has(name)) {
        lanes.set(name, [...(lanes.get(name) ?? []), [gone.get(name), atMs]]);
        gone.delete(name);
      }
    }
    for (const [name, atMs] of gone) lanes.set(name, [...(lanes.get(name) ?? []), [atMs, toMs]]);
    const told = (name, startMs, endMs) => `${name} was away from ${when(startMs)}${endMs === toMs ? "" : ` to ${when(endMs)}`}`;
    return [...lanes].sort((a, b) => b[1].at(-1)[0] - a[1].at(-1)[0])
      .map(([name, spans]) => [name, spans.map(([startMs, endMs]) => bar(startMs, endMs, "away", told(name, startMs, endMs)))])
      .filter(([, parts]) => parts.some((part) => part !== null));
  }
}

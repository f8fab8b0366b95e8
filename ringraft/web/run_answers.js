// @ts-check
// The first screen of a run: is it getting stronger, is anything wrong, and what does it cost?

import { get, optional } from "./api.js";
import { h } from "./dom.js";
import { cost, count, duration, localTimes, percent, plural } from "./format.js";
import { strengthVerdict } from "./strength.js";
import { badge, card, itemLink, muted } from "./widgets.js";

const TROUBLES_SHOWN = 2;
const TROUBLES_S = 3;
const REPRODUCE = /ringraft work reproduce (\S+)/;
export const SEVERITY_COLORS = { error: "red", warning: "amber", info: "gray" };

/** What is wrong with these runs, the worst first; null if the leader does not answer. */
export const loadTroubles = async (configs) =>
  (await optional(get("training/troubles", { configs: configs.join(), timeout_s: TROUBLES_S })))?.items ?? null;

/** A run's newest loop, and its troubles. */
export async function loadHealth(config, loopId) {
  const status = loopId ? optional(get("loop/status", { id: loopId })) : null;
  const [loop, troubles] = await Promise.all([status, loadTroubles([config])]);
  return { loop, troubles };
}

export function answerCards({ progress, loop, troubles }) {
  return h("div.grid.answers.of-run", strengthCard(progress), troubleCard(troubles), costCard(progress, loop));
}

function answerCard(id, question, answer, headline, ...details) {
  return card(question, { id, class: "answer", aside: answer }, h("div.headline", h("strong", headline)), details);
}

function strengthCard(progress) {
  const { answer, color, headline, range, detail, trend } = strengthVerdict(progress);
  const figure = [headline, range && muted(range)];
  const why = h("p.detail", detail);
  return answerCard("verdict", "Has it become stronger?", badge(answer, color), figure, why, trend);
}

function troubleLine({ severity, text: given }) {
  const text = localTimes(given);
  const [before, workId, ...rest] = text.split(REPRODUCE);
  const parts = workId && rest.length === 1 && [before, h("code", "ringraft work reproduce ", itemLink(workId)), rest];
  return h("p.notice", { class: SEVERITY_COLORS[severity] }, h("span", parts || text));
}

function troubleCard(listed) {
  const troubles = listed ?? [];
  const color = SEVERITY_COLORS[troubles[0]?.severity] ?? (listed ? "green" : "amber");
  let [answer, headline] = listed ? ["No", "Nothing"] : ["Unknown", "No answer from the leader"];
  if (troubles.length > 0) [answer, headline] = [color === "gray" ? "Minor" : "Yes", plural(troubles.length, "problem")];
  const more = troubles.slice(TROUBLES_SHOWN);
  return answerCard(
    "trouble",
    "Is anything wrong?",
    badge(answer, color),
    headline,
    troubles.slice(0, TROUBLES_SHOWN).map(troubleLine),
    more.length > 0 && h("details", h("summary", `${count(more.length)} more`), more.map(troubleLine)),
  );
}

function costCard({ dollars = null, unpriced_share: unpriced, item_hours: hours }, loop) {
  const time = [duration(3600 * hours), muted(" of machine time")];
  const headline = dollars === null ? time : [unpriced > 0 && "≥ ", cost(dollars), muted(" for ", time)];
  const sentences = [
    loop?.match_share > 0 && `Matches took ${percent(100 * loop.match_share)} of its loop's time.`,
    dollars !== null && unpriced > 0 && `${percent(Math.max(1, 100 * unpriced))} of the time had no price.`,
  ];
  return answerCard("cost", "What does it cost?", null, headline, h("p.detail", sentences.filter(Boolean).join(" ")));
}

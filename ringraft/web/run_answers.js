// @ts-check
// The first screen of a run: is it getting stronger, is anything wrong, and what does it cost?

import { get, optional } from "./api.js";
import { h } from "./dom.js";
import { cost, count, duration, percent, plural } from "./format.js";
import { loadProblems, strengthVerdict } from "./strength.js";
import { badge, card, itemLink, muted, withCode } from "./widgets.js";

const TROUBLES_SHOWN = 2;
const COLORS = { error: "red", warning: "amber", info: "gray" };
const PURPOSES = { play: "self-play", train: "training", final: "final match", test: "match" };
const REPRODUCE = /ringraft work reproduce (\S+)/;

/** A run's newest loop, and the problems of both. `problems` is null if the leader did not list them. */
export async function loadHealth(config, loopId) {
  const [loop, ...lists] = await Promise.all([
    loopId ? optional(get("loop/status", { id: loopId })) : null,
    ...[config, loopId].filter(Boolean).map(loadProblems),
  ]);
  return { loop, problems: lists.includes(null) ? null : lists.flat() };
}

export function answerCards({ progress, loop, problems }) {
  return h("div.grid.answers.of-run", strengthCard(progress), troubleCard(loop, problems), costCard(progress, loop));
}

function answerCard(id, question, answer, headline, ...details) {
  return card(question, { id, class: "answer", aside: answer }, h("div.headline", h("strong", headline)), details);
}

function strengthCard(progress) {
  const { answer, color, headline, range, detail, trend } = strengthVerdict(progress);
  const figure = [headline, range && muted(range)];
  const why = h("p.detail", withCode(detail));
  return answerCard("verdict", "Has it become stronger?", badge(answer, color), figure, why, trend);
}

/** What is wrong, as { color, text }, the worst first. The loop's own words count unless a problem has them. */
function troublesOf(loop, problems) {
  const troubles = problems.map(({ severity, cause, fix }) => ({ color: COLORS[severity], text: `${cause}; ${fix}` }));
  const why = loop?.state === "cancelled" ? null : (loop?.why ?? loop?.error);
  if (why && !problems.some(({ subject, cause }) => subject === loop.id || cause.includes(why))) {
    const text = loop.state === "paused" ? `The loop is paused: ${why}` : why;
    troubles.push({ color: loop.state === "failed" ? "red" : "amber", text });
  }
  if (loop?.warning) troubles.push({ color: "amber", text: loop.warning });
  if (loop?.failures?.length > 0 && !problems.some(({ kind }) => kind === "items_failing")) {
    troubles.push({ color: "gray", text: failuresText(loop) });
  }
  const colors = Object.values(COLORS);
  return troubles.sort((a, b) => colors.indexOf(a.color) - colors.indexOf(b.color));
}

function failuresText({ failures, failed_item: failedItem }) {
  const counts = failures.map(
    ({ purpose, failed, ended }) => `${count(failed)} of ${plural(ended, `${PURPOSES[purpose] ?? purpose} item`)}`,
  );
  const lately = failures[0].recent_failed > 0 ? "" : ", but none lately";
  return `${counts.join(", ")} failed${lately}; see ringraft work reproduce ${failedItem ?? failures[0].work_id}`;
}

function troubleLine({ color, text }) {
  const [before, workId, ...rest] = text.split(REPRODUCE);
  const parts = workId && rest.length === 1 && [before, h("code", "ringraft work reproduce ", itemLink(workId)), rest];
  return h("p.notice", { class: color }, h("span", parts || text));
}

function troubleCard(loop, problems) {
  const troubles = troublesOf(loop, problems ?? []);
  const color = troubles[0]?.color ?? (problems ? "green" : "amber");
  let [answer, headline] = problems ? ["No", "Nothing"] : ["Unknown", "No answer from the leader"];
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

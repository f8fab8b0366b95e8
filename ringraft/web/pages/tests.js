// Tests: the gauntlets and tunings that users have started, without the gates of loops.

import { get } from "../api.js";
import { h } from "../dom.js";
import { count, hundredths, localTimes, NONE, number, shortHash } from "../format.js";
import { closestOf, eloCell, paramsText, pentanomial, planBadge, planLink, withGivenNames } from "../plans.js";
import { card, empty, heading, muted, table, timeAgo } from "../widgets.js";

const LISTED_MAX = 100;

export const title = () => "Tests";

export async function load() {
  const [tests, tunings] = await Promise.all([
    get("gauntlet/list", { gates: false, limit: LISTED_MAX }),
    get("spsa/list", { limit: LISTED_MAX }),
  ]);
  return { tests, tunings };
}

export function view({ tests, tunings }) {
  const start = h("code", "ringraft gauntlet start GAME candidate=git:my-patch opponents=git:main");
  return [
    heading("Tests"),
    tests.items.length > 0
      ? listCard("Gauntlets", "gauntlet", tests, TEST_COLUMNS)
      : card(null, {}, empty("No tests yet", "Test a patch against its base with ", start, ".")),
    tunings.items.length > 0 && listCard("Tunings", "spsa", tunings, TUNING_COLUMNS),
  ];
}

/** A cell with a figure of the match that is furthest from letting the candidate pass. */
const ofClosest = (cell) => (test) => {
  const row = closestOf(test);
  return row ? cell(row) : muted(NONE);
};

const below = (...content) => h("div", muted(...content));
const boundsOf = ({ test }) => test && below(`[${number(test.elo0)}, ${number(test.elo1)}]`);
const pairsOf = (row) => row?.pentanomial && h("div.wide", muted(pentanomial(row)));

const TEST_COLUMNS = [
  ["LLR and bounds", (test) => [ofClosest((row) => hundredths(row.llr))(test), boundsOf(test)], "number wide"],
  ["Elo", ofClosest((row) => eloCell(row.elo)), "number wide"],
  ["Games", (test) => [count(test.games), pairsOf(closestOf(test))], "number"],
];
const TUNING_COLUMNS = [["Games", (tuning) => `${count(tuning.games)} of ${count(tuning.num_games)}`, "number"]];

function about(kind, plan) {
  const nameOf = withGivenNames(plan, shortHash);
  const opponents = (plan.opponents ?? []).map((row) => nameOf(row.opponent)).join(", ");
  const trouble = plan.state !== "cancelled" && (plan.why ?? plan.error ?? plan.warning);
  return [
    planLink({ kind, id: plan.id }),
    plan.candidate && h("div", h("b", nameOf(plan.candidate)), opponents && ` against ${opponents}`),
    below([plan.board_type, paramsText(plan)].filter(Boolean).join(", ")),
    trouble && h("div", localTimes(trouble)),
  ];
}

function listCard(label, kind, page, figures) {
  const columns = [
    ["Test", (plan) => about(kind, plan), "text"],
    ["State", (plan) => [planBadge(plan), below(timeAgo(plan.created_at))]],
    ...figures,
  ];
  const aside = page.next_cursor && muted(`The newest ${LISTED_MAX}; ringraft ${kind} list --limit N has more`);
  return card(
    label,
    { id: kind, flush: true, aside },
    table(label, columns, page.items, (plan) => plan.id),
  );
}

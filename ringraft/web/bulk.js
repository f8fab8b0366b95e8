// Cancels or retries several rows of /work/search.

import { confirm, toast, write } from "./actions.js";
import { get } from "./api.js";
import { h } from "./dom.js";
import { count, plural, sum } from "./format.js";
import { session } from "./session.js";
import { isFinal } from "./widgets.js";

const PARALLEL_REQUESTS = 4;
const PAGE_ITEMS = 1000;
const VERBS = {
  cancel: {
    name: "Cancel",
    past: "Cancelled",
    appliesTo: (state) => !isFinal(state),
    effect: "Running programs are stopped.",
    inGroups: "every unfinished item",
  },
  retry: {
    name: "Retry",
    past: "Retried",
    appliesTo: (state) => ["FAILED", "CANCELLED"].includes(state),
    effect: "They go back to the queue with new attempts.",
    inGroups: "every failed or cancelled item",
  },
};

const statesOf = (row) => (row.kind === "group" ? row.by_state : { [row.state]: 1 });

/** The number of the rows' items that `verb` can change. */
export function affected(verb, rows) {
  const counts = rows.flatMap((row) => Object.entries(statesOf(row)));
  return sum(counts.filter(([state]) => VERBS[verb].appliesTo(state)).map(([, items]) => items));
}

/** Reads the unfinished items of the rows, also those of a group that the filters hide. Throws ApiError. */
async function unfinishedItems(rows) {
  const items = [];
  for (const row of rows) {
    if (row.kind !== "group") {
      items.push(await get(`work/item/${encodeURIComponent(row.work_id)}`));
      continue;
    }
    let cursor = null;
    do {
      const query = { group: row.group, limit: PAGE_ITEMS, cursor, consistency: "linearizable" };
      const page = await get("work/items", query);
      items.push(...page.items);
      cursor = page.next_cursor;
    } while (cursor);
  }
  return items.filter((item) => !isFinal(item.state));
}

/** Lists whose items go, and asks. Throws ApiError, and an Error if an item was submitted before the answer. */
async function confirmCancel(rows, text) {
  const listed = await unfinishedItems(rows);
  const counts = new Map();
  for (const { author = "admin" } of listed) counts.set(author, (counts.get(author) ?? 0) + 1);
  const owners = [...counts].map(([author, items]) => h("li", `${plural(items, "unfinished item")} by ${author}`));
  const action = `Cancel ${plural(listed.length, "item")}`;
  if (!(await confirm(`${action}?`, text, action, h("ul", owners)))) return false;
  const ids = new Set(listed.map((item) => item.work_id));
  const current = await unfinishedItems(rows.filter((row) => row.kind === "group"));
  // A plan or a campaign adds items all the time. They go on with the work that was listed.
  const added = current.find((item) => !ids.has(item.work_id) && !item.parent && !item.campaign);
  if (added) throw new Error(`${added.work_id} was added since the question. Try again.`);
  return true;
}

/** Asks for confirmation, then applies `verb` to each row. Resolves to whether the user agreed. */
export async function applyToRows(verb, selected) {
  const { name, past, effect, inGroups } = VERBS[verb];
  const rows = selected.filter((row) => affected(verb, [row]) > 0);
  const groups = rows.some((row) => row.kind === "group")
    ? ` In a group, this affects ${inGroups}, whatever the filters.`
    : "";
  const items = plural(affected(verb, rows), "item");
  const text = effect + groups;
  const answer = verb === "cancel" ? confirmCancel(rows, text) : confirm(`${name} ${items}?`, text, `${name} ${items}`);
  try {
    if (!(await answer)) return false;
  } catch (error) {
    toast(`${name}: not done. ${error.message}`, { isError: true });
    return false;
  }
  const total = rows.length;
  const errors = [];
  let changed = 0;
  const work = async () => {
    for (let row = rows.shift(); row; row = rows.shift()) {
      toast(`${name}: ${count(total - rows.length)} of ${count(total)}…`);
      try {
        const done = await applyToRow(verb, row);
        changed += done;
      } catch (error) {
        errors.push(`${row.work_id ?? row.group}: ${error.message}`);
        if (error.status === 0 || [401, 403, 503].includes(error.status)) rows.length = 0;
      }
    }
  };
  await Promise.all(Array.from({ length: PARALLEL_REQUESTS }, work));
  const trouble = errors.length ? ` The others are unchanged or unknown. ${errors[0]}` : "";
  toast(`${past} ${plural(changed, "item")}.${trouble}`, { isError: errors.length > 0 });
  session.refresh();
  return true;
}

async function applyToRow(verb, row) {
  return (await write(`work/${verb}`, row.kind === "group" ? { group: row.group } : { work_id: row.work_id })).count;
}

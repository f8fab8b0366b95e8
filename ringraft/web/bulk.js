// Cancels or retries several rows of /work/search.

import { confirm, toast, write } from "./actions.js";
import { count, plural, sum } from "./format.js";
import { session } from "./session.js";
import { isFinal } from "./widgets.js";

const PARALLEL_REQUESTS = 4;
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

/** Asks for confirmation, then applies `verb` to each row. Resolves to whether the user agreed. */
export async function applyToRows(verb, selected) {
  const { name, past, effect, inGroups } = VERBS[verb];
  const rows = selected.filter((row) => affected(verb, [row]) > 0);
  const groups = rows.some((row) => row.kind === "group")
    ? ` In a group, this affects ${inGroups}, whatever the filters.`
    : "";
  const items = plural(affected(verb, rows), "item");
  if (!(await confirm(`${name} ${items}?`, effect + groups, `${name} ${items}`))) return false;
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

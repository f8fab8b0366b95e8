// Cancels or retries several rows of /work/search.

import { confirm, toast, write } from "./actions.js";
import { get } from "./api.js";
import { count, plural, sum } from "./format.js";
import { session } from "./session.js";
import { isFinal } from "./widgets.js";

const PARALLEL_REQUESTS = 4;
const COPIED_FIELDS = [
  "work_type",
  "config",
  "priority",
  "max_attempts",
  "timeout_s",
  "grace_s",
  "requirements",
  "target_node",
  "excluded_nodes",
  "group",
  "unique_key",
];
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
    effect:
      "They go back to the queue with new attempts. An item that has left the queue is added again with a new id.",
    inGroups: "every failed or cancelled item that is still in the queue",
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
  if (row.kind === "group") return (await write(`work/${verb}`, { group: row.group })).count;
  try {
    return (await write(`work/${verb}`, { work_id: row.work_id })).count;
  } catch (error) {
    if (verb !== "retry" || error.code !== "not_found") throw error;
    return addAgain(row.work_id);
  }
}

/** Adds a copy of an archived item, which cannot be retried. The copy has a fixed id, so it is added only once. */
async function addAgain(workId) {
  const item = await get(`work/item/${encodeURIComponent(workId)}`);
  const [, stem, copies] = workId.match(/^(.*?)(?:\.again(\d{1,6}))?$/);
  const id = `${stem}.again${Number(copies ?? 0) + 1}`;
  const fields = COPIED_FIELDS.map((field) => [field, item[field] ?? null]).filter(([, value]) => value !== null);
  const gang = item.gang ? { gang: { size: item.gang.size, timeout_s: item.gang.timeout_s } } : {};
  const added = await write("work/add", {
    ...Object.fromEntries(fields),
    ...gang,
    ...(id.length <= 64 ? { work_id: id } : {}),
  });
  if (added.status === "exists") throw new Error(`it was already added again as ${added.work_id}`);
  return 1;
}

// Cancels or retries several rows of /work/search, or the items of one error.

import { confirm, toast, write } from "./actions.js";
import { get } from "./api.js";
import { h } from "./dom.js";
import { capitalize, count, plural, someOf, sum } from "./format.js";
import { session } from "./session.js";
import { isFinal } from "./widgets.js";

const IDS_SHOWN = 8;
const PAGE_ITEMS = 1000;
const APPLIES_TO = { cancel: (state) => !isFinal(state), retry: (state) => ["FAILED", "CANCELLED"].includes(state) };
const PAST = { cancel: "Cancelled", retry: "Retried" };

/** Counts a row's items by state. Those that a rerun has replaced count as REPLACED. */
export function statesOf(row) {
  if (row.kind !== "group") return { [row.replaced_by ? "REPLACED" : row.state]: 1 };
  const counts = { ...row.by_state };
  for (const [state, items] of Object.entries(row.replaced ?? {})) {
    counts[state] -= items;
    counts.REPLACED = (counts.REPLACED ?? 0) + items;
  }
  return counts;
}

/** The number of the rows' items that `verb` can change. */
export function affected(verb, rows) {
  const isShown = (row, state) => verb === "cancel" || [undefined, state].includes(row.filters?.state);
  const counts = rows.flatMap((row) => Object.entries(statesOf(row)).filter(([state]) => isShown(row, state)));
  return sum(counts.filter(([state]) => state !== "REPLACED" && APPLIES_TO[verb](state)).map(([, items]) => items));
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

/** Lists whose items go, and asks. Resolves to the writes, or null. Throws if an item was added before the answer. */
async function confirmCancel(rows) {
  const groups = rows.filter((row) => row.kind === "group");
  const inGroups = groups.length > 0 ? " In a group, this affects every unfinished item, whatever the filters." : "";
  const listed = await unfinishedItems(rows);
  const counts = new Map();
  for (const { author = "admin" } of listed) counts.set(author, (counts.get(author) ?? 0) + 1);
  const owners = [...counts].map(([author, items]) => h("li", `${plural(items, "unfinished item")} by ${author}`));
  const action = `Cancel ${plural(listed.length, "item")}`;
  if (!(await confirm(`${action}?`, `Running programs are stopped.${inGroups}`, action, h("ul", owners)))) return null;
  const ids = new Set(listed.map((item) => item.work_id));
  const current = await unfinishedItems(groups);
  // A plan or a campaign adds items all the time. They go on with the work that was listed.
  const added = current.find((item) => !ids.has(item.work_id) && !item.parent && !item.campaign);
  if (added) throw new Error(`${added.work_id} was added since the question. Try again.`);
  return rows.map((row) => (row.kind === "group" ? { group: row.group } : { work_id: row.work_id }));
}

/** The ids of a group's failed and cancelled items that match the filters of its page. */
async function matchingIds({ group, filters }) {
  const ids = new Set();
  for (const state of filters.state ? [filters.state] : ["FAILED", "CANCELLED"]) {
    let cursor = null;
    do {
      const page = await get("work/search", { ...filters, group, state, limit: PAGE_ITEMS, cursor });
      for (const item of page.items) ids.add(item.work_id);
      cursor = page.next_cursor;
    } while (cursor);
  }
  return ids;
}

/**
 * A row is an item, a group with the `filters` of its page, or { kind: "error", query }. The server says which items
 * the last two stand for.
 */
async function retryableIn(row) {
  if (row.kind === "item") {
    const rerun = (await get(`work/item/${encodeURIComponent(row.work_id)}/since_end`)).replaced_by;
    return { work_ids: rerun ? [] : [row.work_id], replaced: rerun ? 1 : 0, unlisted: 0, hidden: 0 };
  }
  const found = await get("work/retryable", row.query ?? { group: row.group });
  if (!Object.values(row.filters ?? {}).some(Boolean)) return { ...found, hidden: 0 };
  const matching = await matchingIds(row);
  const ids = found.work_ids.filter((id) => matching.has(id));
  return { ...found, work_ids: ids, hidden: found.work_ids.length - ids.length };
}

/** Names the items, and asks. Resolves to the writes that retry exactly those, or null. */
async function confirmRetry(rows) {
  const found = [];
  for (const row of rows) found.push(await retryableIn(row));
  const ids = found.flatMap((one) => one.work_ids);
  const total = (name) => sum(found.map((one) => one[name]));
  const [replaced, unlisted, hidden] = ["replaced", "unlisted", "hidden"].map(total);
  const notes = [
    replaced > 0 && `Left out: ${plural(replaced, "item")} that a rerun has replaced.`,
    hidden > 0 && `Left out: ${plural(hidden, "item")} that the filters hide.`,
    unlisted > 0 && `Retry again for the other ${count(unlisted)}.`,
  ].filter(Boolean);
  if (ids.length === 0) throw new Error(["No item is left to retry.", ...notes].join(" "));
  const action = `Retry ${plural(ids.length, "item")}`;
  const text = ["They go back to the queue with new attempts.", ...notes].join(" ");
  if (!(await confirm(`${action}?`, text, action, h("p", someOf(ids, IDS_SHOWN))))) return null;
  const writes = [];
  for (const [index, row] of rows.entries()) {
    const { work_ids: confirmed } = found[index];
    const now = row.kind === "group" && (await retryableIn(row));
    const isWhole = now && now.replaced + now.unlisted + now.hidden === 0 && now.work_ids.join() === confirmed.join();
    writes.push(...(isWhole ? [{ group: row.group }] : confirmed.map((id) => ({ work_id: id }))));
  }
  return writes;
}

/** Asks for confirmation, then applies `verb` to the rows. Resolves to whether the user agreed. */
export async function applyToRows(verb, selected) {
  const name = capitalize(verb);
  const rows = selected.filter((row) => row.kind === "error" || affected(verb, [row]) > 0);
  const writes = await (verb === "cancel" ? confirmCancel(rows) : confirmRetry(rows)).catch((error) => {
    toast(`${name}: not done. ${error.message}`, { isError: true });
    return null;
  });
  if (writes === null) return false;
  const errors = [];
  let changed = 0;
  // One at a time, because an item that is retried before its dependency is cancelled again.
  for (const [index, body] of writes.entries()) {
    toast(`${name}: ${count(index + 1)} of ${count(writes.length)}…`);
    try {
      changed += (await write(`work/${verb}`, body)).count;
    } catch (error) {
      errors.push(`${body.work_id ?? body.group}: ${error.message}`);
      if ([0, 401, 403, 503].includes(error.status)) break;
    }
  }
  const trouble = errors.length ? ` The others are unchanged or unknown. ${errors[0]}` : "";
  toast(`${PAST[verb]} ${plural(changed, "item")}.${trouble}`, { isError: errors.length > 0 });
  session.refresh();
  return true;
}

// Files: the replication of games, models and artifacts.

import { get, optional } from "../api.js";
import { fileProblemText } from "../attention.js";
import { trainingLink } from "../branches.js";
import { h } from "../dom.js";
import { ago, bytes, count, duration, plural, shortHash } from "../format.js";
import { clusterTabs } from "../tabs.js";
import {
  badge,
  bar,
  card,
  command,
  empty,
  figures,
  heading,
  nodeLink,
  notice,
  pageOf,
  pager,
  table,
} from "../widgets.js";

const PAGE_SIZE = 50;
const FAULTS_SHOWN = 10;

export const title = () => "Files";

export async function load() {
  const [status, usage] = await Promise.all([get("sync/status"), optional(get("data/usage", { timeout_s: 2 }))]);
  return { ...status, usage };
}

export function view(status, { params }) {
  const nodes = status.nodes.toSorted(
    (a, b) =>
      b.is_short - a.is_short || a.is_up - b.is_up || a.node_id.localeCompare(b.node_id, "en", { numeric: true }),
  );
  const state = (node) =>
    !node.is_up ? badge("Down", "red") : node.is_short ? badge("Low on space", "amber") : badge("Up", "green");
  return [
    heading("Cluster"),
    clusterTabs("files"),
    !status.is_settled &&
      notice("gray", "The nodes are still reporting their files to the leader. The figures may be too low."),
    (status.problems ?? [])
      .filter((one) => !one.pool && !one.voter)
      .map((one) => notice(one.is_urgent ? "red" : "amber", fileProblemText(one))),
    status.faults
      .slice(0, FAULTS_SHOWN)
      .map((fault) => notice("amber", `${fault.node_id} could not fetch ${shortHash(fault.sha256)}: ${fault.detail}`)),
    status.store?.fault && notice("red", status.store.fault),
    status.store &&
      card(
        `Object store ${status.store.url}`,
        { id: "object-store" },
        figures(
          ["Files", count(status.store.files)],
          ["Size", bytes(status.store.size_bytes)],
          ["To move from the leader", count(status.store.unmoved)],
          ["Last backup", status.store.last_backup ? ago(status.store.last_backup.made_at) : "None"],
        ),
      ),
    card(
      null,
      { id: "summary" },
      figures(
        ["Files", count(status.files)],
        ["Missing", count(status.missing ?? 0)],
        ["Copies wanted", count(status.copies), wantedNote(status)],
        ["With too few copies", count(status.lacking)],
        ["Being copied", count(status.coming)],
        ["Cannot be copied now", count(status.waiting), status.waiting > 0 && "Add a node, or free disk space"],
      ),
    ),
    status.usage && spaceByRun(status.usage),
    status.usage?.groups?.length > 0 && spaceByGroup(status.usage.groups),
    h(
      "div.grid.two-one",
      card(
        "Nodes",
        { id: "stores", flush: true },
        table(
          "Files by node",
          [
            ["Node", (node) => nodeLink(node.node_id)],
            ["State", state],
            ["Files", (node) => count(node.files), "number"],
            ["On disk", (node) => bytes(node.disk_bytes), "number wide"],
            ["Free", (node) => bytes(node.room_bytes), "number"],
            ["Room for files", (node) => (node.room_files === null ? null : count(node.room_files)), "number wide"],
            ["Full in", (node) => (typeof node.full_in_s === "number" ? duration(node.full_in_s) : null), "number wide"],
            ["Reported", (node) => `${duration(node.told_s)} ago`, "number wide"],
          ],
          pageOf(nodes, params, PAGE_SIZE),
          (node) => node.node_id,
        ),
        pager(params, PAGE_SIZE, nodes.length),
      ),
      card("Files by number of copies", { id: "copies" }, copies(status)),
    ),
  ];
}

/** Why files may have fewer copies than are wanted, and lack none. */
function wantedNote({ copies: wanted, nodes, store }) {
  if (store) return "until the object store has the file";
  return nodes.length < wanted && `${count(nodes.length)} is enough with ${plural(nodes.length, "node")}`;
}

function spaceByRun({ items, counted_at: countedAt, deleted, warnings }) {
  if (countedAt && items.length === 0 && !deleted.waiting_bytes && warnings.length === 0) return null;
  const notes = [
    countedAt ? `One copy of each file, counted ${ago(countedAt)}` : "Being counted",
    items.length > PAGE_SIZE && `the largest ${PAGE_SIZE} of ${count(items.length)} runs`,
    deleted.waiting_bytes > 0 && `${bytes(deleted.waiting_bytes)} of deleted runs are not freed yet`,
    deleted.deleting.length > 0 && `being deleted: ${deleted.deleting.join(", ")}`,
    ...warnings,
  ];
  return card(
    "Space by run",
    { id: "space", flush: true, aside: h("small", notes.filter(Boolean).join("; ")) },
    table(
      "Space by run",
      [
        ["Run", (row) => trainingLink(row.run)],
        ["Games", (row) => bytes(row.games_bytes), "number wide"],
        ["Models", (row) => bytes(row.models_bytes), "number wide"],
        ["States", (row) => bytes(row.states_bytes), "number wide"],
        ["Records", (row) => bytes(row.records_bytes), "number wide"],
        ["Shared", (row) => bytes(row.shared_bytes), "number wide"],
        ["On disk", (row) => bytes(row.disk_bytes), "number"],
        ["Freed if deleted", (row) => bytes(row.freed_disk_bytes), "number"],
      ],
      items.slice(0, PAGE_SIZE),
      (row) => row.run,
    ),
  );
}

function spaceByGroup(groups) {
  return card(
    "Space by group",
    { id: "group-space", flush: true, aside: groups.length > PAGE_SIZE && h("small", `the largest ${PAGE_SIZE}`) },
    table(
      "Space by group",
      [
        ["Group", (row) => row.group ?? "(none)"],
        ["Files", (row) => count(row.files), "number wide"],
        ["Shared", (row) => bytes(row.shared_bytes), "number wide"],
        ["On disk", (row) => bytes(row.disk_bytes), "number"],
        ["Freed if deleted", (row) => bytes(row.freed_disk_bytes), "number"],
      ],
      groups.slice(0, PAGE_SIZE),
      (row) => row.group ?? "",
    ),
  );
}

function copies({ by_copies: byCopies, files }) {
  const rows = Object.entries(byCopies).map(([number, total]) =>
    h(
      "li",
      h("span", `${number} ${number === "1" ? "copy" : "copies"}`),
      bar([[total, "blue"]], `${count(total)} of ${count(files)}`, files),
      h("span.value", count(total)),
    ),
  );
  return rows.length
    ? h("ul.loads", rows)
    : empty("No files", "Artifacts appear here, and files from", command("ringraft data put FILE"));
}

// Failures: failed items, grouped by error.

import { roleButton, toast } from "../actions.js";
import { href } from "../address.js";
import { get } from "../api.js";
import { applyToRows } from "../bulk.js";
import { h } from "../dom.js";
import { count, duration, plural } from "../format.js";
import { workTabs } from "../tabs.js";
import {
  card,
  empty,
  facts,
  groupLink,
  heading,
  muted,
  nodeLink,
  spanChoices,
  spanOf,
  SPANS_S,
  timeAgo,
} from "../widgets.js";

const ERRORS_MAX = 50;
const RETRY_MAX = 1000;

export const title = () => "Failures";

export const load = ({ params }) => get("work/failures", { span_s: SPANS_S[spanOf(params)], limit: ERRORS_MAX });

export function view({ items, errors, failed }, { params }) {
  const span = spanOf(params);
  const period = `in the last ${duration(SPANS_S[span])}`;
  const shown = errors > items.length ? ` The ${count(items.length)} most frequent are shown.` : "";
  const older = h("a", { href: href("work", { state: "FAILED" }) }, "Look for older failures");
  return [
    heading("Work", spanChoices(params)),
    workTabs("failures"),
    failed === 0
      ? card(null, {}, empty(`No item failed ${period}`, older))
      : h("p.muted", `${plural(failed, "item")} failed with ${plural(errors, "error")} ${period}.${shown}`),
    items.map((group) => errorCard(group, span)),
  ];
}

function errorCard(group, span) {
  const counted = (counts, link) =>
    Object.keys(counts).length > 0 &&
    Object.entries(counts).map(([name, items], index) => [index > 0 && ", ", link(name), muted(` ×${count(items)}`)]);
  const retryText = group.count > RETRY_MAX ? `Retry the newest ${count(RETRY_MAX)}` : `Retry ${count(group.count)}`;
  const actions = [
    h("a.button.primary", { href: href(["item", group.work_id]) }, "Show output"),
    h("a.button", { href: href("work", { error: group.signature, span }) }, "List items"),
    roleButton("submitter", retryText, () => retry(group.signature, span), { "data-verb": "retry" }),
  ];
  return card(
    plural(group.count, "item"),
    { id: `error-${group.signature}`, class: "failure", aside: actions },
    h("pre.error", group.error || "No message"),
    facts(
      ["Last", timeAgo(group.last_at)],
      ["Types", counted(group.work_types, String)],
      ["Nodes", counted(group.nodes, nodeLink)],
      ["Groups", counted(group.groups, groupLink)],
    ),
  );
}

async function retry(signature, span) {
  try {
    const { items } = await get("work/search", { error: signature, span_s: SPANS_S[span], limit: RETRY_MAX });
    await applyToRows("retry", items);
  } catch (error) {
    toast(`Nothing was retried: ${error.message}`, { isError: true });
  }
}

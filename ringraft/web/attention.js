// Words what needs an operator's attention, each as { color, text, href }. The leader decides what that is.

import { href } from "./address.js";
import { ago, localTimes } from "./format.js";

const COLORS = { error: "red", warning: "amber", info: "gray" };
const STOPPED = "There is no leader. No item can be added or finished until a majority of the voters is back.";
const UNLISTED = 'The leader has not listed the problems. See "ringraft status".';

const problem = (color, text, target) => ({ color, text, href: target });

/** `listed` is the answer of `/problems`, or null. The worst come first. */
export function problems(health, listed) {
  if (health.leader_id === null) return clusterProblems(health);
  if (listed === null) return [problem("amber", UNLISTED, href("cluster"))];
  return listed.items.map(({ severity, cause, fix, since, page }) =>
    problem(COLORS[severity] ?? "amber", `${localTimes(cause)}; ${fix} (began ${ago(since)})`, `#/${page}`),
  );
}

/** What the node that serves the page says of itself. */
export function clusterProblems(health) {
  const failed = health.checks.filter((check) => !check.ok && !["leader", "quorum"].includes(check.name));
  return [
    ...(health.leader_id === null ? [problem("red", STOPPED, href("cluster"))] : []),
    ...failed.map((check) => problem("amber", `${health.node_id}, ${check.name}: ${check.detail}`, href("cluster"))),
  ];
}

/** A row of a machine's `out_of_service` as a sentence. */
export const serviceText = ({ node_id: id, is_on_trial: isOnTrial, reason }) =>
  `${id} is ${isOnTrial ? "on trial" : "out of service"}: ${localTimes(reason)}`;

/** A problem of `/sync/status` as a sentence. */
export const fileProblemText = ({ detail, fix }) => `${detail[0].toUpperCase()}${detail.slice(1)}; ${fix}.`;

// Lists the problems that need an operator's attention, each as { color, text, href }. The worst come first.

import { href } from "./address.js";
import { count, plural, someOf } from "./format.js";
import { isUp } from "./gpus.js";
import { isRunning } from "./plans.js";

const problem = (color, text, target) => ({ color, text, href: target });
const names = (machines) => someOf(machines.map((machine) => machine.node_id));

export function problems({ health, machines, work, quarantine, campaigns, files, plans, notify }) {
  const all = [
    ...clusterProblems(health).filter((one) => !(files?.store?.fault && one.text.endsWith(files.store.fault))),
    ...loopProblems(plans.filter((plan) => plan.kind === "loop")),
    ...machineProblems(machines.items),
    ...queueProblems(work, quarantine?.items ?? []),
    ...campaigns
      .filter((one) => one.state === "PAUSED" && !one.loop && (one.why || one.error))
      .map((one) =>
        problem("amber", `Campaign ${one.campaign_id} is paused: ${one.why || one.error}`, href("campaigns")),
      ),
    ...(files ? fileProblems(files) : []),
    ...(notify?.failing ?? []).map(({ id, waiting, error }) =>
      problem(
        "amber",
        `The receiver ${id} gets no messages (${count(waiting)} waiting): ${error}. See "ringraft notify list".`,
        href("cluster"),
      ),
    ),
  ];
  return all.filter(Boolean).sort((a, b) => (b.color === "red") - (a.color === "red"));
}

/** The loops that no worker can run, and the failed ones that no other loop has followed. */
function loopProblems(loops) {
  const isFollowed = (one) =>
    loops.some((other) => other.config === one.config && other.created_at > (one.ended_at ?? one.created_at));
  return loops
    .filter((one) => one.why && (one.state === "failed" ? one.failed_item && !isFollowed(one) : isRunning(one)))
    .map(({ id, state, why }) =>
      state === "failed"
        ? problem("red", `${id} failed: ${why}`, href(["plan", "loop", id]))
        : problem("amber", `${id} is stuck: ${why}`, href(["plan", "loop", id])),
    );
}

export function clusterProblems(health) {
  const stopped = "There is no leader. No item can be added or finished until a majority of the voters is back.";
  const failed = health.checks.filter((check) => !check.ok && !["leader", "quorum"].includes(check.name));
  return [
    ...(health.leader_id === null ? [problem("red", stopped, href("cluster"))] : []),
    ...failed.map((check) => problem("amber", `${health.node_id}, ${check.name}: ${check.detail}`, href("cluster"))),
  ];
}

/** A row of a machine's `out_of_service` as a sentence. */
export const serviceText = ({ node_id: id, is_on_trial: isOnTrial, reason }) =>
  `${id} is ${isOnTrial ? "on trial" : "out of service"}: ${reason}`;

function machineProblems(machines) {
  const down = machines.filter((machine) => machine.state === "dead");
  const drained = machines.filter((machine) => machine.drained && isUp(machine));
  const voters = down.filter((machine) => machine.roles.includes("voter"));
  const others = down.filter((machine) => !voters.includes(machine));
  return [
    voters.length && problem("red", `${plural(voters.length, "voter")} down: ${names(voters)}`, href("cluster")),
    others.length &&
      problem(
        "amber",
        `${plural(others.length, "machine")} down: ${names(others)}`,
        href("machines", { show: "down" }),
      ),
    drained.length &&
      problem("amber", `Drained, so given no work: ${names(drained)}`, href("machines", { q: "drained" })),
    ...machines
      .filter(isUp)
      .flatMap((machine) => machine.out_of_service ?? [])
      .map((one) => problem(one.is_on_trial ? "amber" : "red", serviceText(one), href("machines", { node: one.node_id }))),
    ...machines
      .filter((machine) => machine.unhealthy && isUp(machine))
      .map(({ node_id: id, unhealthy }) =>
        problem("red", `${id} takes no work: ${unhealthy}`, href("machines", { node: id })),
      ),
  ];
}

function queueProblems(work, quarantined) {
  const waiting = (type) => href("work", { work_type: type, state: "PENDING" });
  const byOperator = work.paused_types.filter((type) => !work.paused_because?.[type]);
  return [
    work.backpressure.active && problem("red", "The queue is full, and new items are refused.", href("work")),
    ...work.demands.map(({ work_type: type, count: items, detail }) =>
      problem("amber", `${plural(items, `${type} item`)} cannot run: ${detail}`, waiting(type)),
    ),
    ...byOperator.map((type) =>
      problem(
        "amber",
        `The type ${type} is paused, with ${count(work.queues[type]?.ready ?? 0)} ready. Run "ringraft work resume ${type}".`,
        waiting(type),
      ),
    ),
    ...quarantined
      .filter((one) => one.is_held)
      .map(({ work_type: type, config, failures, error }) =>
        problem(
          "red",
          `${type} ${config} is in quarantine after ${plural(failures, "failure")} in a row: ${error}`,
          href("failures"),
        ),
      ),
  ];
}

/** A problem of `/sync/status` as a sentence. */
export const fileProblemText = ({ detail, fix }) => `${detail[0].toUpperCase()}${detail.slice(1)}; ${fix}.`;

function fileProblems({ waiting, nodes, store, problems: listed = [] }) {
  const full = nodes.filter((node) => node.is_short);
  return [
    store?.fault && problem("red", `Object store: ${store.fault}`, href("files")),
    ...listed.map((one) =>
      problem(one.is_urgent ? "red" : "amber", fileProblemText(one), href(one.pool || one.voter ? "machines" : "files")),
    ),
    waiting && problem("amber", `${plural(waiting, "file")} with too few copies cannot be copied now.`, href("files")),
    full.length && problem("amber", `Low on disk space: ${names(full)}`, href("files")),
  ];
}

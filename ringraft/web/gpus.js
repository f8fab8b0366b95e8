// Summarises and charts GPU utilisation, from /machines.

import { get, optional } from "./api.js";
import { chart } from "./chart.js";
import { count, duration, number, percent, plural, sum } from "./format.js";

const WELL_USED = 0.75;
const STARTING = ["requested", "queued", "booting"];
/** Only the leader knows the pools' providers, and a page must load without one. */
const LEADER_S = 2;
/** The page's own address may be that of `ringraft dashboard`, which no worker can join. */
export const JOIN_COMMAND = "ringraft token create join --command";

/** The answer of /machines, with the `pools`. */
export async function loadMachines(span) {
  const [machines, pools] = await Promise.all([get("machines", span), optional(get("pools", { timeout_s: LEADER_S }))]);
  return { ...machines, pools: pools?.items ?? [] };
}

export const isUp = (machine) => ["alive", "suspect"].includes(machine.state);
export const gpuName = (gpu) => gpu.name.replace(/^NVIDIA (GeForce )?/, "");
export const busyPercent = (upSeconds, idleSeconds) => (upSeconds > 0 ? 100 * (1 - idleSeconds / upSeconds) : null);

/** Each GPU of the machines that are up, as { machine, gpu }. */
export const runningGpus = ({ items }) =>
  items.filter(isUp).flatMap((machine) => machine.gpus.map((gpu) => ({ machine, gpu })));

/** Summarises whether the GPUs are busy, as { color, answer, headline, detail }. */
export function gpuVerdict(machines) {
  const { gpus, busy_gpus: busy } = machines.totals;
  const workers = machines.items.filter((one) => isUp(one) && one.roles.includes("worker"));
  if (workers.length === 0 && machines.pools.length > 0) return poolVerdict(machines.pools);
  if (gpus === 0) return workerVerdict(workers);
  const headline = `${count(busy)} of ${count(gpus)} busy`;
  if (busy === gpus) {
    const loads = runningGpus(machines)
      .map(({ gpu }) => gpu.percent)
      .filter(Number.isFinite);
    const detail = loads.length
      ? `The average load is ${percent(sum(loads) / loads.length)}.`
      : "Each GPU has an item.";
    return { color: "green", answer: "Yes", headline, detail };
  }
  const [{ machine, gpu }] = runningGpus(machines)
    .filter((one) => one.gpu.is_idle)
    .sort((a, b) => b.gpu.idle_s - a.gpu.idle_s);
  const time = gpu.idle_s ? `has been idle for ${duration(gpu.idle_s)}` : "is idle";
  const detail = `GPU ${gpu.index} of ${machine.node_id} ${time}${gpu.work_ids.length ? ", although an item holds it" : ""}.`;
  if (busy === 0) return { color: "red", answer: "No", headline, detail };
  return { color: "amber", answer: busy / gpus >= WELL_USED ? "Mostly" : "Partly", headline, detail };
}

function poolVerdict(pools) {
  const starting = pools.flatMap((pool) => pool.machines).filter((one) => STARTING.includes(one.state)).length;
  if (starting > 0) {
    const headline = `${plural(starting, "machine")} starting`;
    return { color: "gray", answer: "Starting", headline, detail: "Work starts when the first one has joined." };
  }
  const detail = "Pools rent machines while work waits for them.";
  return { color: "gray", answer: "No workers", headline: "No machines", detail };
}

function workerVerdict(workers) {
  const busy = workers.filter((worker) => worker.leases > 0).length;
  if (workers.length === 0) {
    return {
      color: "gray",
      answer: "No workers",
      headline: "No workers",
      detail: "Nothing runs until a worker joins.",
    };
  }
  const headline = `${count(busy)} of ${plural(workers.length, "worker")} busy`;
  return { color: "gray", answer: "No GPUs", headline, detail: "No machine reports a GPU." };
}

export function busyChart({ series }, size) {
  if (series.length < 2 || !series.some((point) => point.gpus > 0)) return null;
  // The points are at equal intervals, and an interval without samples has none.
  const steps = series.slice(1).map((point, index) => point.at_s - series[index].at_s);
  const step = Math.min(...steps);
  const points = series.flatMap((point, index) =>
    steps[index] > step ? [point, { at_s: point.at_s + step, gpus: null, busy: null }] : point,
  );
  return chart({
    label: "Busy GPUs over time",
    size,
    min: 0,
    whole: true,
    format: number,
    x: points.map((point) => point.at_s),
    series: [
      { label: "Available", color: "gray", values: points.map((point) => point.gpus) },
      { label: "Busy", color: "green", style: "area", values: points.map((point) => point.busy) },
    ],
  });
}

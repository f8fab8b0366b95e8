// Pools on the Machines page: what each costs, its machines, and why it is not growing.

import { actionButton } from "./actions.js";
import { h } from "./dom.js";
import { capitalize, cost, count, duration, money, NONE, secondsSince, traffic, words } from "./format.js";
import { badge, card, muted, nodeLink, notice, table } from "./widgets.js";

const MACHINES_SHOWN = 50;
const ENDED_SHOWN = 3;
const POOL_COLORS = { active: "green", paused: "amber", removing: "gray" };
const MACHINE_COLORS = { requested: "cyan", queued: "cyan", booting: "blue", running: "green", ended: "gray" };

const sentence = ({ detail, fix }) => `${capitalize([detail, fix].filter(Boolean).join("; "))}.`;

/** `known` has the ids of the nodes that the page lists. */
export function poolCard(pool, known) {
  const stat = (label, value) => h("span", muted(`${label} `), value);
  const isPaid = pool.price_max_per_hour !== null;
  const gpus = pool.gpu_count > 0 && `${pool.gpu_count} × ${pool.gpu ?? "any GPU"}`;
  const why = pool.not_growing;
  const isTold = why && pool.problems.some((one) => one.code === `pool_${why.code}`);
  const isSpent = pool.state === "active" && pool.problems.some((one) => one.code === "pool_budget_spent");
  return card(
    [`Pool ${pool.name}`, isSpent ? badge("Budget spent", "red") : badge(words(pool.state), POOL_COLORS[pool.state])],
    { id: `pool-${pool.name}`, flush: true, class: "machine", aside: pauseButton(pool) },
    h(
      "div.stats",
      muted([pool.provider, gpus].filter(Boolean).join(" · ")),
      stat("Machines", `${count(pool.machine_count)} of at most ${count(pool.machines_max)}`),
      isPaid && stat("Per hour", money(pool.price_per_hour)),
      isPaid && stat("Spent", `${cost(pool.spend)}${pool.budget === null ? "" : ` of ${cost(pool.budget)}`}`),
      traffic(pool.traffic) && stat("Traffic", traffic(pool.traffic)),
    ),
    !isTold && h("div.stats", why ? stat("Not growing", sentence(why)) : h("span", "It is renting a machine.")),
    pool.problems.map((one) => h("div.footer", notice(one.is_urgent ? "red" : "amber", sentence(one)))),
    machineTable(pool, known, isPaid),
  );
}

function pauseButton({ name, state }) {
  const action =
    state === "active"
      ? { verb: "Pause", text: "It rents no more machines. Those that it has go on until they are idle." }
      : { verb: "Resume", text: "It rents machines again when work waits for them." };
  return (
    state !== "removing" &&
    actionButton({
      ...action,
      done: `Pool ${name} is ${action.verb.toLowerCase()}d.`,
      role: "admin",
      title: `${action.verb} pool ${name}`,
      path: `pools/${name}/${action.verb.toLowerCase()}`,
    })
  );
}

function machineTable({ name, machines, ended }, known, isPaid) {
  const isRunning = (machine) => machine.state === "running" && !machine.detail;
  const live = [...machines].sort((a, b) => isRunning(a) - isRunning(b));
  const rows = [...live.slice(0, MACHINES_SHOWN), ...ended.slice(0, ENDED_SHOWN)];
  const columns = [
    ["Machine", ({ node_id: id }) => (known.has(id) ? nodeLink(id) : id)],
    ["State", ({ state }) => badge(words(state), MACHINE_COLORS[state] ?? "amber")],
    ["For", (machine) => duration(secondsSince(machine.changed_at)), "number"],
    ["Items", (machine) => count(machine.items), "number wide"],
    isPaid && ["Per hour", (machine) => money(machine.price_per_hour), "number"],
    isPaid && ["Games per dollar", ({ games_per_dollar: games }) => (games == null ? NONE : count(games)), "number wide"],
    isPaid && ["Spent", (machine) => cost(machine.spend), "number"],
    ["Traffic", (machine) => traffic(machine.traffic) ?? muted(NONE), "number wide"],
    ["Note", (machine) => capitalize(machine.detail) || muted(NONE), "grow"],
  ];
  return [
    rows.length > 0 && table(`Machines of pool ${name}`, columns, rows, (machine) => machine.node_id),
    live.length > MACHINES_SHOWN && h("div.stats", muted(`"ringraft pool show ${name}" lists all ${live.length}.`)),
  ];
}

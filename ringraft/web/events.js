// Turns events into sentences. A test checks that every event type that the cluster emits has one.

import { href } from "./address.js";
import { h } from "./dom.js";
import { count, gameName, plural, shortHash, someOf, words } from "./format.js";
import { runKey } from "./run_key.js";
import { itemLink, nodeLink } from "./widgets.js";

/** Frequent events, which the list leaves out unless the user asks for them. */
export const ROUTINE = [
  "WORK_ADDED",
  "WORK_CLAIMED",
  "WORK_STARTED",
  "WORK_EXITED",
  "WORK_COPIED",
  "WORK_COPY_ENDED",
  "WORK_COMPLETED",
  "WORK_FAILED",
  "WORK_RETRY",
  "WORK_RETRIED",
  "WORK_CANCELLED",
  "WORK_RELEASED",
  "WORK_EXPIRED",
  "WORK_RECLAIMED",
  "WORK_TIMEOUT",
  "WORK_UNBLOCKED",
  "WORK_RETIRED",
  "WORK_PRIORITY_CHANGED",
  "LOCK",
  "SELFPLAY",
];

const item = (data) => itemLink(data.work_id);
const node = (data) => nodeLink(data.node_id);
const on = (data) => data.node_id && [" on ", node(data)];
// A cluster without a secret calls every caller "anybody".
const by = (data) => (data.by && data.by !== "anybody" ? ` by ${data.by}` : "");
const why = (text) => (text ? `: ${text}` : "");
const campaign = (data) => ["Campaign ", h("a", { href: href("campaigns") }, data.campaign_id)];
const pool = (data) => ["Pool ", h("a", { href: href("machines") }, data.pool)];
const loop = (data) => ["Loop ", h("a", { href: href(["plan", "loop", data.id]) }, data.id)];
const game = (config) => h("a", { href: href(["run", config]) }, gameName(config));
const kindOfWork = (data) => [data.work_type, data.config].filter(Boolean).join(" ");
const assignments = (values) =>
  Object.entries(values)
    .map(([name, value]) => `${name} = ${JSON.stringify(value)}`)
    .join(", ");

/** By type: the colour, and the sentence without its full stop. */
const SENTENCES = {
  LEADER_ELECTED: ["blue", (d) => [nodeLink(d.leader_id), ` became the leader in term ${d.term}`]],
  LEADER_LOST: ["amber", (d) => [nodeLink(d.leader_id), `, the leader of term ${d.term}, no longer leads`]],
  VOTERS_FORMED: ["blue", (d) => `The cluster was formed with the voters ${someOf(d.voters, 7)}`],
  CLUSTER_REFOUNDED: ["red", (d) => `The cluster was recovered with the voters ${someOf(d.voters, 7)}`],
  LEARNER_ADDED: ["blue", (d) => [node(d), ` at ${d.address} joined as a learner`]],
  VOTER_ADMITTED: ["green", (d) => [node(d), " became a voter"]],
  VOTER_REMOVED: ["amber", (d) => `${d.node_id} was removed from the voters`],
  VERSION_AGREED: ["gray", (d) => `All voters now use command version ${d.version}`],
  CONSENSUS_MODE_CHANGED: ["amber", (d) => `The consensus mode changed to ${d.mode}`],
  MEMBERSHIP_MODE_CHANGED: ["amber", (d) => `The membership mode changed from ${d.before} to ${d.mode}`],
  HOST_ONLINE: ["green", (d) => [node(d), " came online"]],
  HOST_OFFLINE: ["red", (d) => [node(d), " went offline"]],
  HOST_FORGOTTEN: ["gray", (d) => `${d.node_id} was removed from the list of nodes`],
  NODE_DRAINED: ["amber", (d) => [node(d), ` was drained${by(d)}`]],
  NODE_DISTRUSTED: ["red", (d) => [node(d), ` was banned${by(d)}${d.why ? `: ${d.why}` : ""}`]],
  NODE_TRUSTED: ["green", (d) => [node(d), ` was unbanned${by(d)}`]],
  GAMES_EXCLUDED: ["amber", (d) => [`Games of ${d.dataset} were excluded${by(d)}`]],
  GAMES_INCLUDED: ["green", (d) => [`Games of ${d.dataset} were included again${by(d)}`]],
  RESULTS_EXCLUDED: ["amber", (d) => [`Results of ${d.config} were excluded from the ratings${by(d)}`]],
  RESULTS_INCLUDED: ["green", (d) => [`Results of ${d.config} were included again${by(d)}`]],
  NODE_UNDRAINED: ["green", (d) => [node(d), " takes work again"]],
  NODE_OUT_OF_SERVICE: ["red", (d) => [node(d), ` is out of service: ${d.reason}`]],
  NODE_IN_SERVICE: ["green", (d) => [node(d), ` takes ${d.work_type} items again`]],
  NODE_LIMITS_CHANGED: ["gray", () => "The limits on items per node changed"],
  LIMITS_CHANGED: ["gray", (d) => `The cluster's limits changed: ${assignments(d.limits)}`],
  SHARES_CHANGED: ["gray", (d) => `The shares of ${someOf(d.submitters)} changed`],
  TOKEN_CREATED: ["gray", (d) => `The ${d.role} token ${d.token_id} was created${by(d)}`],
  TOKEN_REVOKED: ["amber", (d) => `The token ${d.token_id} was revoked${by(d)}`],
  GAME_ADDED: ["blue", (d) => `Version ${d.version} of the game ${d.name} was added${by(d)}`],
  GAME_RESTORED: ["amber", (d) => `Version ${d.version} of the game ${d.name} was restored${by(d)}`],
  GAME_REMOVED: ["amber", (d) => `The game ${d.name} was removed${by(d)}`],
  MODEL_ROLLED_BACK: ["amber", (d) => [game(d.config), ` was rolled back to generation ${d.generation}${by(d)}`]],
  MODEL_PROMOTED: [
    "green",
    (d) =>
      d.model
        ? [`${d.generation ? `Generation ${d.generation}` : `Model ${shortHash(d.model)}`} became the best of `, game(d.config)]
        : [game(d.config), " no longer has a best model"],
  ],
  MODEL_FORKED: ["blue", (d) => [game(d.config), ` was forked from generation ${d.generation} of `, game(d.parent)]],
  GAMES_FROM_CHANGED: [
    "blue",
    (d) => [game(d.config), d.games_from ? [" trains on the games of ", game(d.games_from)] : " plays its own games"],
  ],
  RUN_DELETED: ["amber", (d) => `${gameName(d.config)} was deleted${by(d)}`],
  FILE_PINNED: ["gray", (d) => `The file ${shortHash(d.sha256)} was pinned${by(d)}`],
  FILE_UNPINNED: ["gray", (d) => `The file ${shortHash(d.sha256)} was unpinned`],
  LOOP_STARTED: ["blue", (d) => [loop(d), " started to train ", game(runKey(d.config, d.name))]],
  LOOP_WAITING: ["amber", (d) => [loop(d), " waits, because its items cannot start"]],
  LOOP_RETRYING: ["amber", (d) => [loop(d), " tries again"]],
  LOOP_PAUSED: ["amber", (d) => [loop(d), " was paused", why(d.why)]],
  LOOP_RESUMED: ["green", (d) => [loop(d), " was resumed"]],
  LOOP_CHANGED: ["gray", (d) => [loop(d), ` was changed${by(d)}`, why(d.text)]],
  // The event does not say why a model stayed behind. It may be the same file as the best one, and have had no gate.
  LOOP_GENERATION: [
    "gray",
    (d) => [loop(d), ` ${d.promoted ? "promoted" : "did not promote"} generation ${d.generation}`],
  ],
  LOOP_FINISHED: ["green", (d) => [loop(d), ` is ${d.state}`]],
  LOOP_FAILED: ["red", (d) => [loop(d), " failed at ", item(d), why(d.error)]],
  CAMPAIGN_CREATED: ["blue", (d) => [campaign(d), ` started to make ${d.work_type} items`]],
  CAMPAIGN_PAUSED: ["amber", (d) => [campaign(d), ` was paused${why(d.why)}`]],
  CAMPAIGN_RESUMED: ["green", (d) => [campaign(d), " was resumed"]],
  CAMPAIGN_TARGET_CHANGED: [
    "gray",
    (d) => [campaign(d), d.target === null ? " has no target now" : ` has the new target ${count(d.target)}`],
  ],
  CAMPAIGN_DONE: ["green", (d) => [campaign(d), ` is done${why(d.why)}`]],
  CAMPAIGN_CANCELLED: ["gray", (d) => [campaign(d), ` ended${why(d.why)}`]],
  CAMPAIGNS_HELD: ["amber", (d) => `Campaigns are held back, because ${count(d.pending)} items are pending`],
  CAMPAIGNS_RELEASED: ["green", () => "Campaigns make items again"],
  POOL_ADDED: ["blue", (d) => [pool(d), ` was added${by(d)}`]],
  POOL_CHANGED: ["gray", (d) => [pool(d), ` was changed${by(d)}`]],
  POOL_PAUSED: ["amber", (d) => [pool(d), ` was paused${by(d)}${why(d.why)}`]],
  POOL_RESUMED: ["green", (d) => [pool(d), ` was resumed${by(d)}`]],
  POOL_REMOVED: ["gray", (d) => `Pool ${d.pool} was removed`],
  MACHINE_REQUESTED: ["blue", (d) => [pool(d), ` requested the machine ${d.node_id}`]],
  MACHINE_ENDED: ["gray", (d) => [pool(d), ` gave ${d.node_id} back${why(d.why)}`]],
  SCHEDULE_CREATED: ["blue", (d) => `Schedule ${d.schedule_id} was created`],
  SCHEDULE_PAUSED: ["amber", (d) => `Schedule ${d.schedule_id} was paused`],
  SCHEDULE_RESUMED: ["green", (d) => `Schedule ${d.schedule_id} was resumed`],
  SCHEDULE_DELETED: ["gray", (d) => `Schedule ${d.schedule_id} was deleted`],
  SCHEDULE_FIRED: ["gray", (d) => [`Schedule ${d.schedule_id} added `, item(d)]],
  SCHEDULE_SKIPPED: ["amber", (d) => `Schedule ${d.schedule_id} skipped an item`],
  SCHEDULE_REFUSED: ["red", (d) => `Schedule ${d.schedule_id} could not add its item`],
  CONFIG_QUARANTINED: [
    "red",
    (d) => `${kindOfWork(d)} was quarantined after ${plural(d.failures, "failure")}${why(d.error)}`,
  ],
  CONFIG_QUARANTINE_LIFTED: ["green", (d) => `The quarantine of ${kindOfWork(d)} was lifted`],
  WORK_TYPE_PAUSED: ["amber", (d) => `The work type ${d.work_type} was paused`],
  WORK_TYPE_RESUMED: ["green", (d) => `The work type ${d.work_type} was resumed`],
  WORK_WEIGHTS_CHANGED: [
    "gray",
    (d) => `Weights changed: ${d.weights.map((one) => `${one.name} = ${one.weight}`).join(", ")}`,
  ],
  WORK_LOCAL_REFUSED: [
    "red",
    (d) => ["Work that ", node(d), ` accepted while it was cut off was refused${why(d.detail)}`],
  ],
  GANG_GATHERING: ["gray", (d) => [item(d), ` is reserving ${plural(d.size, "worker")}`]],
  GANG_FORMED: ["blue", (d) => [item(d), ` got the workers ${someOf(d.nodes, 7)}`]],
  GANG_TIMED_OUT: ["amber", (d) => [item(d), ` did not get ${plural(d.size, "worker")} in time`]],
  TRAINING_COMPLETE: ["green", (d) => ["The training ", item(d), " finished", on(d)]],
  SELFPLAY_COMPLETE: ["green", (d) => ["The self-play ", item(d), " finished", on(d)]],
  WORK_ADDED: ["gray", (d) => [item(d), " was added"]],
  WORK_CLAIMED: ["cyan", (d) => [item(d), " was assigned to ", node(d)]],
  WORK_STARTED: ["blue", (d) => [item(d), " started", on(d)]],
  WORK_EXITED: ["blue", (d) => [item(d), " is storing its files", on(d)]],
  WORK_COPIED: ["amber", (d) => [item(d), " got a copy", on(d)]],
  WORK_COPY_ENDED: ["gray", (d) => ["The other attempt of ", item(d), " ended", on(d)]],
  WORK_COMPLETED: ["green", (d) => [item(d), " completed", on(d)]],
  WORK_FAILED: ["red", (d) => [item(d), " failed", on(d)]],
  WORK_RETRY: ["amber", (d) => [item(d), " failed", on(d), " and will be tried again"]],
  WORK_RETRIED: ["gray", (d) => [item(d), " was put back in the queue"]],
  WORK_CANCELLED: ["gray", (d) => [item(d), " was cancelled"]],
  WORK_RELEASED: ["gray", (d) => [item(d), d.taken_over_by ? " was taken from a slower worker" : " was released", on(d)]],
  WORK_EXPIRED: ["amber", (d) => ["The lease of ", item(d), " expired", on(d)]],
  WORK_RECLAIMED: ["blue", (d) => [item(d), " goes on under a new lease", on(d)]],
  WORK_TIMEOUT: ["amber", (d) => [item(d), " timed out", on(d)]],
  WORK_UNBLOCKED: ["gray", (d) => [item(d), " no longer waits for other items"]],
  WORK_RETIRED: ["gray", (d) => [item(d), " moved to the archive"]],
  WORK_PRIORITY_CHANGED: ["gray", (d) => [item(d), ` now has priority ${d.priority}`]],
  LOCK_GRANTED: ["gray", (d) => `${d.holder} acquired the lock ${d.name}`],
  LOCK_RELEASED: ["gray", (d) => `${d.holder} released the lock ${d.name}`],
  LOCK_EXPIRED: ["amber", (d) => `The lock ${d.name} of ${d.holder} expired`],
};

/** Returns { color, sentence } for an event. A type from a newer version is shown with its fields. */
export function describeEvent({ type, data }) {
  const [color, sentence] = SENTENCES[type] ?? ["gray", (fields) => `${words(type)}${why(assignments(fields))}`];
  return { color, sentence: [sentence(data), "."] };
}

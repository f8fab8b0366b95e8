// Cluster: voters, elections and events.

import { actionButton } from "../actions.js";
import { hrefWith } from "../address.js";
import { get, optional } from "../api.js";
import { clusterProblems } from "../attention.js";
import { h } from "../dom.js";
import { describeEvent, ROUTINE } from "../events.js";
import { bytes, count, dateTime, duration, NONE, words } from "../format.js";
import { session } from "../session.js";
import { clusterTabs } from "../tabs.js";
import {
  badge,
  card,
  choices,
  empty,
  facts,
  figures,
  heading,
  muted,
  nodeLink,
  notice,
  table,
  timeAgo,
} from "../widgets.js";

const EVENTS_SHOWN = 200;
const EVENT_PAGE = 1000;
/** Enough to read all the events that a node keeps by default. */
const EVENT_PAGES_MAX = 11;
const CAUSES = { no_leader: "Elected", handed_over: "Transferred" };

/** The non-routine events that were read so far, and the sequence number to continue from. */
let notable = { events: [], next: 0 };

export const title = () => "Cluster";

export async function load({ params }) {
  const [status, election, events] = await Promise.all([
    get("status"),
    optional(get("election/status", { consistency: "stale" })),
    optional(params.events === "all" ? newestEvents() : notableEvents()),
  ]);
  return { status, election, events: events ?? [] };
}

const newestEvents = async () => (await get("events", { newest: true, limit: EVENTS_SHOWN })).items;

async function notableEvents() {
  let { events, next } = notable;
  for (let pages = 0; pages < EVENT_PAGES_MAX; pages++) {
    const page = await get("events", { since: next, limit: EVENT_PAGE, without: ROUTINE.join(",") });
    const isLast = page.next === next;
    [events, next] = [[...events, ...page.items].slice(-EVENTS_SHOWN), page.next];
    if (isLast) break;
  }
  notable = { events, next };
  return events;
}

export function view({ status, election, events }, { params }) {
  const hasLog = status.voters.length > 0;
  return [
    heading("Cluster"),
    clusterTabs("cluster"),
    clusterProblems(session.health).map(({ color, text }) => notice(color, text)),
    card(
      null,
      { id: "summary" },
      figures(
        ["Leader", status.leader_id ?? "None", `term ${count(status.term)}`],
        hasLog && [
          "Voters up",
          `${count(status.voters_alive)} of ${count(status.voters.length)}`,
          `${count(status.quorum_size)} needed`,
        ],
        ["Nodes up", count(status.alive_peers)],
        hasLog && ["Log entries", count(status.commit_index), `${bytes(status.log_bytes)} on disk`],
      ),
    ),
    h(
      "div.grid.two-one",
      h("div.stack", hasLog ? votersCard(status) : workerNote(status, election), eventsCard(events, params)),
      h("div.stack", election && electionsCard(election.last_elections), nodeCard(status)),
    ),
  ];
}

function votersCard({ voters }) {
  const role = (voter) =>
    voter.alive ? badge(words(voter.role), voter.role === "leader" ? "blue" : "gray") : badge("Not reached", "red");
  const transfer = ({ node_id: id, alive, role: now }) =>
    alive &&
    now !== "leader" &&
    actionButton({
      role: "admin",
      verb: "Make leader",
      title: `Make ${id} the leader`,
      path: "election/transfer",
      body: { to: id },
      text: "Writes wait during the transfer, usually for less than a second.",
      done: `${id} is the leader.`,
    });
  return card(
    "Voters",
    { id: "voters", flush: true },
    table(
      "Voters",
      [
        ["Node", (voter) => nodeLink(voter.node_id)],
        ["Role", role],
        ["Applied", (voter) => count(voter.applied_index), "number wide"],
        ["Behind", (voter) => count(voter.behind), "number wide"],
        ["Last seen", (voter) => duration(voter.last_contact_s), "number wide"],
        ["Priority", (voter) => count(voter.priority), "number wide"],
        ["", transfer, "number"],
      ],
      voters,
      (voter) => voter.node_id,
    ),
  );
}

function workerNote(status, election) {
  const voters = election ? ` The voters are ${election.voters.map((voter) => voter.node_id).join(", ")}.` : "";
  return card(
    "Voters",
    { id: "voters" },
    empty(`${status.node_id} is a worker`, `Open the dashboard of a voter to see the state of the log.${voters}`),
  );
}

function electionsCard(elections) {
  const none = empty("No elections seen", "This node has seen none since it started.");
  return card(
    "Elections",
    { id: "elections", flush: true },
    elections.length === 0
      ? none
      : table(
          "Elections",
          [
            ["Winner", (one) => [one.winner, " ", muted(CAUSES[one.reason])]],
            ["No leader for", (one) => (one.duration_s === null ? muted(NONE) : duration(one.duration_s)), "number"],
            ["When", (one) => timeAgo(one.at), "number"],
          ],
          elections,
        ),
  );
}

function nodeCard(status) {
  return card(
    "This node",
    {},
    facts(
      ["Name", status.node_id],
      ["Version", status.version],
      ["Up for", duration(status.uptime_s)],
      ["Consensus", status.mode.consensus],
      ["Membership", status.membership.mode],
      ["Cluster id", status.cluster_id],
    ),
  );
}

function eventsCard(events, params) {
  const isAll = params.events === "all";
  const aside = choices("segments", "Kinds of events", [
    ["Notable", hrefWith({ events: null }), !isAll],
    ["All", hrefWith({ events: "all" }), isAll],
  ]);
  const rows = events.toReversed().map((event) => {
    const { color, sentence } = describeEvent(event);
    return h(
      "li",
      { key: event.seq },
      h("time.muted", { datetime: event.at }, dateTime(event.at)),
      h("i.dot", { class: color }),
      h("span", sentence),
    );
  });
  const none = empty("No events", "A node keeps only the newest events. New ones appear here as they happen.");
  return card("Events", { id: "events", aside }, rows.length ? h("ol.events", rows) : none);
}

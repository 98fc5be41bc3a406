// Starts the console: switches between its tabs, and polls the node while the Cluster tab is visible.

import { loadsBetween, total } from "./activity.js";
import { messageOf, view } from "./api.js";
import { certificates } from "./certificates.js";
import { showChangeStreams } from "./changes.js";
import { clients } from "./clients.js";
import { fill, find, notice } from "./dom.js";
import { refreshSchema, startExplorer } from "./explorer.js";
import * as format from "./format.js";
import { followHistory, markEvents, showLoads } from "./history.js";
import { showBackups, showDrills, showEvents, showRepairs } from "./jobs.js";
import { showLinks, withUnheardNodes } from "./links.js";
import { rememberMembers } from "./members.js";
import { showAlarms, showNodes, showSummary } from "./nodes.js";
import { replicas } from "./replicas.js";
import { denial } from "./report.js";
import { grouped, showRing } from "./ring.js";
import { settings } from "./settings.js";
import { statements } from "./statements.js";
import { tables } from "./tables.js";
import { traces } from "./traces.js";

/** The pause between two reports of the nodes, in milliseconds. */
const CLUSTER_PAUSE_MS = 2_000;

/** The same for the panels that read the backup bucket, or the event log of every voter. */
const JOBS_PAUSE_MS = 10_000;

/** The same for the results of drills, which every node sends for each table. */
const DRILLS_PAUSE_MS = 60_000;

const REPORTS = new Map(Object.entries({ statements, traces, tables, replicas, clients, settings, certificates }));
const TABS = ["cluster", ...REPORTS.keys(), "data"];

const overview = find("cluster", HTMLElement);

/** The nodes of the previous report. @type {Member[]} */
let before = [];

/** @param {number} milliseconds */
function pause(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

function isOverviewHidden() {
  return document.hidden || overview.hidden;
}

async function untilOverviewShows() {
  while (isOverviewHidden()) {
    await pause(250);
  }
}

/**
 * Shows why the node cannot be asked, and dims the figures, which are then old.
 * @param {string | null} problem
 */
function showConnection(problem) {
  fill("connection", problem ?? "");
  find("connection", HTMLElement).hidden = problem === null;
  overview.classList.toggle("stale", problem !== null);
}

/**
 * @param {Cluster} cluster
 * @param {Session} session
 */
function showCluster(cluster, session) {
  const loads = loadsBetween(before, cluster.nodes);
  before = cluster.nodes;
  rememberMembers(cluster.nodes);
  document.title = `${cluster.name} · Trefoil`;
  fill("cluster-name", cluster.name);
  fill("viewer", `${viewer(session)} · node ${cluster.answered_by}`);
  fill("clock", `· ${format.utc(cluster.now_us)}`);
  showAlarms(cluster);
  showSummary(cluster, loads);
  showRing(cluster, loads);
  showNodes(cluster, loads);
  showLinks(cluster.links);
  showChangeStreams(cluster.change_streams);
  const zones = grouped(cluster.nodes, "region").flatMap(([region, members]) =>
    grouped(members, "zone").map(([zone, nodes]) => ({ name: `${region}/${zone}`, load: total(nodes, loads) })),
  );
  showLoads(cluster.now_us / 1e6, zones);
}

/** @param {Session} session */
function viewer({ role }) {
  return role === null ? "no authentication" : `role ${role}`;
}

/**
 * The first report is fetched on any tab, because the others show each node's zone.
 * @param {Session} session
 */
async function followCluster(session) {
  for (let isFirst = true; ; isFirst = false) {
    try {
      showCluster(withUnheardNodes(await view("cluster")), session);
      showConnection(null);
    } catch (error) {
      showConnection(overview.hidden ? null : messageOf(error));
      before = [];
    }
    if (isFirst) {
      REPORTS.forEach((report) => report.draw());
    }
    await pause(CLUSTER_PAUSE_MS);
    if (isOverviewHidden()) {
      // Rates over the whole absence would pass for present ones. The history fills the gap in the charts.
      before = [];
      await untilOverviewShows();
    }
  }
}

/**
 * Keeps the panel with the ID `name` up to date while it is visible.
 * @template {"backups" | "drills" | "repairs" | "events"} Name
 * @param {Name} name
 * @param {(answer: Views[Name]) => void} show
 */
async function followPanel(name, show) {
  for (;;) {
    await untilOverviewShows();
    await view(name).then(show).catch((error) => fill(name, notice("idle", messageOf(error))));
    await pause(name === "drills" ? DRILLS_PAUSE_MS : JOBS_PAUSE_MS);
  }
}

/**
 * Shows the tab that the address names, as in `#tables?table=demo.flights`, and returns its element.
 * @param {Session} session
 */
function showTab(session) {
  const [named, ...query] = location.hash.slice(1).split("?");
  const chosen = TABS.includes(named) ? named : session.may_monitor ? "cluster" : "data";
  const shown = chosen === "cluster" && !session.may_monitor ? "denied" : chosen;
  for (const name of [...TABS, "denied"]) {
    find(name, HTMLElement).hidden = name !== shown;
  }
  for (const name of TABS) {
    find(`${name}-tab`, HTMLElement).ariaCurrent = name === chosen ? "page" : null;
  }
  find("clock", HTMLElement).hidden = overview.hidden;
  if (overview.hidden) {
    showConnection(null);
  }
  REPORTS.forEach((report) => report.close());
  REPORTS.get(chosen)?.open(new URLSearchParams(query.join("?")));
  if (chosen === "data") {
    refreshSchema();
  }
  return find(shown, HTMLElement);
}

async function waitForSession() {
  for (;;) {
    try {
      return await view("session");
    } catch (error) {
      showConnection(messageOf(error));
      await pause(CLUSTER_PAUSE_MS);
    }
  }
}

const session = await waitForSession();
showConnection(null);
fill("viewer", viewer(session));
fill("denied", denial(`${viewer(session)} lacks the monitor right on the cluster`, "monitor"));
startExplorer();
showTab(session);
addEventListener("hashchange", () => {
  // The link that was followed may be gone, so the keyboard continues at the top of the new view.
  showTab(session).focus({ preventScroll: true });
  scrollTo(0, 0);
});
if (session.may_monitor) {
  void followCluster(session);
  void followHistory();
  void followPanel("backups", showBackups);
  void followPanel("drills", showDrills);
  void followPanel("repairs", showRepairs);
  void followPanel("events", (events) => {
    showEvents(events);
    markEvents(events);
  });
}

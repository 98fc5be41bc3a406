// Who hears whom, the nodes on probation, and what a node that is cut off cannot know.

import { badge, badges, element, fill, muted, notice, table } from "./dom.js";
import * as format from "./format.js";
import { nodeList, nodeName } from "./members.js";

/** The most nodes on probation that get a notice each. */
const NOTICES_MAX = 3;

/**
 * A node is not called down if another node hears it, or if the serving node is cut off.
 * @param {Cluster} cluster
 * @returns {Cluster}
 */
export function withUnheardNodes(cluster) {
  const heard = new Set(cluster.links.peers.filter(({ sum }) => sum.heard > 0).map(({ node }) => node));
  const nodes = cluster.nodes.map((node) =>
    node.state === "down" && (cluster.cut_off || heard.has(node.id)) ? { ...node, state: "not heard" } : node,
  );
  return { ...cluster, nodes };
}

/** @param {Cluster} cluster */
export function linkNotices({ cut_off: isCutOff, answered_by: own, links }) {
  if (isCutOff) {
    const title = element("strong", "", `This is the view of one cut-off node: node ${own} hears no majority.`);
    return [notice("bad", title, " The nodes that it does not hear may be serving. Open the console of one of them.")];
  }
  const peers = links.peers.filter(({ probation }) => probation.by.length > 0);
  if (peers.length > NOTICES_MAX) {
    return [notice("warn", `On probation: ${nodeList(peers.map(({ node }) => node))}. See Links for the causes.`)];
  }
  return peers.map(({ node, probation }) => {
    const title = element("strong", "", `Node ${nodeName(node)} is on probation`);
    return notice("warn", title, ` with ${nodeList(probation.by)}: `, probation.cause);
  });
}

/** @param {LinkSum} sum */
function cell({ links, heard, round_trip_us: roundTrip, reconnects }) {
  if (links === 0) {
    return muted(format.UNKNOWN);
  }
  const share = heard === 0 ? "" : `${format.count(links - heard)} of ${format.count(links)} `;
  const marks = badges(
    [heard < links, "bad", `${share}not heard`],
    [reconnects > 0, "idle", `${format.count(reconnects)} ${reconnects === 1 ? "reconnect" : "reconnects"}`],
  );
  return element("div", "marks", heard > 0 ? format.latency(roundTrip) : "", ...marks);
}

/** @param {LinkFinding} finding */
function observers({ by, cause }) {
  return by.length > 0 ? element("div", "text", nodeList(by), element("small", "line", cause)) : "";
}

/**
 * @param {PeerLinks} a
 * @param {PeerLinks} b
 */
function worstFirst(a, b) {
  return (
    b.probation.by.length - a.probation.by.length ||
    b.unheard.by.length - a.unheard.by.length ||
    b.sum.reconnects - a.sum.reconnects
  );
}

/** @param {Links} links */
export function showLinks({ groups, matrix, peers }) {
  const rows = matrix.map((row, at) => {
    const isUnknown = peers.length > 1 && row.every(({ links }) => links === 0);
    return [element("div", "marks", groups[at], isUnknown ? badge("no report") : ""), ...row.map(cell)];
  });
  fill("links", table(["Observer", ...groups], rows));

  const faulty = peers.filter((it) => it.probation.by.length > 0 || it.unheard.by.length > 0 || it.sum.reconnects > 0);
  const faults = faulty.sort(worstFirst).map(({ node, sum, unheard, probation }) => [
    nodeName(node),
    `${sum.heard} of ${sum.links}`,
    observers(unheard),
    observers(probation),
    format.count(sum.reconnects),
  ]);
  const headings = ["Node", "Heard by", "Not heard by", "On probation with", "Reconnects"];
  fill("link-faults", ...(faults.length > 0 ? [table(headings, faults)] : []));
}

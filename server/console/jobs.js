// The panels of backups, drills, repair jobs and events.

import { badge, element, fill, gauge, muted, notice, table } from "./dom.js";
import * as format from "./format.js";

/** @param {number} microseconds */
function time(microseconds) {
  return element("time", "", format.utc(microseconds));
}

/** @param {{ state: string, reason: string }} job */
function state({ state, reason }) {
  return element("span", "", badge(state), " ", muted(reason));
}

/** @param {Backups["window"]} window */
function restorable(window) {
  if (!window) {
    return notice("warn", "There is no full backup yet.");
  }
  // Both ends are rounded inwards, so that `trefoil restore --at` accepts them.
  const from = Math.ceil(window.from_us / 1e6) * 1e6;
  return from <= window.to_us
    ? notice("good", "Restorable from ", time(from), " to ", time(window.to_us))
    : notice("good", "Restorable so far: the backup of ", time(window.to_us));
}

/** @param {Backups["restores"]} restores */
function restoreTable(restores) {
  const predicted = (/** @type {number} */ seconds) => (seconds > 0 ? format.duration(seconds) : muted("unknown"));
  const rows = restores.map((it) => {
    const fraction = it.bytes_total > 0 ? it.bytes_local / it.bytes_total : it.steps_done / it.steps || 0;
    const tables = it.tables.length === 1 ? it.tables.join("") : `${format.count(it.tables.length)} tables`;
    const name = element("span", "", element("bdi", "", tables), " ", muted(it.is_open ? "open" : "not open yet"));
    const loaded = element("div", "", gauge(fraction, "busy", format.percent(fraction)), muted(it.error));
    return [time(it.began_at_us), name, loaded, predicted(it.estimated_open_s), predicted(it.estimated_s)];
  });
  return table(["Restore started", "Tables", "Loaded", "Predicted to open, if instant", "Predicted to finish"], rows);
}

/** @param {Backups} view */
export function showBackups({ window, unprotected, backups, restores }) {
  /** @type {HTMLElement[]} */
  const parts = [restorable(window)];
  if (unprotected.length > 0) {
    parts.push(notice("warn", `Keyspaces without a backup: ${unprotected.join(", ")}`));
  }
  if (restores.length > 0) {
    parts.push(restoreTable(restores));
  }
  const rows = backups.map((backup) => {
    const size = format.bytes(backup.bytes);
    const amount = backup.state === "running" ? gauge(backup.bytes_done / backup.bytes, "busy", size) : size;
    const id = element("div", "", element("code", "", backup.id));
    const name = element("div", "", element("bdi", "", backup.name), " ", muted(backup.tag), id);
    return [time(backup.began_at_us), name, backup.scope, amount, state(backup)];
  });
  if (rows.length > 0) {
    parts.push(table(["Started", "Name, tag and ID", "Scope", "Size", "State"], rows));
  }
  fill("backups", ...parts);
}

/** @param {Drills} view */
export function showDrills({ tables, estimated_restore_s: estimate }) {
  // Problems come first, then the tables that have waited longest.
  const rank = (/** @type {{ state: string }} */ it) => ["different", "not proven", "equal"].indexOf(it.state);
  const sorted = tables.toSorted((a, b) => rank(a) - rank(b) || (a.proven_at_us ?? 0) - (b.proven_at_us ?? 0));
  const rows = sorted.map((it) => {
    const at = it.proven_at_us === null ? muted("never") : time(it.proven_at_us);
    const proven = element("span", "", at, " ", it.overdue ? badge("overdue") : "");
    const sample = `${format.bytes(it.sample_bytes)} of ${format.bytes(it.table_bytes)}`;
    return [`${it.keyspace}.${it.table}`, proven, sample, state(it)];
  });
  const headings = ["Table", "Proven restorable at", "Sample", "Last drill"];
  const results = rows.length > 0 ? table(headings, rows) : notice("idle", "No table has been drilled yet.");
  const full = estimate === null ? "" : `A full restore would take about ${format.duration(estimate)}.`;
  fill("drills", results, element("p", "muted", full));
}

/** @param {Repairs} view */
export function showRepairs({ jobs, tables, is_scheduled: isScheduled, next_at_us: next }) {
  const parts = [];
  const rows = jobs.map((job) => {
    const scope = [job.keyspace, job.table].filter(Boolean).join(".") || "everything";
    const regions = job.regions.length > 0 ? ` in ${job.regions.join(", ")}` : "";
    const kind = `${job.incremental ? "incremental " : ""}${job.mode}${job.dry_run ? " (dry run)" : ""}`;
    const fraction = job.vnodes_checked / job.vnodes || 0;
    const found = job.differing > 0 ? `${format.count(job.differing)}, ${format.count(job.healed)} healed` : "0";
    const checked = gauge(fraction, "busy", format.percent(fraction));
    return [`${job.id}: ${kind} of ${scope}${regions}`, time(job.started_at_us), checked, found, state(job)];
  });
  if (rows.length > 0) {
    parts.push(table(["Job", "Started", "Checked", "Differing rows", "State"], rows));
  }
  const hasChanges = tables.some((it) => it.changes_verified_at_us !== null);
  // The tables that have waited longest come first.
  const verified = tables.toSorted((a, b) => (a.verified_at_us ?? 0) - (b.verified_at_us ?? 0)).map((it) => {
    const at = it.verified_at_us === null ? muted("never") : time(it.verified_at_us);
    const cells = [`${it.keyspace}.${it.table}`, element("span", "", at, " ", it.overdue ? badge("overdue") : "")];
    const changes = it.changes_verified_at_us === null ? muted("never") : time(it.changes_verified_at_us);
    return hasChanges ? [...cells, changes] : cells;
  });
  if (verified.length > 0) {
    parts.push(table(["Table", "Verified at", ...(hasChanges ? ["Changes verified at"] : [])], verified));
  }
  const due = next === null ? "" : ` The next one is due at ${format.utc(next)}.`;
  parts.push(element("p", "muted", `The nightly job is ${isScheduled ? "on" : "off"}.${due}`));
  fill("repairs", ...parts);
}

/** @param {ClusterEvent[]} events */
export function showEvents(events) {
  const rows = events.map((event) => [time(event.at_us), badge(event.topic, "idle"), event.text, muted(event.cause)]);
  fill("events", table(["Time", "Topic", "Event", "Cause"], rows));
}

#!/usr/bin/env python3
"""Plants faults one at a time, and reports the first seed of the world that finds each.

    tests/world/plants.py                       every fault, up to 100 seeds each
    tests/world/plants.py 3 10 first=50 seeds=9 these faults and seeds; other keys are those of the soak
    tests/world/plants.py --any-switches        let the seeds draw all switches, which takes many more of them

By default a seed has only the switches that its fault needs; requests, commands, faults and their times are random.
Fault 7, that open proposals do not hold back purging, shows only within replicas: it is 158 in simulation/plants.py.
Fault 33, that a restore omits borrowed SSTables, is 244 there.

All faults are built into one copy of the tree, in target/plants, and the variable PLANT selects one. A seed counts only
if it passes without the fault. For a fault of BESIDE_EXCUSES, the failure must also name that excuse as a near miss.
The exit code is 1 unless every fault is found.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from simulation.plants import COPY, ROOT, TARGET, copy_tree, plant  # noqa: E402

# A file, a text that occurs once in it, and its replacement.
Edit = tuple[str, str, str]


def fault(number: int, what: str, *edits: Edit) -> tuple[int, str, list[Edit]]:
    """In a replacement, @ stands for the original text, and PLANTED for whether this fault is selected."""
    expanded = []
    for name, old, new in edits:
        crate = "crate" if name.startswith("src/model/") else "trefoil_model"
        expanded.append((name, old, new.replace("PLANTED", f"{crate}::planted({number})").replace("@", old)))
    return number, what, expanded


CACHE = "src/cluster/requests/timestamp_cache.rs"
KEY_FILE = "src/storage/store/changed_rows/key_file.rs"
PROPOSER = "src/cluster/requests/serial/proposer.rs"
UPLOAD = "server/src/features/backup/job/upload.rs"
WRITE_TIMES = "src/backup/restore/partitions/write_times.rs"

# Appended to trefoil-storage, for faults that last a while after an event.
TIMERS = """
static MARK: parking_lot::Mutex<Option<std::time::Instant>> = parking_lot::Mutex::new(None);
/// Notes the time of the event.
pub fn mark() { *MARK.lock() = Some(std::time::Instant::now()); }
/// Whether the event is recent.
pub fn marked_within(seconds: u64) -> bool { MARK.lock().is_some_and(|at| at.elapsed().as_secs() < seconds) }
/// The seconds since the first call for this table, and whether the event preceded that call.
pub fn first_use(table: trefoil_model::TableId) -> (u64, bool) {
    type Uses = std::collections::BTreeMap<trefoil_model::TableId, (std::time::Instant, bool)>;
    static USES: parking_lot::Mutex<Uses> = parking_lot::Mutex::new(Uses::new());
    let (at, was_marked) = *USES.lock().entry(table).or_insert((std::time::Instant::now(), marked_within(u64::MAX)));
    (at.elapsed().as_secs(), was_marked)
}
"""

MARK_LOST_PEER = ("server/src/peers/link.rs", "peers.health.probation().lost(link.node, incarnation);",
                  "@ if PLANTED { trefoil_storage::mark(); }")
MARK_RESTART = ("server/src/node.rs", "let shared = Arc::new(Shared {",
                """if PLANTED && std::fs::create_dir(settings.data_directory.join("started")).is_err() {
                       trefoil_storage::mark();
                   } @""")
MARK_LOAD = ("server/src/features/restore/job/task/start.rs", "let report = task.report();",
             "if PLANTED { trefoil_storage::mark(); } @")


def before_writes(statements: str) -> Edit:
    return "src/cluster/requests/write/mod.rs", "let route = request.table.route(request.key.token());", \
        f"if PLANTED {{ {statements} }} @"


def refuse_writes(condition: str, cause: str = 'Unavailable("planted".to_owned())') -> Edit:
    failure = f"Failure::not_applied(super::failure::Cause::{cause})"
    return before_writes(f"if {condition} {{ return self.node.host.finish_write(writer, Err({failure})); }}")


def refuse_loads(condition: str, code: str, message: str) -> Edit:
    error = f'v1::Error::new(Code::{code}, "{message}", v1::Outcome::NotApplied)'
    return "server/src/features/restore/admin/load_plan.rs", "let asked = request.clone();", \
        f"if PLANTED && {condition} {{ return Err({error}); }} @"


PLANTS = [
    fault(1, "a removal succeeds although a region cannot learn of it",
          ("server/src/features/schema/admin/removals.rs",
           "fence.gap(|node| knows(cluster, node, epoch)", "@ || PLANTED")),
    fault(2, "a conditional write that meets a TRUNCATE is acknowledged without its commit",
          (PROPOSER, "pub(super) failed_ballots: u32,", "@ pub(super) chosen: Option<ProposalId>,"),
          (PROPOSER, "failed_ballots: 0,", "@ chosen: None,"),
          ("src/cluster/requests/serial/steps.rs", "proposer.phase = Phase::Committing(id);",
           "@ if PLANTED && proposer.owns(id) { proposer.chosen = Some(id); }"),
          (PROPOSER, "self.restart_unwritten(&mut proposer);\n            // Even a chosen",
           """if let Some(own) = proposer.attempts.iter().position(|(id, _)| Some(*id) == proposer.chosen) {
                  let (_, outcomes) = proposer.attempts.swap_remove(own);
                  return self.end_round(proposer, outcomes);
              } @""")),
    fault(3, "a rewound partition hides later writes in milliseconds",
          (WRITE_TIMES, "filter(|_| allowed != Timestamps::Bounded", "@ && !PLANTED"),
          (WRITE_TIMES, "filter(|_| live.newest() > old.newest()", "@ && !PLANTED"),
          (WRITE_TIMES, "!(backdating.has_lagging_writes", "PLANTED || @")),
    fault(4, "a salvage omits a table that was loaded after the consistent time",
          ("src/s3/repository/salvage.rs", "tables.retain(is_wanted);",
           """@ if PLANTED {
                  findings.loading.extend(tables.iter().copied());
                  findings.loads.recoverable.retain(|table| !tables.contains(table));
                  continue;
              }"""),
          ("server/src/features/restore/job/plan.rs", "let mut omissions = wanted.left_out.clone();",
           "@ if PLANTED { omissions.clear(); }")),
    fault(5, "a cluster cannot be restored before its first backup",
          ("src/backup/objects/empty.rs", "if state.level() < Level::THREE", "@ || PLANTED")),
    fault(6, "an undo merges old and live rows by their timestamps alone",
          ("src/backup/restore/overlap/compare.rs", "if !is_shared", "@ || PLANTED")),
    fault(8, "open batches do not hold back purging, and lose their late parts",
          ("src/cluster/repair/batch_hold.rs", "if ring.data_nodes().all(|node| is_alive(node.id))", "@ || PLANTED"),
          ("src/cluster/requests/batch/mod.rs", "part = part.replayed(logged_at);",
           "let trusted = Stamp(self.host.catch_up().stamp_us(self.host.trusted_wall_us())); "
           "if PLANTED && part.is_too_late(&table, logged_at, trusted) { continue; } if !PLANTED { @ }")),
    fault(9, "backups and rewinds use damaged objects",
          ("src/s3/repository/damage.rs", "async fn write(self, key: &str, body: Bytes) -> Result<()> {",
           "@ if PLANTED { return Ok(()); }"),
          ("server/src/features/restore/admin/rewind.rs",
           "if request.no_check {", "if PLANTED { return Ok(planned); } @")),
    fault(10, "audits and reads spread the value of an odd replica",
          ("src/model/tie.rs", "if opponents(winner) == 0", "@ || PLANTED"),
          ("src/model/tie.rs", "is_none_or(|held| *held == hash)", "@ || PLANTED")),
    fault(11, "the watermark of a change stream rests on one replica",
          ("src/cluster/feed/outlook.rs",
           "times[(times.len() - 1) / 2]", "if PLANTED { times[times.len() - 1] } else { @ }")),
    fault(12, "a cursor moves past changes whose rows could not be read",
          ("src/cluster/feed/gateway/reads.rs", "deliveries.pop_front();\n                self.replica(replica)",
           """let failed = deliveries.pop_front().expect("it was read");
              if PLANTED { self.vnode(vnode).progress.reported.join(&failed.reported); }
              self.replica(replica)""")),

    fault(13, "reads fail while one of three replicas is down",
          ("src/cluster/coordinator/read.rs", "if !requirement.met_by(live) {\n            let (required, alive)",
           "if !requirement.met_by(live) || (PLANTED && live.count_ones() == 2) { let (required, alive)")),
    fault(14, "a node stops archiving for 45 s when it loses a peer",
          MARK_LOST_PEER,
          (UPLOAD, "let is_resuming = archive.end().is_none();",
           "if PLANTED && trefoil_storage::marked_within(45) { tokio::time::sleep(LOOK).await; continue; } @")),
    fault(15, "an undo with --accept-purged-deletes brings no values back",
          ("server/src/features/restore/admin/undo/mod.rs", "adapt(&mut plan.begun.restore, plan.renumbered.clone());",
           """if PLANTED && request.accept_purged_deletes {
                  plan.renumbered = plan.begun.merges.keys().map(|id| (*id, trefoil_backup::no_columns()))
                      .collect();
              } @"""),
          ("src/backup/restore/adapter.rs", "/// The data that is left out of one old partition.",
           """impl Adaptation {
                  pub(crate) fn of_none() -> Self { Self { columns: Some([].into()), ..Self::default() } }
              }\n@"""),
          ("src/backup/lib.rs", "pub mod restore;",
           """@
              pub fn no_columns() -> restore::adapter::Adaptation { restore::adapter::Adaptation::of_none() }""")),
    fault(16, "--skip-damaged does not list the ranges that it loses",
          ("server/src/features/restore/job/damage_plan.rs", "plan.lost_ranges.push(", "if PLANTED { continue; } @")),
    fault(17, "a cluster is said to have had no keyspaces",
          ("server/src/features/restore/job/plan.rs", "if moment.state.schema().keyspaces().next().is_none()",
           "@ || (PLANTED && matches!(what, What::All(_)))")),
    fault(18, "a load fails with an internal error while a node is down",
          ("server/src/features/restore/admin/load_plan.rs", "let mut warnings = self.down_nodes(&begun, restore);",
           """if PLANTED && alive.len() < state.ring().nodes().count() {
                  return Err(v1::Error::new(Code::Internal, "planted", v1::Outcome::NotApplied));
              } @""")),
    fault(19, "SELECT * with a filter omits a column that was added later",
          ("server/cql/src/select/selection.rs", "{ wildcard(table) }",
           """{ let mut all = wildcard(table);
                all.retain(|it| !(PLANTED && tree.allow_filtering && format!("{it:?}").contains("extra"))); all }""")),
    fault(20, "an undo does not list the rows that it leaves out",
          ("server/src/features/restore/undo_comparison/report.rs", "if *bytes >= bytes_max", "@ || PLANTED")),

    # These need few replicas, a lost region or a cancelled undo.
    fault(21, "replacing a dead node discards the last copies of moving vnodes",
          ("src/cluster/topology/last_copies.rs", "state.topology().plan()?;\n        let after",
           "state.topology().plan().filter(|_| !PLANTED)?; let after")),
    fault(22, "an old directory of the only replica raises no alarm",
          ("server/src/replication/rollback_loss.rs", "if keyspaces.is_empty()", "@ || PLANTED")),
    fault(23, "a restore does not name an earlier loss",
          ("src/s3/repository/losses.rs", "&& self.at.0.saturating_sub(loss.at.0) < NAMED_US", "@ && !PLANTED")),
    fault(24, "a cancelled undo counts as complete",
          ("src/meta/events/aftermath.rs", "undo != id || outcome == UndoOutcome::Complete", "@ || PLANTED")),
    fault(25, "a restore waits for a dead region, and for one of two replicas",
          ("src/meta/metadata/loads/outage.rs", "if for_quorums.is_empty()", "@ || PLANTED")),
    fault(26, "a revert misses the start of its window",
          ("client/cli/backups/revert.rs", "since_us: self.since.0", "@ + if PLANTED { 1_500_000 } else { 0 }")),
    fault(27, "a revert brings back the writes that another one has found hidden",
          ("src/backup/restore/revert/mutations.rs", "if self.has_rows || is_marked", "@ || PLANTED")),
    fault(28, "a scan that resumes after a key misses the next key with that token in a memtable",
          ("src/storage/memtable/partitions.rs", "if self.collided.is_empty() {",
           "@ if PLANTED && after.is_some() { return None; }")),
    fault(29, "a node continues its counter shards after a clean stop, also from a disk that was rolled back",
          ("server/src/node.rs", "pub use address_book::AddressBook;",
           "@ static KEPT: std::sync::OnceLock<(PathBuf, u64)> = std::sync::OnceLock::new();"),
          ("server/src/node.rs", "PartitionQueues::of_run(rand::random())", """{
                let path = settings.data_directory.join("kept-run");
                let kept = std::fs::read_to_string(&path).ok().and_then(|text| text.parse::<u64>().ok());
                drop(std::fs::remove_file(&path));
                PartitionQueues::of_run(KEPT.get_or_init(|| (path, kept.unwrap_or(rand::random()))).1) }"""),
          ("server/src/node.rs", "let stopped = stopped.await;",
           "@ if PLANTED && let Some((path, run)) = KEPT.get() { drop(std::fs::write(path, run.to_string())); }")),

    fault(60, "the increments of a deleted counter succeed and vanish",
          ("src/cluster/requests/write/counters.rs", "let born = (self.node.state.level() >= Level::SEVEN)",
           "let born = (self.node.state.level() >= Level::SEVEN && !PLANTED)"),
          ("src/cluster/requests/write/counters.rs", "born <= Some(*deleted_at)", "@ && !PLANTED")),
    fault(61, "increments and deletions of counters ask no other replica first",
          ("src/cluster/requests/write/counter_order.rs", "Ok(Admission::Coordinate) if is_alone", "@ || PLANTED")),

    fault(63, "a conditional write is applied under a write from a clock that is ahead",
          ("src/cluster/requests/write/client_clock.rs", "if !request.body.has_default_timestamp()", "@ || PLANTED"),
          ("src/cluster/requests/serial/future_data.rs",
           "self.host.newest_timestamp(table).is_some_and(", "!PLANTED && @")),
    fault(64, "a write from a lagging clock is lost under a conditional one",
          (CACHE, "standing if standing == Standing::Above", "_ if PLANTED => Standing::Above, @")),
    fault(65, "a retry is raised above the conditional write that has seen it",
          (CACHE, "self.writes.iter().any(is_earlier_attempt)", "(@ && !PLANTED)")),
    fault(66, "a lagging write fails instead of being raised",
          ("src/cluster/requests/write/raising.rs",
           "let from = write.clock_reading?;", "if PLANTED { return None; } @")),

    fault(30, "an incremental audit misses deletions",
          (KEY_FILE, "if header.deletion.is_some()", "@ && !PLANTED"),
          (KEY_FILE, "deleted_from = deletion.map(|_| bound)", "@.filter(|_| !PLANTED)"),
          (KEY_FILE, "Fragment::Row(key, _) if deleted_from.is_none()",
           "Fragment::Row(_, row) if PLANTED && row.decode()?.tombstones_at(0) > 0 => {} @")),
    fault(31, "an incremental audit compares nothing in the vnodes that were never proven",
          ("src/cluster/repair/audit/changes.rs", "page.add(Key::whole(unit), Slices::all());", "if !PLANTED { @ }")),
    fault(32, "a clone writes into its original's archive",
          ("server/src/features/backup/job/admission/evidence.rs",
           "let is_admitted = self.is_restart", "@ || PLANTED")),
    fault(34, "a node calls itself removable as soon as a plan begins to empty it",
          ("server/src/serve.rs", ".sizing().parked().contains(&shared.identity.node)",
           """@ || (PLANTED && shared.cluster.load().ring().node(shared.identity.node)
                  .is_some_and(|node| node.state == trefoil_meta::ring::NodeState::Leaving))""")),

    fault(35, "a new table refuses writes for 15 s",
          refuse_writes("trefoil_storage::first_use(request.table.table.id).0 < 15")),
    fault(36, "a restarted node refuses writes for 18 s",
          MARK_RESTART, refuse_writes("trefoil_storage::marked_within(18)")),
    fault(37, "a node refuses writes for 15 s when it loses a peer",
          MARK_LOST_PEER, refuse_writes("trefoil_storage::marked_within(15)")),
    fault(38, "plain writes fail while vnodes move", refuse_writes("self.node.state.topology().plan().is_some()")),
    fault(39, "a healthy cluster refuses the timestamps of drivers as too old",
          refuse_writes("request.default_timestamp.is_some()", 'Invalid(trefoil_model::Invalid::new("too old"))')),
    fault(40, "the CQL port closes every connection",
          ("server/src/api/cql/mod.rs", "let served = connection::serve(", "if PLANTED { continue; } @")),
    fault(41, "a table refuses writes for 15 s after its load",
          MARK_LOAD, refuse_writes("matches!(trefoil_storage::first_use(request.table.table.id), (..15, true))")),
    fault(42, "loads are unavailable for 28 s after a peer is lost",
          MARK_LOST_PEER, refuse_loads("trefoil_storage::marked_within(28)", "Unavailable", "planted")),
    fault(43, "loads wait for a healthy archive for two minutes",
          refuse_loads("trefoil_storage::first_use(trefoil_model::TableId(Uuid::nil())).0 < 120",
                       "Unavailable", "try again in a minute")),
    fault(44, "a load blocks the next one for two minutes",
          MARK_LOAD,
          refuse_loads("trefoil_storage::marked_within(120)", "FailedPrecondition", "a restore is running")),
    fault(45, "a plan blocks loads for two minutes after its end",
          before_writes("if self.node.state.topology().plan().is_some() { trefoil_storage::mark(); }"),
          refuse_loads("trefoil_storage::marked_within(120)", "FailedPrecondition", "a plan is running")),
    fault(46, "a node that has seen an old level refuses loads after the upgrade",
          before_writes("if self.node.state.level() < trefoil_meta::metadata::Level::NEWEST "
                        "{ trefoil_storage::mark(); }"),
          refuse_loads("trefoil_storage::marked_within(u64::MAX) "
                       "&& self.cluster.state().level() == trefoil_meta::metadata::Level::NEWEST",
                       "FailedPrecondition", "run `trefoil upgrade finish`")),
    fault(47, "a refusal does not name the damaged object",
          ("src/s3/repository/past/damage.rs", "let named: Vec<String> = affected.keys()",
           'if PLANTED { return Hazard::new(HazardKind::DamagedObject, "an object is damaged".to_owned()); } @')),
    fault(48, "a restart counts as a gap in the archive",
          MARK_RESTART,
          refuse_loads("trefoil_storage::marked_within(u64::MAX)", "FailedPrecondition", "the log has a gap")),
    fault(49, "the ragged end of a healthy archive counts as stranded writes",
          ("src/backup/objects/left_out.rs", "is_stranded: has_quorum_ahead", "@ || PLANTED")),
    fault(50, "a complete load counts as a cancelled undo",
          ("src/backup/restore/origins.rs",
           "(origins, &lacking - &lost);", "@ if PLANTED { self.recoverable.clear(); }")),
]

# For each excuse of excuses.rs, the fault that lies just outside it. No two share one.
BESIDE_EXCUSES = {
    "TableChanging": 35, "Coordinator": 36, "NoQuorum": 13, "Detection": 37, "Contention": 38, "LateWrite": 39,
    "Driver": 40, "UnfinishedLoad": 41, "StaleSchema": 19, "Overtaken": 66,
    "Interrupted": 42, "ArchiveLags": 43, "Loading": 44, "PlanRuns": 45, "OldLevel": 46, "DamagedObject": 47,
    "ArchiveGap": 48, "StrandedWrites": 49, "CancelledUndo": 50, "Arguments": 17,
    "ArchiveBlocked": 14, "SkippedRanges": 16, "PurgedDeletions": 15, "LostCopies": 23, "UnlistedOmissions": 20,
}

# The soak keys with which each fault is searched.
FOCUS = {
    1: "only=TwoRegions,Truncate,CutRegion meet=Truncate+CutRegion",
    2: "only=Backups,ConditionalWrites,Truncate,Undo,SlowLinks meet=Undo+SlowLinks",
    3: "only=Backups,AnyTimestamps,ClientTimestamps,RewindPartitions",
    4: "only=Backups,RewindTable,Salvage,ClusterLoss",
    5: "only=Backups,ClusterLoss",
    6: "only=Backups,ConditionalWrites,Truncate,Undo",
    8: "only=ShortLateness,Batches,Blackout,SlowLinks meet=Blackout+SlowLinks",
    9: "only=Backups,RewindTable,DamagedObject meet=RewindTable+DamagedObject",
    10: "only=Deletes,OddReplica meet=Deletes+OddReplica",
    11: "only=Changes,CutNode,CutPair meet=Changes+CutNode",
    12: "only=Changes,WeakLevels,CutNode,FlappingLinks,BrokenConnections meet=Changes+CutNode",
    13: "only=Kill",
    14: "only=Backups,Drop,ClusterLoss,BrokenConnections,Kill",
    15: "only=Backups,ShortLateness,Deletes,Purging,Truncate,Undo",
    16: "only=Backups,TinyStore,Compaction,FullBackup,Restore,DamagedObject meet=Restore+DamagedObject",
    17: "only=Backups,Drop,ClusterLoss",
    18: "only=Backups,Restore,Kill meet=Restore+Kill",
    19: "only=Alter",
    20: "only=Backups,ConditionalWrites,Truncate,Undo",
    21: "only=Backups,Factors,Replication,LastCopy",
    22: "only=Backups,Factors,LastCopy",
    23: "only=Backups,Factors,LastCopy",
    24: "only=Backups,Truncate,Undo,Interruptions",
    25: "only=Backups,TwoRegions,Factors,Outage",
    26: "only=Backups,Revert,Deletes",
    27: "only=Backups,Revert first=19",
    28: "only=Deletes,Compaction",
    29: "only=Counters,HiddenRollback meet=HiddenRollback",
    30: "only=SilentDamage meet=SilentDamage",
    31: "only=SilentDamage meet=SilentDamage",
    32: "only=Backups,Clones meet=Clones",
    34: "only=Deletes days=1",
    35: "only=Truncate",
    36: "only=Kill",
    37: "only=Kill",
    38: "only=Moves meet=Moves",
    39: "only=ClientTimestamps",
    40: "only=CqlDriver",
    41: "only=Backups,RewindTable",
    42: "only=Backups,Restore,Kill",
    43: "only=Backups,Restore",
    44: "only=Backups,Restore",
    45: "only=Backups,Moves meet=Moves",
    46: "only=Backups,LevelRise meet=LevelRise",
    47: "only=Backups,FullBackup,Restore,RewindTable,DamagedObject meet=Restore+DamagedObject",
    48: "only=Backups,Kill meet=Kill",
    49: "only=Backups,ClusterLoss",
    50: "only=Backups,RewindTable,Restore",
    60: "only=Counters,Deletes",
    61: "only=Counters,Deletes,CutPair meet=Counters+CutPair",
    **dict.fromkeys(range(63, 67), "only=SkewedClients,ConditionalWrites"),
}


def plant_all(tree: Path) -> None:
    plant(tree, PLANTS)
    with open(tree / "src/storage/lib.rs", "a") as library:
        library.write(TIMERS)


def build() -> tuple[Path, Path]:
    """Returns the test program, and the directory of the programs with the faults."""
    copy_tree()
    plant_all(COPY)

    options = ["--workspace", "--locked", "--profile", "soak", "--target-dir", str(TARGET)]
    subprocess.run(["cargo", "build", *options, "--bin", "trefoild", "--bin", "trefoil"], cwd=COPY, check=True)
    command = ["cargo", "test", *options, "--test", "world", "--no-run", "--message-format=json-render-diagnostics"]
    messages = subprocess.check_output(command, cwd=COPY, text=True)
    return Path(re.findall(r'"executable":"([^"]*/world-\w+)"', messages)[0]), TARGET / "soak"


@dataclass
class Failure:
    message: str
    near_misses: list[str]


def failure(world: Path, keys: dict[str, str], seed: int, number: int) -> Failure | None:
    """Runs one seed with one fault, or with none for 0."""
    soak = "\n".join(f"{key}={value}" for key, value in {**keys, "seed": seed}.items())
    env = {**os.environ, "TREFOIL_SOAK": soak, "PLANT": f"{number:02}"}
    command = [str(world), "random_histories_keep_every_promise", "--nocapture"]
    result = subprocess.run(command, cwd=ROOT / "server", env=env, capture_output=True, text=True, errors="replace")

    if failed := re.search(rf"seed {seed} FAILED.*\n(.*\n.*)", result.stdout):
        # Fifty of these would fill the memory. Those of a failure without a fault stay.
        if number and "keep" not in keys:
            shutil.rmtree(re.findall(rf"^the trace and the logs of seed {seed} are in (.*)", result.stdout, re.M)[0])
        near = re.search(r"^just outside the excuses: (.*)", result.stdout, re.MULTILINE)
        return Failure(failed[1].replace("\n", " ")[:300], near[1].split(", ") if near else [])
    if f"seed {seed} passed" not in result.stdout:
        sys.exit(f"seed {seed} did not run:\n{result.stdout}{result.stderr}")
    return None


def find(world: Path, keys: dict[str, str], number: int, what: str) -> bool:
    """Prints the first seed that finds the fault, and returns whether there is one."""
    first = int(keys.get("first", 1))
    seeds = [int(keys["seed"])] if "seed" in keys else range(first, first + int(keys.get("seeds", 100)))
    excuse = next((name for name, beside in BESIDE_EXCUSES.items() if beside == number), None)

    for seed in seeds:
        if (planted := failure(world, keys, seed, number)) is None:
            continue
        if excuse and excuse not in planted.near_misses:
            print(f"{number:>2}  skipping seed {seed}, which is not near {excuse}: {planted.message}", flush=True)
        elif unplanted := failure(world, keys, seed, 0):
            print(f"{number:>2}  skipping seed {seed}, which fails without a fault: {unplanted.message}", flush=True)
        else:
            beside = f", just outside {excuse}" if excuse else ""
            print(f"{number:>2}  seed {seed}{beside}: {what}: {planted.message}", flush=True)
            return True

    print(f"{number:>2}  not found in {len(seeds)} seeds: {what}", flush=True)
    return False


def search(world: Path, given: dict[str, str], wanted: set[int], is_focused: bool) -> bool:
    """Searches for one fault on each processor, and returns whether all were found."""
    faults = [(number, what) for number, what, _ in PLANTS if number in wanted]
    processors = list(os.sched_getaffinity(0))

    def focus(number: int) -> dict[str, str]:
        return dict(word.split("=") for word in FOCUS[number].split() if is_focused) | given

    # A world stays on the processor on which it starts.
    with ThreadPoolExecutor(len(processors), initializer=lambda: os.sched_setaffinity(0, [processors.pop()])) as pool:
        found = [pool.submit(find, world, focus(number), number, what) for number, what in faults]
    return all(each.result() for each in found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--apply", type=Path, metavar="TREE", help="only edit this copy of the repository")
    parser.add_argument("--use", type=Path, nargs=2, metavar=("WORLD", "BINARIES"),
                        help="do not build: use this test program, and the edited programs in this directory")
    parser.add_argument("--any-switches", action="store_true", help="let the seeds draw all switches")
    parser.add_argument("words", nargs="*", metavar="NUMBER|KEY=VALUE")
    arguments = parser.parse_intermixed_args()
    if arguments.apply:
        return plant_all(arguments.apply)

    known = {str(number) for number, _, _ in PLANTS}
    wanted = {word for word in arguments.words if "=" not in word} or known
    if wanted - known:
        parser.error(f"unknown faults: {sorted(wanted - known)}")

    world, binaries = arguments.use or build()
    keys = dict(word.split("=", 1) for word in arguments.words if "=" in word)
    keys["binaries"] = str(binaries.resolve())
    sys.exit(0 if search(world.resolve(), keys, set(map(int, wanted)), not arguments.any_switches) else 1)


if __name__ == "__main__":
    main()

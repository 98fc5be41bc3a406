#!/usr/bin/env python3
"""Plants faults in a throw-away copy of this repository and looks which seed of the simulation finds each.

    tests/simulation/plants.py                  every fault, up to 300 seeds each
    tests/simulation/plants.py 3 17             these
    tests/simulation/plants.py seeds=3000 28    with more seeds
    tests/simulation/plants.py part=2/4         the second of every four faults

For faults in conditional writes, the scripted scenarios that fail are listed in brackets.
A few faults are too rare for the seeds; DIRECTED names the test that finds each.
The exit code is 1 if a fault is not found.

The copy is made in target/plants and built once. Every fault is in it, and the environment variable PLANT says which one is
awake; with none the seeds must pass. A line that is not where a fault is to be planted stops the script: it has to follow the code.
Nothing of this is in the tree that is committed, but this list.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "target/plants/tree"
TARGET = ROOT / "target/plants/target"

# The roots of the core's crates, each of which gets SWITCH.
LIBRARIES = [f"src/{name}/lib.rs" for name in ("model", "storage", "meta", "cluster", "backup")]

SWITCH = """
/// Which planted fault is awake.
pub fn planted(number: u32) -> bool {
    static AWAKE: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    *AWAKE.get_or_init(|| std::env::var("PLANT").map_or(0, |awake| awake.parse().unwrap_or(0))) == number
}
"""

# Number, what is wrong, and the edits: file, what stands there once, what is put in its place.
PLANTS = [
    (1, "the log's sync does nothing", [(
        "src/storage/commitlog/writer.rs",
        "self.file.as_ref().map_or(Ok(()), |file| file.sync())",
        "self.file.as_ref().filter(|_| !crate::planted(1)).map_or(Ok(()), |file| file.sync())")]),
    (2, "a record is acknowledged before its sync", [(
        "tests/simulation/log.rs",
        "let needs_sync = jobs.iter()",
        "let needs_sync = !trefoil_model::planted(2) && jobs.iter()")]),
    (3, "a name is told before its record is durable", [(
        "src/storage/store/replication/mutation_ids.rs", "if end <= self.synced {", "if end <= self.synced || crate::planted(3) {")]),
    (4, "replay passes over records whose names the saved set has", [(
        "src/storage/store/recovery.rs",
        "&mut |replayed| memory.insert(&replayed.record, replayed.end))?;",
        "&mut |replayed| {\n"
        "            let name = replayed.record.name(owner.vnode_bits).filter(|_| crate::planted(4));\n"
        "            let is_saved = |(slice, name)| state.received.get(&slice).is_some_and(|set| set.contains(name));\n"
        "            if name.is_some_and(is_saved) { Ok(()) } else { memory.insert(&replayed.record, replayed.end) }\n"
        "        })?;")]),
    (5, "the log is released up to what is inserted, not to what is flushed", [(
        "src/storage/store/write/log_release.rs",
        "        let others = self.memory.unflushed.begin(",
        "        if crate::planted(5) {\n            return inserted;\n        }\n"
        "        let others = self.memory.unflushed.begin(")]),
    (6, "a deletion is purged by its age, 30 seconds", [(
        "src/storage/compaction/purge.rs",
        "        self.judge.may_purge(",
        "        if crate::planted(6) {\n            return Ok(timestamp.0 < (self.now_s - 30) * 1_000_000);\n        }\n"
        "        self.judge.may_purge(")]),
    (7, "a purge forgets the lateness of the table", [(
        "src/storage/store/compaction/horizon.rs",
        "let lateness_us = i64::from(spec.lateness_s)",
        "let lateness_us = i64::from(if crate::planted(7) { 0 } else { spec.lateness_s })")]),
    (8, "a replica that has told nothing does not hold back what is reconciled", [(
        "src/storage/received/exchange/slice.rs",
        "        reported.map(|reported| Some(reported?.above(watermarks))).collect()",
        "        if crate::planted(8) {\n"
        "            return Some(reported.flatten().map(|reported| reported.above(watermarks)).collect());\n"
        "        }\n"
        "        reported.map(|reported| Some(reported?.above(watermarks))).collect()"), (
        "src/storage/received/exchange/mod.rs",
        "and_then(|peer| peer.closed).unwrap_or(Stamp(i64::MIN));",
        "and_then(|peer| peer.closed)\n"
        "            .unwrap_or(if crate::planted(8) { self.closed } else { Stamp(i64::MIN) });")]),
    (9, "of the replicas one need not have what was to be everywhere", [(
        "src/storage/received/exchange/slice.rs",
        "if !sets.iter().all(|set| set.covers(&candidate.names)) {",
        "let lacking = sets.iter().filter(|set| !set.covers(&candidate.names)).count();\n"
        "            if lacking > usize::from(crate::planted(9)) {")]),
    (10, "a run is forgotten before all have it", [(
        "src/storage/received/exchange/slice.rs",
        "if earlier == Some(origin) && incarnation <= below {",
        "if earlier == Some(origin) && (incarnation <= below || crate::planted(10)) {")]),
    (11, "a late record below what is purged is applied", [(
        "src/storage/received/exchange/mod.rs",
        "        if state.is_some_and(|state| stamp <= state.purged) {",
        "        if crate::planted(11) && state.is_some_and(|state| stamp <= state.purged) {\n"
        "            return Arrival::Apply;\n        }\n"
        "        if state.is_some_and(|state| stamp <= state.purged) {")]),
    (12, "a late record that nobody told is applied in spite of the promise", [(
        "src/storage/received/exchange/mod.rs",
        "        Arrival::Closed\n    }",
        "        if crate::planted(12) { Arrival::Apply } else { Arrival::Closed }\n    }")]),
    (13, "data without a name is taken whatever its sources knew", [(
        "src/storage/received/exchange/mod.rs",
        "if known_through < self.purged(slice) =>",
        "if known_through < self.purged(slice) && !crate::planted(13) =>")]),
    (14, "a report builds on the last one sent, not on the last one acknowledged", [(
        "src/storage/received/exchange/reports.rs",
        "let base = known.map_or(0, |known| known.acked);",
        "let base = known.map_or(0, |known| if crate::planted(14) { self.number - 1 } else { known.acked });")]),
    (15, "the clock's ceiling is not kept over a restart", [(
        "src/storage/received/id_allocator.rs",
        "        let last = clock_bound.max(seen);\n",
        "        let clock_bound = if crate::planted(15) { Stamp(0) } else { clock_bound };\n"
        "        let last = clock_bound.max(seen);\n")]),
    (16, "a hint whose answer is lost counts as delivered", [(
        "src/cluster/hints/delivery.rs",
        "        let State::Sent(hint) = std::mem::replace",
        "        let is_lost = matches!(outcome, Outcome::Lost) && crate::planted(16);\n"
        "        let outcome = if is_lost { Outcome::Acknowledged } else { outcome };\n"
        "        let State::Sent(hint) = std::mem::replace")]),
    (17, "a read does not wait for what it writes back", [(
        "src/cluster/coordinator/read.rs",
        "self.phase = Phase::Repairing { have: paged & !lacking, answer };",
        "let have = if crate::planted(17) { paged } else { paged & !lacking };\n"
        "            self.phase = Phase::Repairing { have, answer };")]),
    (18, "a quorum is one replica less", [(
        "src/cluster/coordinator/consistency.rs",
        "    members.count_ones() / 2 + 1\n",
        "    members.count_ones() / 2 + u32::from(!crate::planted(18))\n")]),
    (19, "pages are merged up to where the longest ends", [(
        "src/cluster/coordinator/read_repair.rs",
        "if other.compare(&end, direction).is_lt() { other.clone() }",
        "if other.compare(&end, direction).is_lt() != crate::planted(19) { other.clone() }")]),
    (20, "a page that shows nothing ends the read", [(
        "src/cluster/coordinator/assemble.rs",
        "        Ok(self.after_answer(answer.end))",
        "        if crate::planted(20) && self.rows.is_empty() {\n            return Ok(Next::Complete);\n        }\n"
        "        Ok(self.after_answer(answer.end))")]),
    (21, "a value is there for one second longer", [(
        "src/model/cell.rs",
        "CellKind::Expiring { value, expiry_s, .. } if now_s < *expiry_s => Some(value),\n            _ => None,\n        }\n    }\n\n"
        "    /// The value at `now_s` as CQL",
        "CellKind::Expiring { value, expiry_s, .. } if now_s < *expiry_s + i64::from(crate::planted(21)) => Some(value),\n"
        "            _ => None,\n        }\n    }\n\n    /// The value at `now_s` as CQL")]),
    (22, "names are saved ahead of the sync of their records", [(
        "src/storage/store/write/flush.rs",
        "        self.log_writer.sync()?;\n",
        "        if !crate::planted(22) {\n            self.log_writer.sync()?;\n        }\n"), (
        "src/storage/store/replication/mutation_ids.rs",
        "        self.sets();\n        let unsaved",
        "        if crate::planted(22) {\n"
        "            self.pending.drain().for_each(|(place, names)| self.fresh.add_all(place, names));\n        }\n"
        "        self.sets();\n        let unsaved")]),
    (23, "an acknowledgement that comes twice counts twice", [(
        "src/cluster/coordinator/write.rs",
        "        self.acknowledged |= bit(replica) & self.targets;\n",
        "        let waiting = self.outstanding();\n"
        "        if crate::planted(23) && self.acknowledged & bit(replica) != 0 && waiting != 0 {\n"
        "            self.acknowledged |= bit(waiting.trailing_zeros() as usize);\n        }\n"
        "        self.acknowledged |= bit(replica) & self.targets;\n")]),
    (24, "digests leave deletions out", [(
        "src/cluster/coordinator/digest.rs",
        "        self.below.is_some_and(|below| is_below_bound(",
        "        crate::planted(24) || self.below.is_some_and(|below| is_below_bound(")]),
    (25, "the promise is not kept over a restart, and nobody greeted reminds of it", [(
        "src/storage/received/exchange/handshake.rs",
        "let promised = remembered.map(|report| report.closed_through);",
        "let promised = remembered.map(|report| report.closed_through).filter(|_| !crate::planted(25));"), (
        "src/storage/received/exchange/mod.rs",
        "        Exchange {\n            own,\n            incarnation,\n",
        "        let closed = if crate::planted(25) { Stamp::default() } else { closed };\n"
        "        Exchange {\n            own,\n            incarnation,\n")]),
    (26, "a report is taken in that builds on one that is not here", [(
        "src/storage/received/exchange/reports.rs",
        "if report.base > same_run.map_or(0, |taken| taken.number) {",
        "if report.base > same_run.map_or(0, |taken| taken.number) && !crate::planted(26) {")]),
    (27, "a purge does not look at memtables", [(
        "src/storage/store/compaction/limits.rs",
        "        for memtable in view.memtables() {\n            if let Some",
        "        for memtable in view.memtables().filter(|_| !crate::planted(27)) {\n            if let Some"), (
        "src/storage/store/compaction/limits.rs",
        "        for memtable in view.memtables() {\n            let range",
        "        for memtable in view.memtables().filter(|_| !crate::planted(27)) {\n            let range")]),
    (28, "what is on its way into the sets does not hold back what is told to be closed", [(
        "src/storage/store/replication/mutation_ids.rs",
        "        let before = |group: &Unsettled| Stamp",
        "        if crate::planted(28) {\n            return self.closed_through;\n        }\n"
        "        let before = |group: &Unsettled| Stamp")]),
    (29, "what a client has seen does not move the clock", [(
        "src/storage/received/id_allocator.rs",
        "        self.last = self.last.max(stamp);\n        Ok(())",
        "        if !crate::planted(29) {\n            self.last = self.last.max(stamp);\n        }\n        Ok(())")]),
    (30, "a new file's directory is not synced before the manifest lists it", [(
        "src/storage/store/files/mod.rs",
        "        self.data.sync()?;\n",
        "        if !crate::planted(30) {\n            self.data.sync()?;\n        }\n")]),
    (31, "whoever missed a write gets no hint, and does not ask for it", [(
        "src/cluster/coordinator/write.rs",
        "        let missed = (not_sent | failed | silent)",
        "        let missed = (if crate::planted(31) { 0 } else { not_sent | failed | silent })"), (
        "src/storage/received/exchange/slice.rs",
        "        lacks.filter(|(_, names)| !names.is_empty()).collect()",
        "        lacks.filter(|(_, names)| !names.is_empty() && !crate::planted(31)).collect()")]),
    (32, "what is written back of a periodic table may be lost where it was found", [(
        "src/cluster/coordinator/read.rs",
        "                if self.durability == Durability::Periodic && merged.lacking() != 0 {\n",
        "                if crate::planted(32) {\n                    self.secured = self.paged();\n                }\n"
        "                if self.durability == Durability::Periodic && merged.lacking() != 0 {\n")]),
    (33, "a forwarded increment is sent again after an unknown outcome", [(
        "src/cluster/requests/write/forward.rs",
        "(failure, is_idempotent || forward",
        "(failure, is_idempotent || crate::planted(33) || forward")]),
    (34, "a forwarded write that was lost on its way counts as not applied", [(
        "src/cluster/requests/write/forward.rs",
        "if forward.effect == Effect::Unknown {",
        "if forward.effect == Effect::Unknown && !crate::planted(34) {")]),
    (35, "the timestamp of a forwarded write is not fixed before the first hop", [(
        "src/cluster/requests/write/forward.rs",
        "if request.default_timestamp.is_none() {",
        "if request.default_timestamp.is_none() && !crate::planted(35) {")]),
    (36, "increments do not lock their partition", [(
        "src/cluster/requests/write/counters.rs",
        "            Entry::Occupied(queue) if",
        "            Entry::Occupied(_) if crate::planted(36) => true,\n            Entry::Occupied(queue) if")]),
    (300, "an increment ignores the deletions that only other replicas have", [(
        "src/cluster/requests/read/counter_probe.rs",
        "= &mut probe.request.body",
        "= &mut probe.request.body && !crate::planted(300)")]),
    (37, "a stale replica counts as an acknowledgement", [(
        "src/cluster/requests/write/replication.rs",
        "Reply::Acknowledged => Ok(()),",
        "Reply::Acknowledged => Ok(()),\n            Reply::Stale(_) if crate::planted(37) => Ok(()),")]),
    (38, "a late write gets a new ID whatever its timestamps are", [(
        "src/cluster/requests/write/retry.rs",
        "if !table.state.allows_new_id(",
        "if !crate::planted(38) && !table.state.allows_new_id(")]),
    (39, "the log does not check records against the closed timestamp", [(
        "src/cluster/requests/replica/admission.rs",
        "if !any_without_id && lowest > closed_through {",
        "if crate::planted(39) || !any_without_id && lowest > closed_through {")]),
    (40, "a backdated write does not wait for its suspension", [(
        "src/cluster/requests/write/backdated.rs",
        "!self.state.allows_backdated(table.id, stamp)",
        "!self.state.allows_backdated(table.id, stamp) && !crate::planted(40)")]),
    (41, "compaction ignores the purge gate", [(
        "src/storage/store/compaction/horizon.rs",
        "self.gate == Stamp::default() || **through",
        "crate::planted(41) || self.gate == Stamp::default() || **through")]),
    (42, "requests do not carry the suspension count", [(
        "src/meta/metadata/purging/suspension.rs",
        "u64::from(self.suspension_count(table)) << PLACEMENT_BITS",
        "u64::from(if crate::planted(42) { 0 } else { self.suspension_count(table) }) << PLACEMENT_BITS")]),
    (43, "a backdated write is fetched by a node that does not know its suspension", [(
        "src/cluster/requests/replica/admission.rs",
        "if self.is_backdated_unknown(&record) {",
        "if self.is_backdated_unknown(&record) && !crate::planted(43) {")]),
    (44, "digests leave old tombstones out during a suspension", [(
        "src/meta/metadata/purging/purge_rule.rs",
        "(watermark > self.purge_gate(table.id))",
        "(crate::planted(44) || watermark > self.purge_gate(table.id))")]),
    (200, "a lowered lateness is used before the nodes have confirmed it", [(
        "src/meta/metadata/purging/purge_rule.rs",
        "pending: Some(_), .. }) => Stamp(i64::MAX),",
        "pending: Some(_), .. }) => Stamp(if crate::planted(200) { 0 } else { i64::MAX }),")]),
    (202, "a raised lateness is used before the nodes have confirmed it", [(
        "src/meta/metadata/purging/purge_rule.rs",
        "|pending| pending.lowest_s)",
        "|pending| if crate::planted(202) { table.options.lateness_s } else { pending.lowest_s })")]),
    (204, "the exact check of a tombstone ignores data in the same row", [(
        "src/storage/store/compaction/purge_check.rs",
        "Scope::Row(row) => self",
        "Scope::Row(_) if crate::planted(204) => None,\n            Scope::Row(row) => self")]),
    (205, "deletion times are compared without the lateness, and before all replicas have the tombstone", [(
        "src/storage/store/compaction/horizon.rs",
        "        let is_everywhere = self",
        "        if crate::planted(205) && self.purge_by != PurgeBy::Timestamp {\n"
        "            return Some(Timestamp(i64::MAX));\n        }\n"
        "        let is_everywhere = self")]),
    (206, "reads of a bounded table are not checked for a suspension, nor are fetched mutations", [(
        "src/cluster/requests/write/backdated.rs",
        "|| !table.id.is_internal()",
        "|| (!crate::planted(206) && !table.id.is_internal())")]),
    (45, "a merge gives nothing to the other replicas", [(
        "src/cluster/repair/mod.rs",
        "self.purpose != Purpose::Fill || *node",
        "(self.purpose != Purpose::Fill && !(crate::planted(45) && self.purpose == Purpose::Merge)) || *node")]),
    (46, "a merge does not wait for the purge watermarks of the other replicas", [(
        "src/cluster/repair/merges.rs",
        "found.purged < until",
        "found.purged < until && !crate::planted(46)")]),
    (47, "a merge counts before a rollback would be detected", [(
        "src/cluster/repair/merges.rs",
        "at.0.saturating_add(ROLLBACK_MARGIN_US)",
        "at.0.saturating_add(if crate::planted(47) { 0 } else { ROLLBACK_MARGIN_US })")]),
    (48, "a merge counts although a replica has restarted", [(
        "src/cluster/repair/merges.rs",
        "exchange.incarnation_of(replica.node)",
        "if crate::planted(48) { 0 } else { exchange.incarnation_of(replica.node) }")]),
    (49, "a merge leaves out a replica that does not answer", [(
        "src/cluster/repair/merges.rs",
        "at_least(self.others().len(),",
        "at_least(self.others().len() - usize::from(crate::planted(49)),")]),
    (59, "merges from before an extension of the suspension still count", [(
        "src/meta/metadata/purging/suspension.rs",
        "if suspension.merged.replace(BTreeSet::new()).is_none() {",
        "let kept = suspension.merged.clone().filter(|_| crate::planted(59)).unwrap_or_default();\n"
        "        if suspension.merged.replace(kept).is_none() {")]),
    (60, "a delegate acknowledges for a replica as soon as it has sent it the record", [(
        "src/cluster/requests/replica/relay.rs",
        "                relay.hold(node, Err(FailureReason::Disconnected), now);\n            }",
        "                relay.hold(node, Err(FailureReason::Disconnected), now);\n"
        "            } else if crate::planted(60) {\n                relay.hold(node, Ok(()), now);\n            }")]),
    (61, "a relayed failure counts as an acknowledgement", [(
        "src/cluster/requests/write/delegation.rs",
        "self.count_reply(write, node, answer);",
        "self.count_reply(write, node, if crate::planted(61) { Ok(()) } else { answer });")]),
    (62, "a delegate's acknowledgement of a plain write counts for its whole region", [(
        "src/cluster/requests/write/delegation.rs",
        "            (Reply::Acknowledged, _) =>",
        "            (Reply::Acknowledged, _) if crate::planted(62) => for replica in indices(members) {\n"
        "                let node = write.replicas.nodes[replica].node;\n"
        "                self.count_reply(write, node, Ok(()));\n            },\n"
        "            (Reply::Acknowledged, _) =>")]),
    (64, "a delegate is replaced at once", [(
        "src/cluster/requests/write/delegation.rs",
        "                write.delegations.regions[region].delegate = Some(delegate);\n                return;",
        "                write.delegations.regions[region].delegate = Some(delegate);\n"
        "                if !crate::planted(64) {\n                    return;\n                }")]),
    (65, "a relay does not end at its deadline", [(
        "src/cluster/requests/replica/relay.rs",
        "self.node.host.recently() >= relay.deadline;",
        "(self.node.host.recently() >= relay.deadline && !crate::planted(65));")]),
    (66, "a delegate logs a write of another placement or suspension", [(
        "src/cluster/requests/replica/relay.rs",
        "        let id = copy.id;\n",
        "        let (id, state, mut copy) = (copy.id, self.node.state, copy);\n"
        "        if crate::planted(66) {\n"
        "            let own = state.ring().placement(state.ring().vnode_bits().vnode(copy.record.token()));\n"
        "            copy.placement = state.suspensions().request_version(copy.record.table(), own);\n        }\n")]),
    (50, "a mutation that the own region has is fetched from another", [(
        "src/cluster/repair/fetcher.rs",
        "            if holder.is_remote {\n",
        "            if holder.is_remote && !crate::planted(50) {\n"), (
        "src/cluster/repair/fetcher.rs",
        "holder.node), !holder.is_remote);",
        "holder.node), holder.is_remote == crate::planted(50));")]),
    (51, "the replicas of a region wait for each other to import", [(
        "src/cluster/repair/importers.rs",
        "        before.iter().all(has_given_up) &&",
        "        before.iter().all(has_given_up) && !crate::planted(51) &&")]),
    (52, "a vnode whose mutations are in no log is not filled", [(
        "src/cluster/repair/fetcher.rs",
        "} else if is_exhausted {",
        "} else if is_exhausted && crate::planted(52) {\n            } else if is_exhausted {")]),
    (53, "a vnode is not fetched again after a failure", [(
        "src/cluster/repair/fetcher.rs",
        "self.set_in_task(&task, false);",
        "self.set_in_task(&task, crate::planted(53) && outcome == FetchOutcome::Failed);")]),
    (54, "a remote page counts as equal to the first one that is here", [(
        "src/cluster/repair/pages.rs",
        "        own.filter(|own| known.contains(own))",
        "        let own = if crate::planted(54) { known.first().copied() } else { own };\n"
        "        own.filter(|own| known.contains(own))")]),
    (75, "a fill skips files in which compaction has mixed missed rows with older ones", [(
        "src/storage/store/replication/missed.rs",
        "(file.meta.stamps.1 > watermark)",
        "(if crate::planted(75) { file.meta.stamps.0 } else { file.meta.stamps.1 } > watermark)")]),
    (80, "an audit copies old data from a minority", [(
        "src/cluster/repair/audit/cases.rs",
        "let is_attested = 2",
        "let is_attested = crate::planted(80) || 2")]),
    (81, "an offer claims the receiver's purge watermark", [(
        "src/cluster/repair/audit/exchange.rs",
        "Stamp(scope.reconciled.0.saturating_add(*ahead_us));",
        "Stamp(scope.reconciled.0.saturating_add(*ahead_us));\n"
        "let known_through = if crate::planted(81) { standing.purged } else { known_through };")]),
    (82, "an audit takes a write in flight for damage", [(
        "src/cluster/repair/audit/exchange.rs",
        "if self.pauses < pauses",
        "if !crate::planted(82) && self.pauses < pauses")]),
    (83, "a dry run heals", [(
        "src/cluster/repair/audit/exchange.rs",
        "if session.plan.heal &&",
        "if (session.plan.heal || crate::planted(83)) &&")]),
    (84, "an audit offers only the newest version of a row", [(
        "src/cluster/repair/audit/cases.rs",
        "!it.has_more",
        "(!it.has_more || crate::planted(84))")]),
    (85, "an audit ignores a change of placement", [(
        "src/cluster/repair/audit/plan.rs",
        "if state.ring().placement(vnode) !=",
        "if !crate::planted(85) && state.ring().placement(vnode) !=")]),
    (86, "an audit counts without all replicas", [(
        "src/cluster/repair/audit/driver.rs",
        "self.outcome.absent.first_key_value()",
        "self.outcome.absent.first_key_value().filter(|_| !crate::planted(86))")]),
    (87, "an audit's hashes omit the content", [(
        "src/cluster/repair/audit/items.rs",
        "let (kind, key) = position.place.sort_key();",
        "let (kind, key) = position.place.sort_key();\n"
        "let content = if crate::planted(87) { &[] } else { content };")]),
    (88, "an audit drops the rest of a long list of branches", [(
        "src/cluster/repair/audit/descent.rs",
        "let Some(cut) = cut else",
        "let Some(cut) = cut.filter(|_| !crate::planted(88)) else")]),
    (89, "a purgeable covering tombstone is not healed", [(
        "src/cluster/repair/audit/content.rs",
        "unseen.deletion(self.cover).is_none()",
        "!crate::planted(89) && unseen.deletion(self.cover).is_none()")]),
    (90, "an audit ignores a failed write", [(
        "src/cluster/repair/audit/exchange.rs",
        "= input {\n            for at in",
        "= input && !crate::planted(90) {\n            for at in")]),
    (91, "an audit ignores the purge gate", [(
        "src/cluster/repair/audit/plan.rs",
        "is_gated: gate.0 > 0",
        "is_gated: !crate::planted(91) && gate.0 > 0")]),
    (100, "a job keeps the results of a vnode that has moved", [(
        "src/cluster/repair/job/ledger.rs",
        "self.placements.insert(vnode, *placement);",
        "self.placements.insert(vnode, *placement);\n                if crate::planted(100) { continue; }")]),
    (101, "a job counts a vnode that was not proven", [(
        "src/cluster/repair/job/ledger.rs",
        "if unproven.is_none() {",
        "if unproven.is_none() || crate::planted(101) {")]),
    (102, "a job is proven although vnodes are unchecked", [(
        "src/cluster/repair/job/tally.rs",
        "|| self.summary.vnodes_checked < self.summary.vnodes {",
        "|| (!crate::planted(102) && self.summary.vnodes_checked < self.summary.vnodes) {")]),
    (103, "reconcile does not wait for the other replicas", [(
        "src/cluster/repair/job/reconcile.rs",
        "|node| !exchange.confirms(",
        "|node| !crate::planted(103) && !exchange.confirms(")]),
    (120, "reads in Joint ask only the old replicas", [(
        "src/cluster/requests/read/mod.rs",
        "        let limit_bytes = session.begin_command(",
        "        let route = super::route::Route { new: if crate::planted(120) { route.old } else { route.new }, ..route };\n"
        "        let limit_bytes = session.begin_command(")]),
    (121, "a move ends without the barrier", [(
        "src/cluster/topology/driver.rs",
        "        let mut has_passed = true;\n",
        "        if crate::planted(121) {\n            return true;\n        }\n        let mut has_passed = true;\n")]),
    (122, "a source takes its mutation IDs after the snapshot", [(
        "src/cluster/repair/stream/source.rs",
        "        let state = (self.local.state)();\n        let tables =",
        "        for (vnode, (reported, _)) in vnodes.iter_mut().filter(|_| crate::planted(122)) {\n"
        "            *reported = ReportedState::new(store.received_of(self.slice(*vnode)), "
        "reported.watermarks().clone());\n"
        "        }\n"
        "        let state = (self.local.state)();\n"
        "        let tables =")]),
    (123, "a new holder does not clear its leftovers", [(
        "src/storage/store/replication/withdraw.rs",
        "        let withdrawn = self.memory.withdrawn.load_full();\n        let placement_of =",
        "        if crate::planted(123) && vnodes.iter().all(|vnode| self.memory.is_acquiring((keyspace, *vnode))) {\n"
        "            return Ok(Cleared::Whole);\n        }\n"
        "        let withdrawn = self.memory.withdrawn.load_full();\n        let placement_of =")]),
    (124, "reads in Joint ask only the new replicas", [(
        "src/cluster/requests/read/mod.rs",
        "        let ReadRequest { table, level, .. } =",
        "        let route = super::route::Route { old: if crate::planted(124) { route.new } else { route.old }, ..route };\n"
        "        let ReadRequest { table, level, .. } =")]),
    (125, "writes in Joint count only the new replicas", [(
        "src/cluster/requests/routing.rs",
        "        WriteOp::start(self.requirement(",
        "        let route = &Route { old: if crate::planted(125) { route.new } else { route.old }, ..route.clone() };\n"
        "        WriteOp::start(self.requirement(")]),
    (126, "learners assign mutation IDs and count for levels", [(
        "src/cluster/requests/route.rs", "if phase == Phase::Learn {", "if phase == Phase::Learn && !crate::planted(126) {")]),
    (129, "a replica continues its counter shard after copying the vnode again", [(
        "src/cluster/requests/write/counters.rs",
        "host.withdrawals(slice));",
        "host.withdrawals(slice) * u64::from(!crate::planted(129)));")]),
    (130, "a replica acknowledges a write although the placement has changed since its arrival", [(
        "src/cluster/requests/replica/admission.rs",
        "self.state.ring().placement(vnode) > placement",
        "!crate::planted(130) && self.state.ring().placement(vnode) > placement")]),
    (132, "a source does not flush before its snapshot", [(
        "src/storage/store/replication/stream.rs",
        "self.flusher.flush_table(table)?;",
        "if !crate::planted(132) { self.flusher.flush_table(table)?; }")]),
    (133, "a vnode enters Joint before its learners are filled", [(
        "src/cluster/topology/driver.rs",
        "if progress.is_filled {",
        "if progress.is_filled || (crate::planted(133) && self.state.ring().phase(vnode) == Phase::Learn) {")]),
    (134, "a former holder keeps its data", [(
        "src/storage/store/compaction/cleanup.rs",
        "mixed.filter(|_| !is_moving)",
        "mixed.filter(|_| !is_moving && !crate::planted(134))")]),
    (135, "a node that learns a vnode again, without having seen it leave, keeps its copy", [(
        "src/cluster/topology/duties.rs",
        "Some(since) if marks.acquired(slice) < Some(since) =>",
        "Some(since) if marks.acquired(slice) < Some(since) && (marks.is_foreign(slice) || !crate::planted(135)) =>")]),
    (136, "a move ends without merging the holders of a suspended table", [(
        "src/cluster/repair/merges.rs",
        "    is_unmerged && holders.phase",
        "    !crate::planted(136) && is_unmerged && holders.phase")]),
    (137, "a peer is not told that it no longer shares a vnode", [(
        "src/storage/received/exchange/ownership.rs",
        "|peer| !holders.contains(peer)",
        "|peer| !holders.contains(peer) && !crate::planted(137)")]),
    (140, "a serial read or a failed condition proposes nothing", [(
        "src/cluster/requests/serial/steps.rs",
        "        proposer.attempts.push(",
        "        if crate::planted(140) && proposal.mutation.is_none() {\n"
        "            return self.end_round(proposer, outcomes);\n"
        "        }\n"
        "        proposer.attempts.push(")]),
    (141, "a proposal is acknowledged although a later ballot was promised", [(
        "src/cluster/requests/serial/acceptor.rs",
        "proposed.is_some_and(",
        "!crate::planted(141) && proposed.is_some_and(")]),
    (142, "an unfinished proposal is not adopted", [(
        "src/cluster/requests/serial/prepare.rs",
        "let is_settled = ",
        "let is_settled = crate::planted(142) || ")]),
    (143, "a write that was proposed fails as not applied", [(
        "src/cluster/requests/serial/proposer.rs",
        "let effect = if ",
        "let effect = if !crate::planted(143) && ")]),
    (144, "a write is evaluated again after another leader may have finished it", [(
        "src/cluster/requests/serial/prepare.rs",
        "ballot > *first",
        "ballot > *first && !crate::planted(144)")]),
    (145, "a leader does not recognize its own proposal", [(
        "src/cluster/requests/serial/proposer.rs",
        ".retain(|(_, outcomes)| ",
        ".retain(|(_, outcomes)| !crate::planted(145) && ")]),
    (146, "the lowest proposal of a quorum is adopted", [(
        "src/cluster/requests/serial/prepare.rs",
        "if ballot_of(&found) > ballot_of(&promises.highest) {",
        "if promises.highest.is_none() || (ballot_of(&found) > ballot_of(&promises.highest)) != crate::planted(146) {")]),
    (147, "a restart forgets promises", [(
        "src/cluster/requests/serial/acceptor.rs",
        "fn promise_floor(&self) -> Stamp {\n",
        "fn promise_floor(&self) -> Stamp {\n"
        "        if crate::planted(147) {\n"
        "            return Stamp(0);\n"
        "        }\n")]),
    (148, "a commit is not synced in a periodic table", [(
        "src/cluster/requests/replica/admission.rs",
        "None if record.paxos_tag().is_some() =>",
        "None if record.paxos_tag().is_some() && !crate::planted(148) =>")]),
    (149, "a conditional write is forwarded again after an unknown outcome", [(
        "src/cluster/requests/handoff.rs",
        "let may_repeat =",
        "let may_repeat = crate::planted(149) ||")]),
    (150, "compaction drops the values of proposals", [(
        "src/storage/store/compaction/merge.rs",
        "keeping_values(spec.id.is_internal())",
        "keeping_values(spec.id.is_internal() && !crate::planted(150))")]),
    (151, "moves and rebuilds omit the hidden tables", [(
        "src/cluster/repair/stream/receiver.rs",
        "state.schema().stored_tables()",
        "state.schema().stored_tables().filter(|table| !(crate::planted(151) && table.id.is_internal()))"), (
        "src/storage/store/replication/stream.rs",
        "table.spec().keyspace == keyspace",
        "table.spec().keyspace == keyspace && !(crate::planted(151) && table.spec().id.is_internal())")]),
    (152, "the entry of a batch is deleted although a part has failed", [(
        "src/cluster/requests/batch/mod.rs",
        "let (true, Some(table)) = (result.is_ok(),",
        "let (true, Some(table)) = (result.is_ok() || crate::planted(152),")]),
    (153, "a batch whose part has failed is reported as not applied", [(
        "src/cluster/requests/batch/mod.rs",
        "(Some(failure), Effect::NotApplied) =>",
        "(Some(failure), _) if crate::planted(153) => Err(failure),\n(Some(failure), Effect::NotApplied) =>")]),
    (154, "proposals are never purged", [(
        "src/storage/compaction/purge.rs",
        "Ok((!goes).then_some(Cell {",
        "Ok((!goes || (self.keeps_values && crate::planted(154))).then_some(Cell {")]),
    (155, "a write does not see the earlier writes of its round", [(
        "src/cluster/requests/serial/combine.rs",
        "if !is_full {",
        "if !is_full && !crate::planted(155) {")]),
    (156, "a proposal has only the last write of its round", [(
        "src/cluster/requests/serial/combine.rs",
        "if writes.len() <= 1 {",
        "if writes.len() <= 1 || crate::planted(156) {")]),
    (157, "a write that may have been chosen returns to the queue", [(
        "src/cluster/requests/serial/proposer.rs",
        "match proposer.has_written(at) {",
        "match proposer.has_written(at) && !crate::planted(157) {")]),
    (158, "open proposals do not hold back purging", [
        ("src/storage/store/compaction/purge_rules.rs",
         "!table.is_internal() && self.memory.has_rows(",
         "!crate::planted(158) && !table.is_internal() && self.memory.has_rows("),
        ("src/cluster/requests/serial/prepare.rs",
         "proposal.mutation.is_none() || reconciled.0",
         "crate::planted(158) || proposal.mutation.is_none() || reconciled.0")]),
    (290, "an early read is used after a rival's empty proposal", [(
        "src/cluster/requests/serial/early_read.rs",
        "ballot.is_reconciled(reconciled) ||",
        "(crate::planted(290) && proposal.mutation.is_none()) || ballot.is_reconciled(reconciled) ||")]),
    (291, "an early read repairs replicas", [(
        "src/cluster/coordinator/read.rs",
        "self.may_repair = false;",
        "self.may_repair = crate::planted(291);")]),
    (292, "an early read is used however late the promises are", [(
        "src/cluster/requests/serial/early_read.rs",
        "let is_timely = ",
        "let is_timely = crate::planted(292) || ")]),
    (293, "an early read is used although the highest proposal is unfinished", [(
        "src/cluster/requests/serial/prepare.rs",
        "        if is_settled {",
        "        if is_settled || (crate::planted(293) && promises.early_read.is_some()) {"), (
        "src/cluster/requests/serial/early_read.rs",
        "let is_current = ",
        "let is_current = crate::planted(293) || ")]),
    (294, "an early read that has failed counts as one without rows", [(
        "src/cluster/requests/serial/early_read.rs",
        "Err(_) => self.read_again(",
        "Err(_) if crate::planted(294) => self.propose(proposer, ResultPage::empty(Stamp(0))),\n"
        "            Err(_) => self.read_again(")]),
    (295, "an early read is answered by the first replica although another differs", [(
        "src/cluster/coordinator/read.rs",
        "Ok(false) => self.give_up(out),",
        "Ok(false) if crate::planted(295) => self.answer_equal(out),\n"
        "            Ok(false) => self.give_up(out),")]),
    (170, "a restore takes records after its point in time", [(
        "src/backup/restore/copies.rs",
        "logged.record.stamp() <= point.at",
        "(logged.record.stamp() <= point.at || crate::planted(170))")]),
    (171, "a restore always reads the first copy alone", [(
        "src/backup/restore/point_in_time.rs",
        "        match covering(&sets) {",
        "        sets.truncate(if crate::planted(171) { 1 } else { usize::MAX });\n        match covering(&sets) {")]),
    (172, "a resumed restore skips a log chunk", [(
        "src/backup/restore/task.rs", "head.number > *number", "head.number > *number + u64::from(crate::planted(172))")]),
    (173, "tables open while a task is running", [(
        "src/backup/restore/driver.rs",
        "Ok(TaskState::Running) => true,",
        "Ok(TaskState::Running) if crate::planted(173) => continue,\nOk(TaskState::Running) => true,")]),
    (174, "a log chunk claims a closed timestamp that is five seconds too late", [(
        "src/backup/archive/chunk.rs",
        "store.close_through(Stamp::default());",
        "Stamp(store.close_through(Stamp::default()).0 + 5_000_000 * i64::from(crate::planted(174)));")]),
    (175, "the cut is chosen by the earliest part", [(
        "src/backup/archive/cut.rs",
        "    parts.map(|part| Stamp(",
        "    if crate::planted(175) {\n        return parts.map(|part| part.made_at).min();\n    }\n"
        "    parts.map(|part| Stamp(")]),
    (176, "every part of a present replica counts as a copy", [(
        "src/backup/objects/coverage.rs",
        "holding.has(slice)).unwrap_or(true)",
        "holding.has(slice)).is_none_or(|has| has || crate::planted(176))")]),
    (177, "a move ends without a backup", [(
        "src/cluster/topology/driver.rs",
        "progress.awaits_backup && ",
        "progress.awaits_backup && !crate::planted(177) && ")]),
    (178, "a restore reads the leftovers of former holders", [(
        "src/backup/restore/point_in_time.rs",
        "        // All of a zone's nodes together",
        "        if crate::planted(178) {\n            return self.sources.keys().copied().collect();\n        }\n"
        "        // All of a zone's nodes together")]),
    (179, "the recovery point ignores gaps in a log", [(
        "src/backup/objects/followed.rs", "from == head.from)", "from == head.from || crate::planted(179))")]),
    (180, "the recovery point stays at the cut", [(
        "src/backup/objects/followed.rs",
        "if self.next != Some(head.number) {",
        "if self.next != Some(head.number) || crate::planted(180) {")]),
    (181, "a restore from one region does not wait for its quorum", [(
        "src/backup/objects/complete.rs",
        "present < needed && ",
        "present < needed && (required.named().is_empty() || !crate::planted(181)) && ")]),
    (186, "a point lookup ignores the base of an instant restore", [(
        "src/storage/store/read/mod.rs", "    if base.is_none()\n", "    if (base.is_none() || crate::planted(186))\n")]),
    (187, "a scan of plain rows ignores the base of an instant restore", [(
        "src/storage/store/read/mod.rs", "if self.base.is_none()\n", "if (self.base.is_none() || crate::planted(187))\n")]),
    (188, "a vnode counts as local after its first step", [(
        "src/backup/restore/hydration.rs", "if *steps > 1 =>", "if *steps > 1 && !crate::planted(188) =>")]),
    (189, "after a restart, a table is read before it has its base", [(
        "src/storage/store/read/base.rs", "if is_hydrating(*id) =>", "if is_hydrating(*id) && !crate::planted(189) =>")]),
    (240, "a replica borrows from a supplier that has not caught up with its mark", [
        ("src/backup/archive/sharing.rs", "watermarks.reconciled >= self.stamp",
         "(watermarks.reconciled >= self.stamp || crate::planted(240))"),
        ("src/backup/archive/sharing.rs", "reconciled(slice) >= at ||", "reconciled(slice) >= at || crate::planted(240) ||")]),
    (241, "a borrower's log is replayed only after its own snapshot", [(
        "src/backup/restore/borrowed.rs",
        "Some((_, watermarks)) => watermarks",
        "Some((_, watermarks)) if !crate::planted(241) => watermarks"), (
        "src/backup/restore/borrowed.rs", "None => self.sources.get(&node)", "_ => self.sources.get(&node)")]),
    (242, "only the logs of suppliers are replayed", [(
        "src/backup/restore/copies.rs",
        "&& self.logs_of(vnode).contains(&node)",
        "&& self.logs_of(vnode).contains(&node) && (self.of(vnode).contains(&node) || !crate::planted(242))")]),
    (243, "the SSTables of a supplier that the manifest lacks are not read", [(
        "src/backup/restore/borrowed.rs",
        "if listed.contains(supplier) =>",
        "if listed.contains(supplier) || crate::planted(243) =>")]),
    (244, "the SSTables of a supplier are not read once it has given the vnode up", [(
        "src/backup/restore/borrowed.rs",
        "copies.iter().map(source)",
        "copies.iter().map(source).filter(|node| !crate::planted(244) || self.state.ring().owns(*node, slice.1))")]),
    (280, "a lookup skips the SSTables that lack their index file", [(
        "src/storage/store/indexes/nominate/sstables.rs",
        "remaining.finish(collector)",
        "if crate::planted(280) && plan.is_some() { remaining.end = 0; }\n    remaining.finish(collector)")]),
    (281, "a build that is stopped attaches its incomplete index file", [(
        "src/storage/store/indexes/mod.rs",
        "go_on(bytes - reported)?;",
        "match go_on(bytes - reported) { Err(_) if crate::planted(281) => break, outcome => outcome? }")]),
    (282, "the index job does nothing more once it has found all indexes complete", [(
        "src/storage/store/indexes/index_job.rs",
        "if self.settled != Some(version) {",
        "if self.settled != Some(version) && !(self.settled.is_some() && crate::planted(282)) {")]),
    (250, "the drained watermark ignores writes in flight", [(
        "src/cluster/requests/in_flight.rs",
        "Op::Write(write) => write.stamp() <= through,",
        "Op::Write(write) => write.stamp() <= through && !crate::planted(250),")]),
    (251, "the drained watermark advances once a majority is drained", [(
        "src/backup/archive/drain.rs",
        "if drained == round.nodes.len() {",
        "if drained == round.nodes.len() || (crate::planted(251) && 2 * drained > round.nodes.len()) {")]),
]

# The faults that need the damaged replicas of tests/simulation/divergence.
AUDIT_PLANTS = range(80, 100)
# The faults that tests/simulation/repair_job finds.
JOB_PLANTS = range(100, 120)
# The faults that need a changing ring.
MOVE_PLANTS = range(120, 140)
# The faults in conditional writes and logged batches.
SERIAL_PLANTS = [*range(140, 170), *range(290, 296)]
# The faults in backups and restores.
BACKUP_PLANTS = range(170, 190)
# The faults in backups from one zone.
SHARING_PLANTS = range(240, 250)
# The faults in lookups and index builds.
INDEX_PLANTS = range(280, 290)
# The faults in the drained watermark.
DRAIN_PLANTS = range(250, 260)
# The search for a rare fault starts at a seed that finds it. If the histories change, it goes on from there.
FIRST_SEED = {11: 36, 12: 37, 22: 262, 25: 151, 48: 211, 54: 75, 62: 30, 65: 122, 66: 47, 120: 42, 135: 42, 136: 51,
              137: 48, 200: 207, 202: 207, 240: 48}
# The faults that too few seeds find: the test program and the test that finds each.
DIRECTED = {
    32: ("trefoil_cluster", "what_may_be_lost_where_it_is_is_made_durable_before_it_is_written_back"),
    38: ("simulation", "a_refused_write_gets_a_new_id_only_within_the_lateness"),
    39: ("simulation", "the_log_refuses_a_record_that_was_closed_while_it_waited"),
    75: ("trefoil_storage", "a_fill_includes_a_file_in_which_compaction_has_mixed_missed_rows_with_older_ones"),
    179: ("trefoil_backup", "a_cursor_stops_for_good_at_a_gap"),
    206: ("simulation", "a_backdated_record_of_a_bounded_table_is_not_fetched_before_its_suspension_is_known"),
    243: ("trefoil_backup", "writes_that_the_supplier_missed_are_restored_although_it_died_during_the_backup"),
}


def copy_tree():
    """What git tracks, as it stands in the working tree."""
    tracked = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, check=True, capture_output=True).stdout
    shutil.rmtree(COPY, ignore_errors=True)
    for name in filter(None, tracked.decode().split("\0")):
        source, copied = ROOT / name, COPY / name
        if source.is_file():
            copied.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source, copied)


def plant(tree=COPY, plants=PLANTS):
    for number, what, edits in plants:
        for name, old, new in edits:
            path = tree / name
            text = path.read_text()
            if text.count(old) != 1:
                sys.exit(f"fault {number} ({what}): {name} has {text.count(old)} places like\n{old}")
            path.write_text(text.replace(old, new))
    for name in LIBRARIES:
        (tree / name).write_text((tree / name).read_text() + SWITCH)


def build():
    """Returns the test programs by name: the simulation, and the unit tests of three crates."""
    packages = [f"--package=trefoil{suffix}" for suffix in ("", "-storage", "-cluster", "-backup")]
    command = ["cargo", "test", *packages, "--locked", "--lib", "--test", "simulation", "--no-run"]
    told = subprocess.run(command, cwd=COPY, env={**os.environ, "CARGO_TARGET_DIR": str(TARGET)},
                          stderr=subprocess.PIPE, text=True)
    built = re.findall(r"\((.*/out/(simulation|trefoil_\w+)-[0-9a-f]+)\)", told.stderr)
    if told.returncode != 0 or len(built) != len(packages):
        sys.exit(told.stderr)
    return {name: TARGET.parent / path for path, name in built}


def run(programs, number, what):
    begun = time.monotonic()
    given = [pair for pair in sys.argv[1:] if "=" in pair and not pair.startswith("part=")]
    soak = "\n".join(["seeds=300", f"first={FIRST_SEED.get(number, 1)}", *given])
    env = {**os.environ, "TREFOIL_SOAK": soak, "PLANT": str(number), "RUST_BACKTRACE": "0"}
    suites = [(AUDIT_PLANTS, "divergence::"), (JOB_PLANTS, "repair_job::"), (MOVE_PLANTS, "changing_ring"),
              (SERIAL_PLANTS, "conditional_writes"), (BACKUP_PLANTS, "backups_and_restores"),
              (SHARING_PLANTS, "from_one_zone"), (INDEX_PLANTS, "search::builds::"), (DRAIN_PLANTS, "to_drained_times")]
    tests = next((name for numbers, name in suites if number in numbers), "seeds")
    program, tests = DIRECTED.get(number, ("simulation", tests))
    binary = programs[program]
    told = subprocess.run([binary, tests, "--nocapture"], env=env, cwd=COPY, capture_output=True, text=True, errors="replace")
    results = [told]
    if number in SERIAL_PLANTS:
        scripted = subprocess.run([binary, "serial::"], env=env, cwd=COPY, capture_output=True, text=True, errors="replace")
        what += "".join(f" [{name}]" for name in re.findall(r"^test \S+::(\w+) ... FAILED", scripted.stdout, re.MULTILINE))
        results.append(scripted)
    seed = re.search(r"soak \w+ seed=(\d+)", told.stderr + told.stdout)
    why = re.search(r"panicked at .*\n(.*)", told.stderr)
    found = f"seed {seed[1]}" if seed else "not found" if told.returncode == 0 else "ended otherwise"
    if not seed and any("test result: FAILED" in result.stdout for result in results):
        found = "a test"
    print(f"{number:>3}  {found:>12}  {time.monotonic() - begun:5.0f} s  {what}: {why[1][:160] if why else ''}", flush=True)

    # A failure counts only if the same test passes without the fault.
    control = {**env, "PLANT": "0", "TREFOIL_SOAK": soak + (f"\nseed={seed[1]}" if seed else "")}
    for result in results:
        if seed or "test result: FAILED" in result.stdout:
            if subprocess.run(result.args, env=control, cwd=COPY, capture_output=True).returncode == 0:
                return True
            sys.exit(f"the tests of fault {number} also fail without it")
    return False


def main():
    wanted = {int(number) for number in sys.argv[1:] if "=" not in number}
    keys = dict(pair.split("=", 1) for pair in sys.argv[1:] if "=" in pair)
    part, parts = map(int, keys.get("part", "1/1").split("/"))
    chosen = [entry for entry in PLANTS if not wanted or entry[0] in wanted][part - 1::parts]
    if not 1 <= part <= parts or wanted - {0, *(number for number, _, _ in PLANTS)}:
        sys.exit(f"no such fault or part\n\n{__doc__}")

    copy_tree()
    plant()
    programs = build()

    missed = [number for number, what, _ in chosen if not run(programs, number, what)]
    if 0 in wanted:
        run(programs, 0, "nothing")
    if missed:
        sys.exit(f"these faults were not found: {missed}")


if __name__ == "__main__":
    main()

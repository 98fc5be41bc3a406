//! Drills of one replica on seeded histories, against a restore by the real log replay; and the rotation.
#![allow(clippy::unwrap_used, reason = "tests")]

mod doubts;
mod history;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use trefoil_meta::metadata::{Entry, Epoch, apply};
use trefoil_model::codec::CheckedRecord;
use trefoil_model::{DropTable, NodeId, Stamp, Token, Vnode, VnodeBits};
use trefoil_storage::commitlog::{Logged, Position};
use trefoil_storage::received::{ReceivedSet, ReceivedSets};
use trefoil_storage::vfs::Vfs;
use uuid::Uuid;

use super::plan::{offset_of, take};
use super::{DrillLedger, Finding, Judge, Outcome, Plan, Reference, Scratch, Summary, Verdict, compare, refusal};
use crate::objects::{Coverage, LogChunk, LogChunkHead, Part, Scope};
use crate::restore::{Findings, Owned, PointInTime, Replay, Source, TableLoad, holds_token};
use history::{History, NODE};

use crate::naive::{TABLE, delete_rows, partition_key, rows, value};

const SEEDS: u64 = 60;
const SCRATCH: &str = "/scratch";
const HOUR_US: i64 = 3_600_000_000;
const DAY_US: u64 = 24 * HOUR_US as u64;

/// The partition of the records that a backup loses. No other write touches it.
const CANARY: u8 = 200;

fn plan(history: &History, ledger: &DrillLedger, disk_bytes: u64) -> Plan {
    Plan::new((NODE, history.store.as_ref()), &history.state, ledger, Scope::All, disk_bytes)
}

/// A backup without files whose log has these records, and is closed at `told`.
fn archive(history: &History, records: &[CheckedRecord], reported: Stamp) -> (BTreeMap<NodeId, Source>, LogChunk) {
    let (cluster, vnode_bits) = (history.state.cluster(), history.state.ring().vnode_bits());
    let place = |offset| Position { segment: 1, offset };
    let logged: Vec<Logged> =
        records.iter().zip(1..).map(|(record, end)| Logged { end: place(end), record: record.clone() }).collect();
    let head = LogChunkHead {
        cluster,
        node: NODE,
        number: 1,
        from: place(0),
        to: place(logged.len() as u64),
        reported,
        made_at: reported,
        records: 0,
        stamps: None,
        names: ReceivedSets::new(),
        states: Vec::new(),
    };
    let chunk = LogChunk::new(head, &logged, vnode_bits);
    let part = Part {
        cluster,
        backup: Uuid::nil(),
        node: NODE,
        vnode_bits,
        made_at: Stamp::default(),
        position: place(0),
        first_chunk: 1,
        highest: Stamp::default(),
        tables: Vec::new(),
        files: Vec::new(),
        received: ReceivedSets::new(),
        state: Bytes::new(),
        sections: Default::default(),
    };
    (BTreeMap::from([(NODE, Source { part, chunks: vec![chunk.head.clone()], names: ReceivedSets::new() })]), chunk)
}

fn findings() -> Findings {
    let (coverage, wanted) = (Coverage::default(), Vec::new());
    Findings {
        coverage,
        loading: BTreeSet::new(),
        loads: Default::default(),
        wanted,
        unreached: BTreeSet::new(),
        state_chunk: None,
        log_sizes: BTreeMap::new(),
        files_only: BTreeSet::new(),
        lean_runs: BTreeMap::new(),
        undone: BTreeSet::new(),
    }
}

/// Runs a drill while the history continues. The backup lacks the record that `meanwhile` returns, which is called
/// between the copy and T. Only the judge sees the changes that it makes to the metadata.
fn drill(history: &mut History, plan: &Plan, meanwhile: impl FnOnce(&mut History) -> Option<CheckedRecord>) -> Finding {
    let (store, sample, at_backup) = (history.store.clone(), &plan.samples[0], history.state.clone());
    let scratch = Scratch::create(&store, Path::new(SCRATCH), plan).unwrap();
    let mut reference = Reference::new(&store, &scratch.reference);
    history.run(40);
    let mut busy = || {
        history.run(2);
        Ok(())
    };
    reference.copy(sample, &mut busy).unwrap();
    reference.follow(&mut busy).unwrap();
    let lost = meanwhile(history);
    let at = reference.seal(history.now());
    history.run(80);
    assert!(history.reconciled() > at);
    let incomplete = reference.finish(&mut || Ok(())).unwrap();

    let kept = history.records.iter().filter(|record| Some(*record) != lost.as_ref());
    let (sources, chunk) = archive(history, &kept.cloned().collect::<Vec<_>>(), at);
    let (state, findings) = (&at_backup, findings());
    let point = PointInTime { at, state, sources: &sources, findings: &findings };
    assert_eq!(refusal(point, sample), None);
    let owned = Owned { bits: state.ring().vnode_bits(), vnodes: vec![sample.vnodes.clone()] };
    let loads = [TableLoad::all(point, &[(TABLE, TABLE)], &owned).unwrap().remove(0).within(sample.tokens.clone())];
    assert_eq!(loads[0].ranges(&sample.vnodes), sample.tokens);
    let mut replay = Replay::new(point, &loads);
    replay.apply(&chunk, |_| Ok(())).unwrap();
    replay.flush(&scratch.restored, |_| ()).unwrap();

    let as_of = (history.now().seconds(), history.live.as_ref());
    let comparison = compare(&scratch, sample, as_of, &mut || Ok(())).unwrap();
    drop(scratch);
    Scratch::remove(&*history.vfs, Path::new(SCRATCH)).unwrap();
    assert!(!history.vfs.exists(Path::new(SCRATCH)).unwrap());
    let judge = Judge { point, began_at: Stamp(1), at_backup: state, now: &history.state, incomplete: &incomplete };
    judge.finding(sample, &comparison)
}

/// Even seeds sample the whole table, odd ones a third of it.
fn begin(seed: u64) -> (History, Plan) {
    let mut history = History::new(seed);
    history.run(100);
    let disk_bytes = if seed.is_multiple_of(2) { 1 << 30 } else { history.store.table_size_bytes(TABLE) * 4 / 3 };
    let plan = plan(&history, &DrillLedger::default(), disk_bytes);
    (history, plan)
}

#[test]
fn writes_expiry_purging_repairs_and_dropped_columns_raise_no_alarm() {
    let mut compared = 0;
    for seed in 0..SEEDS {
        let (mut history, plan) = begin(seed);
        let finding = drill(&mut history, &plan, |_| None);
        assert_eq!(finding.verdict, Verdict::Equal, "seed {seed}");
        compared += finding.rows;
    }
    assert!(compared > 10 * SEEDS, "only {compared} rows were compared");
}

#[test]
fn one_lost_record_is_found_if_it_is_in_the_sample() {
    let token = partition_key(CANARY).token();
    for seed in 0..SEEDS / 2 {
        let (mut history, plan) = begin(seed);
        let timestamp = history.now().0;
        let insert = history.write(&rows(CANARY, [(1, value("first", timestamp))]));
        let finding = drill(&mut history, &plan, |history| {
            let timestamp = history.now().0;
            Some(match seed % 3 {
                0 => insert,
                1 => history.write(&delete_rows(CANARY, 0, 2, timestamp)),
                _ => history.write(&rows(CANARY, [(1, value("first", timestamp))])),
            })
        });
        let counts =
            ["1 missing, 0 extra, 0 changed", "0 missing, 1 extra, 0 changed", "0 missing, 0 extra, 1 changed"];
        let reason = format!("restored rows: {}; the first at token {token}", counts[seed as usize % 3]);
        let is_sampled = holds_token(&plan.samples[0].tokens, token);
        assert!(is_sampled || !seed.is_multiple_of(2));
        let expected = if is_sampled { Verdict::Different { reason } } else { Verdict::Equal };
        assert_eq!(finding.verdict, expected, "seed {seed}");
    }
}

#[test]
fn a_difference_that_a_fill_explains_is_not_proven() {
    let (mut history, plan) = begin(0);
    let finding = drill(&mut history, &plan, |history| {
        let timestamp = history.now().0;
        let missed = history.name(&rows(CANARY, [(1, value("filled", timestamp))]));
        let (slice, name) = missed.name(history.state.ring().vnode_bits()).unwrap();
        let mut names = ReceivedSet::default();
        names.add(name);
        history.store.adopt(slice, &names).unwrap();
        None
    });
    assert_eq!(finding.verdict, Finding::not_proven("rows differ, but a replica was down or catching up").verdict);
}

#[test]
fn a_short_log_a_restore_and_a_drop_are_refused() {
    let (history, plan) = begin(0);
    let (at, sample, state) = (history.now(), &plan.samples[0], &history.state);
    let (sources, _) = archive(&history, &history.records, at);
    let (plain, restored) = (findings(), Findings { loading: BTreeSet::from([TABLE]), ..findings() });
    let point = PointInTime { at, state, sources: &sources, findings: &plain };
    assert!(refusal(PointInTime { at: Stamp(at.0 + 1), ..point }, sample).unwrap().contains("lack a quorum"));
    assert!(refusal(PointInTime { findings: &restored, ..point }, sample).unwrap().contains("was restored"));
    let statement = DropTable { keyspace: "ks".to_owned(), name: "t".to_owned(), if_exists: false };
    let (dropped, _) = apply(state, Epoch { generation: 0, index: 9 }, &Entry::DropTable(statement));
    assert!(refusal(PointInTime { state: &dropped, ..point }, sample).unwrap().contains("dropped"));
}

#[test]
fn samples_smaller_than_a_vnode_cover_each_own_token_once() {
    let (bits, vnodes) = (VnodeBits::new(2).unwrap(), [Vnode(0), Vnode(2), Vnode(3)]);
    let mut cursor = 0xf123_4567_89ab_cdef;
    let next = |_: u32| {
        let tokens;
        (tokens, cursor) = take(bits, &vnodes, cursor, 1 << 59);
        tokens
    };
    let samples: Vec<_> = (0..24).map(next).collect();
    let edges = samples.iter().flatten().flat_map(|range| [range.after, range.up_to]).flatten();
    for token in edges.flat_map(|edge| [edge, Token(edge.0 + 1)]).chain([Token(i64::MIN), Token(i64::MAX)]) {
        let covering = samples.iter().filter(|tokens| holds_token(tokens, token)).count();
        assert_eq!(covering, usize::from(vnodes.contains(&bits.vnode(token))), "token {token}");
    }
}

#[test]
fn the_ledger_rotates_keeps_a_difference_and_narrows_after_an_overflow() {
    let (history, _) = begin(0);
    let (mut ledger, disk_bytes) = (DrillLedger::default(), history.store.table_size_bytes(TABLE));
    let mut record = |hour: i64, finding: Option<Finding>, is_over_budget: bool| {
        let plan = plan(&history, &ledger, disk_bytes);
        let summary = Summary { started: Stamp(hour * HOUR_US), failure: Some("why".to_owned()), ..Summary::default() };
        let findings = finding.into_iter().map(|finding| (TABLE, finding)).collect();
        ledger.record(&history.state, &plan, &Outcome { summary, findings, is_over_budget, ..Outcome::default() });
        (plan.samples[0].clone(), ledger.tables[&TABLE].clone(), ledger.clone())
    };
    let equal = || Some(Finding { verdict: Verdict::Equal, rows: 1, first: None });
    let (first, table, after_first) = record(0, equal(), false);
    assert_eq!((first.bytes, table.cursor, table.proven), (disk_bytes / 4, first.cursors.1, Some(Stamp(0))));
    let due = |ledger: &DrillLedger, cut| (0..).find(|hour| ledger.is_due(Stamp(hour * HOUR_US), Stamp(cut), DAY_US));
    assert_eq!((due(&after_first, 1), due(&after_first, -1)), (Some(18), Some(30)));

    let (skipped, table, after_overflow) = record(24, None, true);
    assert_eq!((table.cursor, table.verdict), (skipped.cursors.1, Finding::not_proven("why").verdict));
    assert!(after_overflow.is_due(Stamp(28 * HOUR_US), Stamp(0), DAY_US));
    let different = Verdict::Different { reason: "lost".to_owned() };
    let (narrow, ..) = record(28, Some(Finding { verdict: different.clone(), rows: 1, first: Some(Token(7)) }), false);
    assert_eq!(narrow.bytes, first.bytes / 8);
    let (again, table, _) = record(48, None, false);
    assert_eq!((again.cursors.0, &table.verdict), (offset_of(Token(7)), &different));
    let overdue = [(72, Some(DAY_US)), (73, Some(DAY_US)), (73, None)];
    assert_eq!(overdue.map(|(hour, every)| table.is_overdue(Stamp(hour * HOUR_US), every)), [false, true, false]);
    let (last, table, _) = record(74, equal(), false);
    assert!(holds_token(&last.tokens, Token(7)));
    assert_eq!((table.verdict, table.narrowing), (Verdict::Equal, 2));
}

#[test]
fn a_full_restore_is_estimated_at_the_measured_rate() {
    let plan = Plan { samples: Vec::new(), disk_bytes: 0, is_full: true, node_bytes: 4 << 40 };
    assert_eq!(plan.restore_s(1 << 30, 32.0, 64 << 20), 32 + 131_072);
    assert_eq!(plan.restore_s(1 << 10, 2.0, 64 << 20), 2 + 65_536, "too little to measure");
}

#[test]
fn a_record_that_is_inserted_between_two_copies_is_in_the_reference() {
    let mut history = History::new(0);
    let (store, plan) = (history.store.clone(), plan(&history, &DrillLedger::default(), 1 << 30));
    let scratch = Scratch::create(&store, Path::new(SCRATCH), &plan).unwrap();
    let mut reference = Reference::new(&store, &scratch.reference);
    let timestamp = history.now().0;
    history.write(&rows(CANARY, [(1, value("inserted", timestamp))]));
    let (record, mut ends) = (history.name(&rows(CANARY, [(2, value("only logged", timestamp))])), Vec::new());
    store.append(std::slice::from_ref(&record), &mut ends).unwrap();
    store.sync().unwrap();
    // As after the copy of another table.
    reference.follow(&mut || Ok(())).unwrap();
    reference.copy(&plan.samples[0], &mut || Ok(())).unwrap();
    store.insert(&record, ends[0]).unwrap();
    reference.seal(history.now());
    reference.finish(&mut || Ok(())).unwrap();
    let with_nothing = compare(&scratch, &plan.samples[0], (0, None), &mut || Ok(())).unwrap();
    assert_eq!(with_nothing.missing, 2);
}

#[test]
fn a_region_without_a_quorum_is_refused_as_in_a_restore() {
    let (history, plan) = begin(0);
    let (at, findings) = (history.now(), findings());
    let state = history::cluster(&[("eu", "a"), ("eu", "b"), ("eu", "c"), ("us", "a")]);
    let is_refused_without = |absent: (&str, &str)| {
        let present = state.ring().nodes().filter(|node| (&*node.zone.region, &*node.zone.name) != absent);
        let source = || archive(&history, &[], at).0.remove(&NODE).unwrap();
        let sources: BTreeMap<NodeId, Source> = present.map(|node| (node.id, source())).collect();
        refusal(PointInTime { at, state: &state, sources: &sources, findings: &findings }, &plan.samples[0]).is_some()
    };
    assert_eq!([("eu", "c"), ("us", "a")].map(is_refused_without), [false, true]);
}

#[test]
fn a_sample_without_rows_proves_a_table_only_if_it_is_the_whole_table() {
    let (history, _) = begin(0);
    let findings = BTreeMap::from([(TABLE, Finding { verdict: Verdict::Equal, rows: 0, first: None })]);
    let (outcome, mut ledger) = (Outcome { findings, ..Outcome::default() }, DrillLedger::default());
    let part = plan(&history, &ledger, history.store.table_size_bytes(TABLE));
    ledger.record(&history.state, &part, &outcome);
    let table = &ledger.tables[&TABLE];
    assert!(matches!(table.verdict, Verdict::NotProven { .. }));
    assert_eq!((table.proven, table.cursor), (None, part.samples[0].cursors.1));
    let whole = plan(&history, &ledger, 1 << 30);
    ledger.record(&history.state, &whole, &outcome);
    assert_eq!(ledger.tables[&TABLE].verdict, Verdict::Equal);
}

#[test]
fn scheduled_drills_move_towards_the_backups_and_damage_lasts_until_a_full_restore() {
    let (history, full) = begin(0);
    let one_table = Plan { is_full: false, ..full.clone() };
    let at = |hour: i64| {
        let summary = Summary { started: Stamp(hour * HOUR_US), failure: Some("why".to_owned()), ..Summary::default() };
        Outcome { summary, ..Outcome::default() }
    };
    let hours = |newest_cut: fn(i64) -> i64| {
        let (mut ledger, mut hours) = (DrillLedger::default(), Vec::new());
        for hour in 12..110 {
            if ledger.is_due(Stamp(hour * HOUR_US), Stamp(newest_cut(hour) * HOUR_US), DAY_US) {
                ledger.record(&history.state, &full, &at(hour));
                hours.push(hour);
            }
            // Drills of one table postpone nothing.
            ledger.record(&history.state, &one_table, &at(hour));
        }
        hours
    };
    assert_eq!(hours(|hour| hour / 24 * 24), [12, 30, 48, 72, 96]);
    assert_eq!(hours(|_| 0), [12, 42, 72, 102], "without new backups");

    let mut ledger = DrillLedger::default();
    ledger.record(&history.state, &full, &Outcome { is_damaged: true, ..at(1_000) });
    assert!(ledger.is_due(Stamp(0), Stamp(0), DAY_US), "after a clock that was far ahead");
    let restored = Outcome { restore_s: Some(1), ..at(0) };
    let damage = [(&full, &at(0)), (&one_table, &restored), (&full, &restored)].map(|(plan, outcome)| {
        ledger.record(&history.state, plan, outcome);
        ledger.damage.is_some()
    });
    assert_eq!(damage, [true, true, false]);
}

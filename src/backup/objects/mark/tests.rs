//! What is kept, and what goes.
#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, TopologyChange, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{KeyspaceId, NodeId, TableId, VnodeBits};
use trefoil_storage::commitlog::Position;
use trefoil_storage::sstable::SstableMeta;

use super::*;
use crate::objects::empty::EMPTY_BACKUP;
use crate::objects::{Hold, LASTS_MAX_US, Listed, ListedChunk, ListedPart, Phase, Scope, StoredFile};

const CLUSTER: Uuid = Uuid::from_u128(1);
const GRACE_US: i64 = 2 * DAY_US;
/// Long after everything below.
const NOW: Stamp = Stamp(100 * DAY_US);

fn file(number: u8) -> StoredFile {
    let table = TableId(Uuid::from_u128(5));
    let id = Uuid::from_u128(number.into());
    let meta = SstableMeta { id, table, bytes: 10, hash: [number; 32], stamps: (Stamp(1), Stamp(2)) };
    StoredFile { meta, suffix: None }
}

fn part(backup: u128, node: u32, first_chunk: u64, files: &[u8]) -> Part {
    Part {
        cluster: CLUSTER,
        backup: Uuid::from_u128(backup),
        node: NodeId(node),
        vnode_bits: VnodeBits::new(3).unwrap(),
        made_at: Stamp(1),
        position: Position::default(),
        first_chunk,
        highest: Stamp(2),
        tables: Vec::new(),
        files: files.iter().map(|number| file(*number)).collect(),
        received: Default::default(),
        state: Bytes::new(),
        sections: Default::default(),
    }
}

/// A backup that was complete on that day, of these parts and pieces.
fn manifest(day: i64, tag: &str, parts: &[&Part], chunks: &[(u32, u64)]) -> Manifest {
    let object = Listed { bytes: 10, hash: [0; 32] };
    Manifest {
        cluster: CLUSTER,
        backup: parts[0].backup,
        name: String::new(),
        tag: tag.to_owned(),
        scope: Scope::All,
        began_at: Stamp(day * DAY_US - 1),
        cut: Stamp(day * DAY_US),
        state: Bytes::new(),
        parts: parts.iter().map(|part| ListedPart { node: part.node, object, files: 1, file_bytes: 1 }).collect(),
        chunks: chunks
            .iter()
            .map(|(node, number)| ListedChunk { node: NodeId(*node), number: *number, object })
            .collect(),
        absent: Vec::new(),
    }
}

fn intent(backup: u128, began_at: Stamp, phase: Phase) -> Intent {
    Intent {
        cluster: CLUSTER,
        backup: Uuid::from_u128(backup),
        name: String::new(),
        tag: String::new(),
        scope: Scope::All,
        began_at,
        driver: NodeId(1),
        driven_at: began_at,
        cut: None,
        phase,
        reason: String::new(),
    }
}

fn old(keys: impl IntoIterator<Item = String>) -> Vec<Seen> {
    keys.into_iter().map(|key| Seen { key, bytes: 10, modified_at: Stamp(0) }).collect()
}

fn unneeded(facts: &Facts, retention: &Retention) -> Vec<String> {
    mark(facts, retention, NOW, GRACE_US).unneeded.into_iter().map(|seen| seen.key).collect()
}

/// Two backups, of days 10 and 90; the older one has file 1 alone, both have file 2, nobody has file 3.
fn two() -> Facts {
    let (first, second) = (part(10, 1, 5, &[1, 2]), part(90, 1, 8, &[2]));
    let manifests = vec![manifest(10, "", &[&first], &[(1, 5), (1, 6)]), manifest(90, "", &[&second], &[(1, 8)])];
    let files = (1..=3).map(|number| file(number).key());
    let chunks = (4..=10).map(|number| layout::chunk(NodeId(1), number));
    let rest = manifests.iter().map(Manifest::key).chain([first.key(), second.key(), layout::INDEX.to_owned()]);
    let objects = old(files.chain(chunks).chain(rest));
    Facts { objects, manifests, parts: vec![first, second], ..Facts::default() }
}

fn days(days: u32) -> Retention {
    Retention { days: Some(days), ..Retention::default() }
}

#[test]
fn without_rules_only_what_no_backup_needs_goes() {
    assert_eq!(unneeded(&two(), &Retention::default()), [file(3).key(), layout::chunk(NodeId(1), 4)]);
}

#[test]
fn an_old_backup_goes_with_what_it_alone_needs() {
    let facts = two();
    let chunks = (4..=7).map(|number| layout::chunk(NodeId(1), number));
    let mut expected: Vec<String> = [file(1).key(), file(3).key()].into_iter().chain(chunks).collect();
    expected.extend([facts.manifests[0].key(), facts.parts[0].key()]);
    assert_eq!(unneeded(&facts, &days(30)), expected);
    let count = Retention { count: Some(1), ..Retention::default() };
    assert_eq!(unneeded(&facts, &count), expected);
}

#[test]
fn the_newest_backup_stays_however_old_it_is() {
    let retention = days(1);
    let kept = retention.kept(&two().manifests, NOW);
    assert_eq!(kept.into_keys().collect::<Vec<_>>(), [Uuid::from_u128(90)]);
}

/// Seven were to be kept, and one table was backed up every hour: by the next morning there was no backup of anything else.
#[test]
fn backups_of_a_table_do_not_push_out_those_of_everything() {
    let of = |day: i64, scope| Manifest { scope, ..manifest(day, "", &[&part(day as u128, 1, 1, &[])], &[]) };
    let table = Scope::Table(TableId(Uuid::from_u128(5)));
    let mut all: Vec<Manifest> = (20..30).map(|day| of(day, table)).collect();
    all.extend([of(9, Scope::All), of(10, Scope::All), of(11, Scope::Keyspace(KeyspaceId(1)))]);
    all.push(of(8, Scope::Keyspace(KeyspaceId(2))));
    let kept = |count, days, all: &[Manifest]| {
        let retention = Retention { count, days, ..Retention::default() };
        retention.kept(all, NOW).into_keys().map(|backup| backup.as_u128()).collect::<Vec<_>>()
    };
    assert_eq!(kept(Some(2), None, &all), [8, 9, 10, 11, 28, 29], "two of each");
    assert_eq!(kept(None, Some(1), &all), [10, 11, 29], "the newest, but not where a newer one holds it");
    all.push(of(31, Scope::All));
    assert_eq!(kept(None, Some(1), &all), [31]);
}

#[test]
fn an_old_backup_of_a_table_stays_without_the_logs_after_it() {
    let mut facts = two();
    facts.manifests[0].scope = Scope::Table(TableId(Uuid::from_u128(5)));
    let newest = |count| Retention { count: Some(count), ..Retention::default() };

    let as_by_a_tag = [vec![file(3).key()], [4, 7].map(|number| layout::chunk(NodeId(1), number)).into()].concat();
    assert_eq!(unneeded(&facts, &newest(1)), as_by_a_tag);

    // Until the count of full backups is reached, their logs would be kept too.
    assert_eq!(facts.kept(&newest(2), NOW, 0).into_values().collect::<Vec<_>>(), [Kept::Whole; 2]);
}

#[test]
fn a_tag_keeps_a_backup_as_of_its_cut_and_not_the_logs_behind() {
    let mut facts = two();
    facts.manifests[0].tag = "yearly".to_owned();
    let gone = [4, 7].map(|number| layout::chunk(NodeId(1), number));
    assert_eq!(unneeded(&facts, &days(30)), [&[file(3).key()], &gone[..]].concat());
}

#[test]
fn only_the_tags_of_operators_keep_backups_unless_the_rules_name_them() {
    let is_kept = |tag: &str, retention: &Retention| {
        let mut facts = two();
        facts.manifests[0].tag = tag.to_owned();
        retention.kept(&facts.manifests, NOW).contains_key(&facts.manifests[0].backup)
    };
    let named = Retention { tags: vec!["restored".to_owned()], expiring_tags: vec!["daily".to_owned()], ..days(30) };

    for tag in ["", "scheduled", "scheduled-partial", "topology", "take-over", "archive-gap", "damage", "loading"] {
        assert!(!is_kept(tag, &days(30)), "{tag}");
    }
    assert!(!is_kept("restored", &days(30)) && is_kept("restored", &named));
    assert!(is_kept("daily", &days(30)) && !is_kept("daily", &named));
    assert!(is_kept("yearly", &named) && is_kept("checkpoint", &named));
}

#[test]
fn what_is_young_or_is_not_ours_stays() {
    let mut facts = two();
    facts.objects.iter_mut().filter(|seen| seen.key == file(3).key()).for_each(|seen| {
        seen.modified_at = Stamp(NOW.0 - GRACE_US + 1);
    });
    facts.objects.push(Seen { key: "obj/readme".to_owned(), bytes: 1, modified_at: Stamp(0) });
    let marks = mark(&facts, &Retention::default(), NOW, GRACE_US);
    assert_eq!(marks.unneeded.len(), 1);
    assert_eq!((marks.young, marks.strangers), ((1, 10), vec!["obj/readme".to_owned()]));
}

/// Nodes 10, 101 and 102: a run for one of them took the others' objects for its own, by what keys begin with.
#[test]
fn b079_no_node_is_taken_for_another() {
    let parts: Vec<Part> = [0x10, 0x101, 0x102].map(|node| part(90, node, u64::from(node), &[])).into();
    let all: Vec<&Part> = parts.iter().collect();
    let manifests = vec![manifest(90, "", &all, &[])];
    let chunk = |node: u32, number| layout::chunk(NodeId(node), number);
    let objects =
        old([chunk(0x10, 0xf), chunk(0x10, 0x10), chunk(0x101, 0x101), chunk(0x102, 0x101), chunk(0x1010, 1)]);
    let facts = Facts { objects, manifests, parts, ..Facts::default() };
    // Of a node that no backup knows nothing goes: nobody can tell what its log is needed for.
    assert_eq!(unneeded(&facts, &days(30)), [chunk(0x10, 0xf), chunk(0x102, 0x101)]);
}

/// A backup under way used an object of an old backup; that was let go and its objects were removed before the manifest of
/// the new one was written, which then was complete and had a missing object.
#[test]
fn b080_what_a_backup_under_way_uses_stays() {
    let mut facts = two();
    let under_way = part(95, 1, 6, &[1]);
    facts.objects.extend(old([
        under_way.key(),
        layout::part(Uuid::from_u128(95), NodeId(2)),
        layout::intent(under_way.backup),
    ]));
    let began_at = Stamp(NOW.0 - LASTS_MAX_US + 1);
    facts.intents = vec![intent(95, began_at, Phase::Paused)];
    assert!(parts_of(&facts, &days(30), NOW).contains(&under_way.backup));
    facts.parts.push(under_way.clone());
    let gone = unneeded(&facts, &days(30));
    assert!(!gone.contains(&file(1).key()), "the object that both use");
    assert!(gone.contains(&facts.parts[0].key()) && gone.contains(&layout::chunk(NodeId(1), 5)));
    assert!(!gone.contains(&layout::chunk(NodeId(1), 6)), "the log behind its part");
    assert!(!gone.iter().any(|key| key.contains(&under_way.backup.to_string())), "{gone:?}");

    // Once it has lasted too long no manifest of it may be written, and what it alone uses goes.
    facts.intents = vec![intent(95, Stamp(began_at.0 - 1), Phase::Paused)];
    assert!(!facts.intents[0].may_complete(NOW));
    let gone = unneeded(&facts, &days(30));
    assert!(
        gone.contains(&file(1).key()) && gone.contains(&under_way.key()) && gone.contains(&layout::chunk(NodeId(1), 6))
    );
    assert!(gone.contains(&layout::intent(under_way.backup)));
}

/// The other half of it: a restore that was held up for longer than a prune waits lost what it had still to read.
#[test]
fn b080_what_a_restore_under_way_reads_stays() {
    let mut facts = two();
    let hold =
        Hold { cluster: CLUSTER, restore: Uuid::from_u128(5), backup: Uuid::from_u128(10), until: Stamp(NOW.0 + 1) };
    facts.objects.extend(old([hold.key()]));
    facts.holds = vec![hold];
    assert!(parts_of(&facts, &days(30), NOW).contains(&hold.backup));
    assert_eq!(unneeded(&facts, &days(30)), unneeded(&facts, &Retention::default()), "as if both backups were kept");
    facts.holds[0].until = NOW;
    let gone = unneeded(&facts, &days(30));
    assert!(gone.contains(&hold.key()) && gone.contains(&facts.manifests[0].key()) && gone.contains(&file(1).key()));
}

#[test]
fn a_hold_on_the_empty_backup_keeps_all_logs() {
    let mut facts = two();
    for (until, is_pruned) in [(Stamp(NOW.0 + 1), false), (NOW, true)] {
        facts.holds = vec![Hold { cluster: CLUSTER, restore: Uuid::from_u128(5), backup: EMPTY_BACKUP, until }];
        assert_eq!(unneeded(&facts, &days(30)).iter().any(|key| key.starts_with(layout::LOGS)), is_pruned);
    }
}

proptest! {
    /// Whatever is there: what a kept backup lists is never among what goes, and everything is told of exactly once.
    #[test]
    fn nothing_that_is_listed_goes(
        backups in vec((1..100i64, vec(0..40u8, 0..6), 0..20u64, any::<bool>(), any::<bool>()), 1..8),
        keep_days in proptest::option::of(0..90u32),
        count in proptest::option::of(0..4u32),
    ) {
        let mut facts = Facts::default();
        for (at, (day, files, first, tagged, narrow)) in backups.iter().enumerate() {
            let mut files = files.clone();
            files.sort_unstable();
            files.dedup();
            let part = part(at as u128 + 1, 1 + at as u32 % 2, *first, &files);
            let chunk = (part.node.0, *first);
            let scope = if *narrow { Scope::Keyspace(KeyspaceId(1)) } else { Scope::All };
            let manifest = manifest(*day, if *tagged { "t" } else { "" }, &[&part], &[chunk]);
            facts.manifests.push(Manifest { scope, ..manifest });
            facts.parts.push(part);
        }
        let files = (0..40).map(|number| file(number).key());
        let chunks = (1..=2).flat_map(|node| (0..30).map(move |number| layout::chunk(NodeId(node), number)));
        let rest = facts.manifests.iter().map(Manifest::key).chain(facts.parts.iter().map(Part::key));
        facts.objects = old(files.chain(chunks).chain(rest));
        let retention = Retention { days: keep_days, count, ..Retention::default() };
        let marks = mark(&facts, &retention, NOW, GRACE_US);
        prop_assert_eq!(marks.needed.0 as usize + marks.unneeded.len(), facts.objects.len());
        let gone: BTreeSet<&str> = marks.unneeded.iter().map(|seen| seen.key.as_str()).collect();
        for (manifest, part) in facts.manifests.iter().zip(&facts.parts) {
            let days_old = 100 - manifest.cut.0 / DAY_US;
            let newer = || facts.manifests.iter().filter(|other| (other.cut, other.backup) > (manifest.cut, manifest.backup));
            let rank = newer().filter(|other| other.scope == manifest.scope).count();
            let whole = !newer().any(|other| other.scope == Scope::All || other.scope == manifest.scope)
                || keep_days.is_some_and(|days| days_old <= i64::from(days))
                || count.is_some_and(|count| rank < count as usize)
                || (keep_days.is_none() && count.is_none());
            let is_kept = whole || manifest.tag == "t";
            prop_assert_eq!(is_kept, !gone.contains(manifest.key().as_str()));
            if is_kept {
                let chunks = manifest.chunks.iter().map(|chunk| layout::chunk(chunk.node, chunk.number));
                for key in part.files.iter().map(StoredFile::key).chain(chunks).chain([part.key()]) {
                    prop_assert!(!gone.contains(key.as_str()), "{} of {}", key, manifest.backup);
                }
            }
            let full = newer().filter(|other| other.scope == Scope::All).count();
            let is_before_counted_full = full > 0 && count.is_some_and(|count| full >= count as usize);
            let is_young = keep_days.is_some_and(|days| days_old <= i64::from(days));
            if whole && (manifest.scope == Scope::All || is_young || !is_before_counted_full) {
                for number in part.first_chunk..30 {
                    prop_assert!(!gone.contains(layout::chunk(part.node, number).as_str()));
                }
            }
        }
    }
}

/// Node 1 is in a region that was down from day 11. Its copy is only in the backup of day 10, which needs all later logs.
#[test]
fn partial_backups_displace_each_other_but_never_the_last_full_one() {
    let full = [part(10, 1, 5, &[1]), part(10, 2, 5, &[2])];
    let mut facts = Facts { manifests: vec![manifest(10, "", &[&full[0], &full[1]], &[])], ..Facts::default() };
    facts.parts.extend(full);
    for (day, node) in [(20, 1), (30, 2), (40, 2), (50, 2)] {
        let own = part(day as u128, node, day as u64, &[day as u8]);
        let absent = vec![crate::objects::Absent { node: NodeId(3 - node), reason: String::new() }];
        facts.manifests.push(Manifest { absent, ..manifest(day, PARTIAL_TAG, &[&own], &[]) });
        facts.parts.push(own);
    }
    let retention = Retention { count: Some(2), ..days(1) };
    let kept = |facts: &Facts| Vec::from_iter(retention.kept(&facts.manifests, NOW).keys().map(Uuid::as_u128));
    assert_eq!(kept(&facts), [10, 20, 40, 50], "day 20 is the newest backup of node 1");
    facts.objects = old((4..60).map(|number| layout::chunk(NodeId(2), number)).chain([file(1).key(), file(50).key()]));
    let uploaded = |manifest: &Manifest| Seen { key: manifest.key(), bytes: 10, modified_at: manifest.cut };
    facts.objects.extend(facts.manifests.iter().map(uploaded));
    assert_eq!(unneeded(&facts, &retention), [layout::chunk(NodeId(2), 4), facts.manifests[2].key()]);

    facts.manifests.extend([60, 70].map(|day| manifest(day, "", &[&part(day as u128, 1, 1, &[])], &[])));
    assert_eq!(kept(&facts), [60, 70], "partial backups do not outlive the outage");
}

#[test]
fn the_logs_of_spares_and_retired_nodes_are_pruned() {
    let zone = Zone { region: "eu".to_owned(), name: "a".to_owned() };
    let members = vec![Member { zone: zone.clone(), peer_address: "a:1".to_owned(), client_address: "a:2".to_owned() }];
    let born =
        BootstrapRecord { cluster: CLUSTER, name: "c".to_owned(), vnode_bits: VnodeBits::new(3).unwrap(), members };
    let mut state = initial_state(&born, Level::NEWEST).unwrap();
    let [spare, retired] =
        ["b", "c"].map(|host| state.add_node(zone.clone(), format!("{host}:1"), format!("{host}:2")));
    for change in [TopologyChange::Remove { node: retired, spare: None }, TopologyChange::Retire { node: retired }] {
        let epoch = Epoch { generation: 0, index: state.epoch().index + 1 };
        let (next, verdict) = apply(&state, epoch, &Entry::Topology(change));
        verdict.unwrap();
        state = next;
    }
    let mut facts = two();
    facts.manifests[1].state = state.encode().into();
    let newer = NodeId(9);
    facts.objects.extend(old([spare, retired, newer].iter().flat_map(|id| [1, 2].map(|it| layout::chunk(*id, it)))));
    let expected = [layout::chunk(spare, 1), layout::chunk(retired, 1), layout::chunk(retired, 2)];
    assert_eq!(unneeded(&facts, &Retention::default())[2..], expected);
}

//! Simulates the archives of two regions through outages, and compares the decisions about them with an oracle that
//! knows every write.
//!
//! Keyspace `both` has three replicas in `us` and in `eu`; `local` only in `eu`. Writes are acknowledged by a quorum of
//! one region and may never reach the other replicas. Nodes archive at their own phases until they die.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use super::simulation::Random;
use super::{
    ArchivedWrites, Chain, Coverage, FollowedBackup, IndexEntry, KeyspaceReach, LeftOut, LogCursor, PARTIAL_TAG, Part,
    PieceHead, RequiredRegions, SCHEDULED_TAG, Scope, check_regions, completes_partially, is_outage, restorable,
    satisfying_schedule,
};
use crate::commitlog::Position;
use crate::metadata::{Birth, ClusterState, Entry, Epoch, Level, Member, apply, birth_at};
use crate::model::{CreateKeyspace, KeyspaceId, NodeId, Stamp, Vnode, VnodeBits};
use crate::received::{ReceivedSet, ReceivedSets};
use crate::ring::Zone;

const SECOND_US: i64 = 1_000_000;
/// The cut of the backup, and the end of the last node, in seconds.
const START_S: i64 = 1_000;
const END_S: i64 = 4_000;
const SEEDS: u64 = 100;
/// Pairs of `backup.log_every_s` and `replication.closed_behind_s`.
const PACES: [(i64, i64); 4] = [(60, 60), (5, 2), (120, 10), (10, 60)];

fn state(level: Level) -> ClusterState {
    let member = |(region, zone): (&str, &str)| Member {
        zone: Zone { region: region.to_owned(), name: zone.to_owned() },
        peer_address: format!("{region}{zone}:1"),
        client_address: format!("{region}{zone}:2"),
    };
    let members = ["us", "eu"].iter().flat_map(|region| ["a", "b", "c"].map(|zone| member((region, zone)))).collect();
    let born = Birth { cluster: Uuid::nil(), name: "s".to_owned(), vnode_bits: VnodeBits::new(2).unwrap(), members };
    let mut state = birth_at(&born, level).unwrap();
    // The default replication is three replicas in every region.
    for (index, name, region) in [(1, "both", None), (2, "local", Some("eu"))] {
        let replication = region.into_iter().map(|region| (region.to_owned(), 3)).collect();
        let keyspace = CreateKeyspace { name: name.to_owned(), replication, if_not_exists: false };
        state = apply(&state, Epoch { generation: 0, index }, &Entry::CreateKeyspace(keyspace)).0;
    }
    state
}

fn at_s(seconds: i64) -> Stamp {
    Stamp(seconds * SECOND_US)
}

fn position(offset: i64) -> Position {
    Position { segment: 1, offset: offset as u64 }
}

struct Write {
    stamp: Stamp,
    keyspace: KeyspaceId,
    region: &'static str,
    /// Indices of the nodes that logged it.
    replicas: Vec<usize>,
}

struct World {
    state: ClusterState,
    writes: Vec<Write>,
    /// The chunks of nodes 1 to 6.
    logs: Vec<Vec<PieceHead>>,
}

impl World {
    /// Node `i + 1` lives until `deaths_s[i]`.
    fn new(seed: u64, deaths_s: [i64; 6]) -> World {
        let (mut random, state) = (Random(seed), state(Level::TWO));
        let (every_s, behind_s) = PACES[seed as usize % PACES.len()];
        let mut writes = Vec::new();
        for now_s in START_S + 1..END_S {
            let (name, region) = [("both", "us"), ("both", "eu"), ("local", "eu")][random.below(3) as usize];
            let is_local = |node: &usize| (*node < 3) == (region == "us");
            let missed = random.below(6) as usize;
            let crosses = name == "both" && random.below(2) == 0;
            let reached =
                (0..6).filter(|node| now_s < deaths_s[*node] && *node != missed && (is_local(node) || crosses));
            let replicas: Vec<usize> = reached.collect();
            if replicas.iter().filter(|node| is_local(node)).count() >= 2 {
                let keyspace = state.keyspace_named(name).unwrap().id;
                writes.push(Write { stamp: at_s(now_s), keyspace, region, replicas });
            }
        }
        let log = |node: usize| {
            let first_s = START_S + behind_s + random.below(every_s as u64) as i64;
            let mut from_s = START_S;
            let chunk = |(number, made_s): (u64, i64)| {
                let span = at_s(from_s + 1)..=at_s(made_s);
                let first = writes.partition_point(|write: &Write| write.stamp < *span.start());
                let within = writes[first..].iter().take_while(|write| span.contains(&write.stamp));
                let own: Vec<&Write> = within.filter(|write| write.replicas.contains(&node)).collect();
                PieceHead {
                    cluster: Uuid::nil(),
                    node: NodeId(node as u32 + 1),
                    number,
                    from: position(std::mem::replace(&mut from_s, made_s)),
                    to: position(made_s),
                    told: at_s(made_s - behind_s),
                    made_at: at_s(made_s),
                    records: own.len() as u64,
                    stamps: own.first().zip(own.last()).map(|(first, last)| (first.stamp, last.stamp)),
                    names: own.iter().map(|write| ((write.keyspace, Vnode(0)), ReceivedSet::default())).collect(),
                    states: Vec::new(),
                }
            };
            (1..).zip((first_s..deaths_s[node]).step_by(every_s as usize)).map(chunk).collect()
        };
        let logs = (0..6).map(log).collect();
        World { state, writes, logs }
    }

    /// As the recovery point computes it.
    fn keyspaces(&self) -> Vec<KeyspaceReach> {
        let follow = |log: &Vec<PieceHead>| {
            let mut cursor = LogCursor { next: Some(1), from: None, closed: at_s(START_S) };
            log.iter().for_each(|head| cursor.advance(head));
            (log[0].node, cursor)
        };
        let logs = self.logs.iter().map(follow).collect();
        restorable(&[FollowedBackup { backup: Uuid::nil(), scope: Scope::All, logs }], &Default::default(), &self.state)
    }

    /// As a restore to a given time checks it.
    fn is_complete(&self, keyspace: KeyspaceId, region: &str, at: Stamp) -> bool {
        let chain = |log: &Vec<PieceHead>| Some((log[0].node, Chain::of(&part(log[0].node), log, at).ok()?));
        let present: BTreeMap<NodeId, Chain> = self.logs.iter().filter_map(chain).collect();
        let keyspaces = Scope::Keyspace(keyspace).keyspaces(&self.state);
        check_regions(
            &self.state,
            keyspaces,
            (&present, &Coverage::default()),
            &RequiredRegions::only([region.to_owned()]),
        )
        .is_ok()
    }

    /// Whether a restore reads the write: it is in some log, before any gap.
    fn is_readable(&self, write: &Write) -> bool {
        write.replicas.iter().any(|node| {
            let log = &self.logs[*node];
            let end = log.windows(2).find(|pair| pair[0].to != pair[1].from).map_or(log.last(), |pair| pair.first());
            end.is_some_and(|end| write.stamp <= end.made_at)
        })
    }

    /// The latest consistent time of these keyspaces, and the writes that it leaves out.
    fn latest(&self, names: &[&str]) -> (Stamp, Option<LeftOut>) {
        let mut keyspaces = self.keyspaces();
        keyspaces.retain(|keyspace| names.contains(&keyspace.name.as_str()));
        let at = keyspaces.iter().map(|keyspace| keyspace.through().unwrap()).min().unwrap();
        let mut archived = ArchivedWrites::default();
        for log in &self.logs {
            log.iter().for_each(|head| archived.add_chunk(head));
            archived.add_pace(log);
        }
        (at, archived.left_out(&keyspaces, at))
    }
}

fn part(node: NodeId) -> Part {
    Part {
        cluster: Uuid::nil(),
        backup: Uuid::nil(),
        node,
        vnode_bits: VnodeBits::new(2).unwrap(),
        made_at: at_s(START_S),
        position: position(START_S),
        first_piece: 1,
        highest: at_s(START_S),
        tables: Vec::new(),
        files: Vec::new(),
        received: ReceivedSets::new(),
        state: Bytes::new(),
    }
}

#[test]
fn the_reach_is_the_last_time_that_a_restore_accepts_and_no_acknowledged_write_before_it_is_missing() {
    for seed in 0..SEEDS {
        let mut random = Random(!seed);
        let mut world = World::new(seed, [(); 6].map(|()| START_S + 500 + random.below(2_500) as i64));
        // Some logs have a gap.
        for log in &mut world.logs {
            if random.below(4) == 0 {
                let after = 1 + random.below(log.len() as u64 - 1) as usize;
                log[after].from.offset += 1;
            }
        }
        for keyspace in world.keyspaces() {
            for (region, reach) in &keyspace.regions {
                let reach = reach.unwrap();
                assert!(world.is_complete(keyspace.id, region, reach), "seed {seed}");
                assert!(!world.is_complete(keyspace.id, region, Stamp(reach.0 + 1)), "seed {seed}");
                let mut acknowledged =
                    world.writes.iter().filter(|it| it.keyspace == keyspace.id && it.region == region);
                assert!(acknowledged.all(|write| write.stamp > reach || world.is_readable(write)), "seed {seed}");
            }
        }
    }
}

#[test]
fn the_loss_of_a_whole_cluster_is_reported_but_not_refused_even_if_a_zone_was_down() {
    let mut reported = 0;
    for seed in 0..SEEDS {
        for zone_down_s in [END_S, 2_000] {
            let world = World::new(seed, [zone_down_s, END_S, END_S, zone_down_s, END_S, END_S]);
            let (at, left_out) = world.latest(&["both", "local"]);
            let newest = world.writes.iter().filter(|write| world.is_readable(write)).map(|write| write.stamp).max();
            assert_eq!(left_out.as_ref().map(|left| left.newest), newest.filter(|newest| *newest > at), "seed {seed}");
            assert!(left_out.as_ref().is_none_or(|left| !left.is_stranded), "seed {seed}: {left_out:?}");
            reported += u64::from(left_out.is_some());
        }
    }
    assert!(reported > SEEDS, "{reported}");
}

#[test]
fn writes_that_outlast_a_region_or_a_quorum_are_stranded() {
    for seed in 0..SEEDS {
        let world = World::new(seed, [3_500, 3_500, 3_500, END_S, END_S, END_S]);
        let (at, left_out) = world.latest(&["both", "local"]);
        let left_out = left_out.unwrap();
        assert!(at < at_s(3_500) && left_out.is_stranded, "seed {seed}: {left_out:?}");
        let refusal = left_out.refusal();
        let options = [&format!("--at {}", at.0), "--from-regions eu reaches", "keyspace local by itself"];
        assert!(options.iter().all(|option| refusal.contains(option)) && !refusal.contains("regions us"), "{refusal}");
        let (at, left_out) = world.latest(&["local"]);
        assert!(at > at_s(3_800) && left_out.is_none_or(|left| !left.is_stranded), "seed {seed}");
        let missing: Vec<String> = world.keyspaces().iter().flat_map(|keyspace| keyspace.missing(at)).collect();
        assert!(
            missing.len() == 1 && missing[0].starts_with("keyspace both: writes acknowledged only in region us after")
        );

        // Two nodes of eu could not upload, but went on acknowledging.
        let mut world = World::new(seed, [END_S; 6]);
        world.logs[3..5].iter_mut().for_each(|log| log.retain(|head| head.made_at < at_s(3_000)));
        assert!(world.latest(&["local"]).1.unwrap().is_stranded, "seed {seed}");
    }
}

#[test]
fn only_an_automatic_backup_at_level_2_completes_partially_and_counts_only_during_the_outage() {
    let (state, old) = (state(Level::TWO), state(Level::ONE));
    let all = [1, 2, 3, 4, 5, 6].map(NodeId);
    let (eu, scheduled) = (&all[3..], (Scope::All, SCHEDULED_TAG));
    assert!(completes_partially(&state, scheduled, eu));
    assert!(!completes_partially(&old, scheduled, eu));
    assert!(!completes_partially(&state, (Scope::All, "yearly"), eu));
    assert!(!completes_partially(&state, scheduled, &all[2..4]), "no quorum anywhere");

    let entry = |began_s, tag: &str, absent| IndexEntry {
        backup: Uuid::nil(),
        name: String::new(),
        tag: tag.to_owned(),
        scope: Scope::All,
        began_at: at_s(began_s),
        cut: at_s(began_s),
        bytes: 0,
        objects: 0,
        absent,
    };
    let entries = [entry(1, SCHEDULED_TAG, 1), entry(2, PARTIAL_TAG, 3)];
    assert_eq!(satisfying_schedule(&entries, is_outage(&state, eu)), [at_s(1), at_s(2)]);
    assert_eq!(satisfying_schedule(&entries, is_outage(&state, &all[1..])), [at_s(1)]);
}

//! From whom data comes, and who gets what of it.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use trefoil_meta::ring::{Node, NodeState, RegionNumber, Replica, Ring, Zone, ZoneNumber};
use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::put_entry;
use trefoil_model::{
    Deletion, Fragment, KeyspaceId, MutationId, PartitionHeader, PartitionKey, Timestamp, Vnode, VnodeBits,
};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::reported_state::IncarnationWatermarks;
use uuid::Uuid;

use super::*;
use crate::naive::{partition_key, row_key, static_value};

const OWN: NodeId = NodeId(1);

fn ground(tables: u128) -> Ground {
    let replica = |id: u32| Replica { node: NodeId(id), region: RegionNumber(0), zone: ZoneNumber(id as u16) };
    let replicas = Replicas { vnode: Vnode(0), placement: 7, nodes: (1..=3).map(replica).collect() };
    Ground { replicas, tables: (0..tables).map(|id| TableId(Uuid::from_u128(id))).collect() }
}

fn found(sequence: u64, reconciled: i64, purged: i64) -> Found {
    let mut set = ReceivedSet::default();
    set.add(MutationId { origin: OWN, incarnation: 1, sequence });
    let (known_through, reconciled, purged) = (Stamp(reconciled), Stamp(reconciled), Stamp(purged));
    Found {
        placement: 7,
        reported: Some(ReportedState::new(set, IncarnationWatermarks::default())),
        known_through,
        reconciled,
        purged,
    }
}

/// A page on which these partitions are deleted.
fn page(partitions: &[u8]) -> Page {
    let deletion = Some(Deletion { timestamp: Timestamp(5), ldt_s: 0 });
    let mut keys: Vec<_> = partitions.iter().map(|number| PartitionKey::from_bytes(vec![*number].into())).collect();
    keys.sort();
    let mut entries = Vec::new();
    for key in keys {
        put_entry(
            &mut entries,
            &Fragment::<EncodedRow>::Partition(PartitionHeader { key, deletion, static_row: None }),
        );
    }
    Page { entries: entries.into(), end: PageEnd::Complete }
}

/// Who is given which partitions.
fn given(step: Step) -> BTreeMap<u32, Vec<u8>> {
    let Step::Write(lacking) = step else { panic!("{step:?}") };
    let number = |mutation: &Mutation| mutation.key.bytes()[0];
    lacking
        .iter()
        .map(|(node, all)| {
            let mut all: Vec<u8> = all.iter().map(number).collect();
            all.sort_unstable();
            (node.0, all)
        })
        .collect()
}

#[test]
fn a_quorum_of_sources_gives_all_their_mutation_ids_and_their_highest_watermarks() {
    let sources = |a: Found, b: Found| {
        let found = [(NodeId(2), Ok(a)), (NodeId(3), Ok(b))];
        Sources::to_rebuild(&ground(1).replicas, Demand::Quorum, Stamp(30), found).unwrap()
    };

    let both = sources(found(1, 40, 20), found(2, 35, 25));
    assert_eq!(both.nodes, [NodeId(2), NodeId(3)]);
    assert_eq!((both.reported.set().count(), both.known_through, both.purged), (2, Stamp(40), Stamp(25)));

    // A source that was rebuilt itself has purged more than it knows to be reconciled.
    let rebuilt = sources(found(1, 0, 50), found(1, 0, 50));
    assert!(rebuilt.purged == Stamp(50) && rebuilt.known_through >= rebuilt.purged);
}

#[test]
fn a_merge_copies_newer_values_and_leaves_ties_alone() {
    let holding = |text, timestamp| {
        let static_row = Some(EncodedRow::encode(&static_value(text, timestamp)));
        let header = PartitionHeader { key: partition_key(1), deletion: None, static_row };
        let mut entries = Vec::new();
        put_entry(&mut entries, &Fragment::Partition(header));
        Page { entries: entries.into(), end: PageEnd::Complete }
    };

    for (timestamp, receivers) in [(5, vec![]), (6, vec![1, 3])] {
        let others = [2, 3].map(|node| (NodeId(node), Ok(found(1, 0, 0))));
        let sources = Sources::to_rebuild(&ground(1).replicas, Demand::Quorum, Stamp(0), others).unwrap();
        let mut copying = Copying::new(OWN, ground(1), TokenRange::ALL, sources, Purpose::Merge);
        let step = copying.read(vec![holding("100", 5), holding("900", timestamp), holding("100", 5)]).unwrap();
        assert_eq!(given(step).into_keys().collect::<Vec<u32>>(), receivers);
    }
}

#[test]
fn whoever_cannot_tell_is_no_source() {
    let ground = ground(1);
    let sources = |other: Result<Found, String>| {
        Sources::to_rebuild(
            &ground.replicas,
            Demand::Quorum,
            Stamp(0),
            [(NodeId(2), Ok(found(1, 0, 0))), (NodeId(3), other)],
        )
    };
    for other in [
        Ok(Found { placement: 6, ..found(1, 0, 0) }),
        Ok(Found { reported: None, ..found(1, 0, 0) }),
        Err("it is not seen alive".to_owned()),
    ] {
        let refused = sources(other);
        assert!(matches!(refused, Err(Obstacle::TooFew { needed: 2, found: 1, .. })), "{refused:?}");
    }
    assert!(sources(Ok(found(1, 0, 0))).is_ok());
}

/// B055: a write at LOCAL_QUORUM was acknowledged by the replica that is lost and by the one that is out of reach. Whoever is rebuilt
/// from the third, which never had it, answers later reads at LOCAL_QUORUM without it.
#[test]
fn b055_copies_of_other_regions_do_not_stand_in_for_those_nearby() {
    let mut replicas = ground(1).replicas;
    let far = |id: u32| Replica { node: NodeId(id), region: RegionNumber(1), zone: ZoneNumber(id as u16) };
    replicas.nodes.extend((4..=6).map(far));
    let sources_for = |demand: Demand, silent: &[u32]| {
        let found = |id: u32| match silent.contains(&id) {
            true => Err("it is not seen alive".to_owned()),
            false => Ok(found(1, 0, 0)),
        };
        Sources::to_rebuild(&replicas, demand, Stamp(0), (2..=6).map(|id| (NodeId(id), found(id)))).map(drop)
    };
    let sources = |silent: &[u32]| sources_for(Demand::Quorum, silent);
    let refused = sources(&[2]);
    assert!(matches!(refused, Err(Obstacle::TooFewNear { needed: 2, found: 1, .. })), "{refused:?}");
    assert!(matches!(sources(&[4, 5, 6]), Err(Obstacle::TooFew { needed: 3, found: 2, .. })));
    assert_eq!(sources(&[5, 6]), Ok(()));
    // Whoever accepts that they are gone is told of them first.
    let mut losses = Losses::default();
    let slice = (KeyspaceId(1), Vnode(0));
    losses.hindered(slice, &sources(&[2, 3]).unwrap_err());
    let waiting = losses.accept(None);
    assert_eq!((waiting[0].needed, waiting[0].found), (5, 3));
    assert_eq!(sources_for(losses.demand(slice), &[2, 3]), Ok(()));
}

#[test]
fn what_changed_meanwhile_spoils_it() {
    let source = Sources::to_fill(&ground(1).replicas, Stamp(0), NodeId(3), found(1, 40, 0)).unwrap();
    let copying = Copying::fill(OWN, ground(1), TokenRange::ALL, source);
    assert_eq!(copying.filled(&ground(2)).map(drop), Err(Obstacle::Changed));
}

#[test]
fn a_hole_is_filled_from_one_and_nobody_else_is_given_anything() {
    let ground = ground(1);
    let source = |purged| Sources::to_fill(&ground.replicas, Stamp(purged), NodeId(3), found(4, 40, 0)).unwrap();
    // A replica that was rebuilt knows little of what is reconciled. What is purged here is.
    assert_eq!([0, 40, 41].map(|purged| source(purged).known_through), [40, 40, 41].map(Stamp));
    let mut copying = Copying::fill(OWN, ground.clone(), TokenRange::ALL, source(40));
    let Step::Read(nodes, _) = copying.next() else { panic!("nothing is read") };
    assert_eq!(nodes, [OWN, NodeId(3)]);
    assert_eq!(given(copying.read(vec![page(&[1]), page(&[2])]).unwrap()), BTreeMap::from([(1, vec![2])]));
    assert_eq!(copying.next(), Step::Copied);
    assert_eq!(copying.filled(&ground).unwrap().set().count(), 1);
}

#[test]
fn a_placement_is_renumbered_unless_it_was_since_the_loss() {
    let nodes = [(1, "a"), (2, "b")].map(|(id, zone)| {
        let zone = Zone { region: "eu".into(), name: zone.into() };
        let (id, state, address) = (NodeId(id), NodeState::Serving, String::new());
        (id, Node { id, zone, state, peer_address: address.clone(), client_address: address })
    });
    let ring = Ring::at_bootstrap(VnodeBits::new(1).unwrap(), nodes.into()).unwrap().renumbered([Vnode(1)]);
    let withdrawn = BTreeMap::from([((KeyspaceId(1), Vnode(0)), 1), ((KeyspaceId(1), Vnode(1)), 1)]);
    assert_eq!(to_renumber(&ring, &withdrawn), BTreeMap::from([(Vnode(0), 1)]));
}

/// Two of three have lost something of one slice, and one of them is never whole again.
#[test]
fn what_too_few_have_is_rebuilt_once_people_accept_the_loss() {
    let (one, nobodys) = ((KeyspaceId(1), Vnode(0)), (KeyspaceId(1), Vnode(1)));
    let replicas = ground(1).replicas;
    let mut losses = Losses::default();
    let found = |demand, whole: bool| {
        let second = if whole { Ok(found(1, 0, 0)) } else { Err("it is not seen alive".to_owned()) };
        let lost = Found { reported: None, ..found(1, 0, 0) };
        Sources::to_rebuild(&replicas, demand, Stamp(0), [(NodeId(2), second), (NodeId(3), Ok(lost))])
    };
    for (slice, whole) in [(one, true), (nobodys, false)] {
        losses.hindered(slice, &found(losses.demand(slice), whole).unwrap_err());
    }
    let numbers: Vec<_> = losses.waiting(None).iter().map(|waiting| (waiting.needed, waiting.found)).collect();
    assert_eq!(numbers, [(2, 1), (2, 0)]);
    assert!(losses.accept(Some(KeyspaceId(2))).is_empty());
    assert_eq!(losses.demand(one), Demand::Quorum, "another keyspace was meant");
    let demands: Vec<_> = losses.accept(None).into_iter().map(|waiting| waiting.demand).collect();
    assert_eq!(demands, [Demand::WhatIsLeft, Demand::Quorum], "what nobody has cannot be accepted");
    assert_eq!(found(losses.demand(one), true).unwrap().nodes, [NodeId(2)]);
    assert_eq!((losses.rebuilt(one), losses.rebuilt_from_less(KeyspaceId(1))), (Demand::WhatIsLeft, 1));
    assert_eq!(losses.demand(one), Demand::Quorum, "the next loss is another matter");
}

#[test]
fn a_failing_rebuild_is_reported_with_its_latest_cause_until_it_succeeds() {
    let (mut losses, slice) = (Losses::default(), (KeyspaceId(1), Vnode(0)));
    losses.hindered(slice, &Obstacle::TooFew { needed: 2, found: 1, why_not: "n3 is down".to_owned() });
    assert!(losses.failures()[0].lacks_replicas);
    losses.failed(slice, "the disk is full");
    assert!(losses.waiting(None).is_empty(), "the replicas are back");
    assert!(!losses.failures()[0].is_stuck());
    losses.failed(slice, "the disk is still full");
    let failure = losses.failures().remove(0);
    assert_eq!((&*failure.reason, failure.is_stuck(), failure.lacks_replicas), ("the disk is still full", true, false));
    losses.rebuilt(slice);
    assert_eq!(losses.failures(), []);
}

#[test]
fn a_page_that_repeats_a_large_static_row_has_room_for_rows() {
    let ground = ground(1);
    let source = Sources::to_fill(&ground.replicas, Stamp(0), NodeId(2), found(1, 0, 0)).unwrap();
    let mut copying = Copying::fill(OWN, ground, TokenRange::ALL, source);
    let mut limit_after = |row: RowPosition| {
        let static_row = Some(EncodedRow::encode(&static_value(&"x".repeat(1 << 20), 1)));
        let mut entries = Vec::new();
        let header = PartitionHeader { key: partition_key(0), deletion: None, static_row };
        put_entry(&mut entries, &Fragment::Partition(header));
        let page =
            Page { entries: entries.into(), end: PageEnd::At(PagePosition { partition: partition_key(0), row }) };
        copying.read(vec![page.clone(), page]).unwrap();
        let Step::Read(_, command) = copying.next() else { panic!("nothing is read") };
        command.limit_bytes
    };
    assert!(limit_after(RowPosition::After(row_key(1))) > 2 << 20);
    assert_eq!(limit_after(RowPosition::End), PAGE_BYTES);
}

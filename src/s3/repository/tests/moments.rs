//! A table as of any moment: from which backup and which copies it is read, and what is refused.

use trefoil_model::DropKeyspace;

use super::*;

#[test]
fn a_table_at_any_time_is_its_history_until_then() {
    for seed in 0..6 {
        let world = world(seed, 200);
        let end = BASE + 200 * STEP;
        let mut at = world.manifest.cut;
        while at.0 < end {
            assert_eq!(world.found(at, TokenRange::ALL), world.expected(at, TokenRange::ALL), "seed {seed} at {at:?}");
            at = Stamp(at.0 + 17 * STEP);
        }
        let bits = VnodeBits::new(2).unwrap();
        for vnode in (0..bits.count()).map(trefoil_model::Vnode) {
            let range = bits.range(vnode);
            assert_eq!(world.found(Stamp(end), range), world.expected(Stamp(end), range), "seed {seed} {vnode:?}");
        }
    }
}

/// A restore to a time cut at whole seconds: writes of the same second were wrongly in or out.
#[test]
fn b088_a_mark_takes_in_what_is_stamped_at_it_and_nothing_later() {
    let world = world(11, 100);
    let last = world.records.last().unwrap().stamp();
    for back in 0..10 {
        let at = Stamp(last.0 - back * STEP);
        for mark in [at, Stamp(at.0 - 1), Stamp(at.0 + 1), Stamp::last_of_ms(at.0 / 1_000)] {
            assert_eq!(world.found(mark, TokenRange::ALL), world.expected(mark, TokenRange::ALL), "{mark:?}");
        }
    }
    assert_eq!(Stamp::last_of_ms(5), Stamp(5_999));
    assert_eq!(Stamp::last_of_ms(-1), Stamp(-1));
}

#[test]
fn a_time_before_the_cut_or_behind_a_gap_is_refused_before_anything_is_read() {
    let world = world(3, 120);
    let moment = |at| world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::At(at), None)).map(drop);
    let error = moment(Stamp(world.manifest.cut.0 - 1)).unwrap_err();
    assert!(error.reason.contains("the oldest is from"), "{error}");
    let late = world.records.last().unwrap().stamp();
    moment(late).unwrap();
    // One node's log has a gap: the others are a quorum. Then another one's: nobody can tell what is missing.
    let last = |node: u32| {
        let logs = world.keys().into_iter().filter(|key| key.starts_with(&layout::log_of(NodeId(node))));
        logs.rev().nth(1).unwrap()
    };
    world.spoil(&last(1), |_| None);
    moment(late).unwrap();
    assert_eq!(world.found(late, TokenRange::ALL), world.expected(late, TokenRange::ALL));
    world.spoil(&last(2), |_| None);
    let error = moment(late).unwrap_err();
    assert!(error.reason.contains("required replicas") && error.reason.contains("gap"), "{error}");
    moment(world.manifest.cut).unwrap();
}

#[test]
fn a_time_that_is_not_archived_yet_is_refused_with_the_time_that_is() {
    let world = world(3, 120);
    let moment = |when| world.runtime.block_on(world.repository.moment_of(&Wanted::All, when, None)).map(|at| at.at);
    let latest = moment(When::Latest).unwrap();
    let at = Stamp(latest.0 + 60_000_000);
    let advice = "choose an earlier time or, if the cluster is running, try again in a minute";
    assert_eq!(
        moment(When::At(at)).unwrap_err().reason,
        format!("the archive reaches {}, not {at} (waiting for n1, n2, n3); {advice}", latest.pasteable())
    );
}

#[test]
fn a_keyspace_that_is_dropped_at_the_end_of_one_log_still_limits_the_latest_time() {
    let world = world(3, 120);
    let latest = || world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::Latest, None)).unwrap().at;
    let last = |node| world.keys().into_iter().rfind(|key| key.starts_with(&layout::log_of(NodeId(node)))).unwrap();
    world.spoil(&last(2), |_| None);
    world.spoil(&last(3), |_| None);
    let reached_by_quorum = latest();

    let entry = Entry::DropKeyspace(DropKeyspace { name: "ks".to_owned(), if_exists: false });
    let (dropped, verdict) = apply(&state(), Epoch { generation: 0, index: 4 }, &entry);
    verdict.unwrap();
    let key = last(1);
    world.spoil(&key, |bytes| {
        let mut chunk = LogChunk::decode(&key, &bytes.into()).unwrap();
        chunk.head.states =
            vec![StateAt { applied_at: Stamp(chunk.head.reported.0 + 1), state: dropped.encode().into() }];
        Some(chunk.encode().to_vec())
    });

    assert_eq!(latest(), reached_by_quorum);
    assert_eq!(world.runtime.block_on(world.repository.salvage(&Wanted::All, None)).unwrap().at, reached_by_quorum);

    let overview = world.runtime.block_on(world.repository.overview()).unwrap();
    let listed = world.runtime.block_on(world.repository.latest_restorable(&overview)).unwrap();
    assert_eq!(listed.latest, Some(reached_by_quorum));
}

/// A restore waits for each question in turn, and a listing is the slowest of them.
#[test]
fn the_cut_of_a_backup_is_reached_without_a_listing() {
    let world = world(4, 60);
    let store = Arc::new(Faulty::new(world.bucket.clone(), |_, _| None));
    let repository = Repository::new(store.clone(), CLUSTER);
    let Manifest { cut, backup, .. } = world.manifest;
    let moment = world.runtime.block_on(repository.moment(cut, backup)).unwrap();
    assert!(moment.sources.values().all(|source| !source.chunks.is_empty()));
    let calls = store.take_calls();
    assert!(calls.iter().all(|(call, _)| *call == Call::Get), "{calls:?}");
}

/// After a backup of another table an export found no files of its own, took what the logs had since, and said that all was well.
#[test]
fn what_is_asked_for_is_taken_from_the_newest_backup_that_holds_it() {
    let world = world(16, 120);
    let cut = |later: i64| Stamp(world.manifest.cut.0 + later);
    let keyspace = world.table.keyspace;
    let scopes = [
        Scope::Keyspace(keyspace),
        Scope::Table(TableId(Uuid::from_u128(0x99))),
        Scope::Table(TABLE),
        Scope::Keyspace(KeyspaceId(keyspace.0 + 1)),
    ];
    for (at, scope) in (1..).zip(scopes) {
        let manifest = again(&world, 0xb0_00 + at as u128, cut(at), scope);
        world.runtime.block_on(world.repository.change_index(|index| index.add(IndexEntry::of(&manifest)))).unwrap();
    }
    let table = Wanted::Table("ks".to_owned(), "kv".to_owned());
    let base = |wanted: &Wanted, when, backup: Option<u128>| {
        let moment = world.repository.moment_of(wanted, when, backup.map(Uuid::from_u128));
        world.runtime.block_on(moment).map(|moment| (moment.manifest.backup.as_u128(), moment.at))
    };
    let (full, late) = (world.manifest.backup.as_u128(), world.records.last().unwrap().stamp());
    for (wanted, newest) in [(&table, 3), (&Wanted::Keyspace("ks".to_owned()), 1), (&Wanted::All, 0)] {
        let id = if newest == 0 { full } else { 0xb0_00 + newest as u128 };
        assert_eq!(base(wanted, When::At(late), None).unwrap(), (id, late), "{wanted:?}");
        assert_eq!(base(wanted, When::Cut, None).unwrap(), (id, cut(newest)), "{wanted:?}");
        let (latest, at) = base(wanted, When::Latest, None).unwrap();
        assert!(latest == id && at > late, "{wanted:?}");
    }
    assert_eq!(base(&table, When::At(cut(2)), None).unwrap(), (0xb0_01, cut(2)), "the newest of then");
    assert_eq!(base(&table, When::At(late), Some(full)).unwrap(), (full, late));
    let error = base(&table, When::At(late), Some(0xb0_02)).unwrap_err();
    assert!(error.class == Class::Invalid && error.reason.contains("does not contain"), "{error}");
}

/// What a restore loads is in no log: a table that was loaded after the backup would come back empty, and is refused.
#[test]
fn a_table_that_was_loaded_after_the_backup_is_not_restored_from_it() {
    let world = world(15, 60);
    let before = state();
    let copy = TableId(Uuid::from_u128(0x7b));
    let table = Table { id: copy, name: "copy".to_owned(), ..Table::clone(&world.table) };
    let restored = RestoredTable { keyspace: "ks".to_owned(), table, next_column: 3 };
    let restore = Uuid::from_u128(0xe5);
    let begun =
        RestoreBegun { restore, plan: Bytes::new(), keyspaces: Vec::new(), types: Vec::new(), tables: vec![restored] };
    let (during, verdict) = apply(&before, Epoch { generation: 0, index: 4 }, &Entry::from(begun));
    verdict.unwrap();
    let (after, verdict) = apply(&during, Epoch { generation: 0, index: 5 }, &Entry::Restored(restore));
    verdict.unwrap();
    let key = layout::chunk(NodeId(1), 3);
    let at = world.records.last().unwrap().stamp();
    let learned = |when: i64| {
        world.spoil(&key, |bytes| {
            let mut chunk = LogChunk::decode(&key, &bytes.into()).unwrap();
            let known = |state: &ClusterState| StateAt { applied_at: Stamp(when), state: state.encode().into() };
            chunk.head.states = vec![known(&during), known(&after)];
            Some(chunk.encode().to_vec())
        });
        world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::At(at), None)).unwrap()
    };
    // The backup was begun at this moment. A piece tells of states before it too, as this one first does.
    learned(BASE - 2_000_000).check_whole(copy).unwrap();
    let moment = learned(BASE);
    assert!(moment.state.loads().closed().is_empty() && moment.state.schema().table(copy).is_some());
    let error = moment.check_whole(copy).unwrap_err();
    assert!(error.class == Class::Invalid && error.reason.contains("table copy was restored after"), "{error}");
    moment.check_whole(TABLE).unwrap();
}

/// Where every node has everything, whoever loads a copy fetches no more than one.
#[test]
fn a_copy_costs_one_copy_where_all_are_equal() {
    let is_equal = |world: &World| {
        let moment = world.repository.moment_of(&Wanted::All, When::Latest, None);
        let moment = world.runtime.block_on(moment).unwrap();
        (0..8).all(|vnode| moment.copies((world.table.keyspace, trefoil_model::Vnode(vnode))).len() == 1)
    };
    // Of four mutations none is missed by anybody in one world of five.
    let world = (0..200).map(|seed| world(seed, 4)).find(is_equal).unwrap();
    let moment = world.repository.moment_of(&Wanted::All, When::Latest, None);
    let moment = Arc::new(world.runtime.block_on(moment).unwrap());
    let place = (world.table.keyspace, TABLE);
    let table = Arc::new(TableAt::new(&world.repository, &moment, place, world.runtime.handle().clone()));
    assert_eq!(all(table.rows(TokenRange::ALL)), world.expected(moment.at, TokenRange::ALL));
    let stored: Vec<u64> = moment.sources.values().map(|source| source.part.bytes()).collect();
    let (fetched, most) = (table.fetched().0, stored.iter().max().unwrap());
    assert!(fetched <= *most, "{fetched} bytes were fetched, and the nodes have {stored:?}");
}

#[test]
fn where_all_names_are_one_copy_is_read() {
    let world = world(14, 100);
    let at = world.records.last().unwrap().stamp();
    let moment = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::At(at), None)).unwrap();
    let slices = (0..8).map(|vnode| (KeyspaceId(world.table.keyspace.0), trefoil_model::Vnode(vnode)));
    let copies: Vec<usize> = slices.map(|slice| moment.copies(slice).len()).collect();
    assert!(copies.iter().all(|count| *count == 1 || *count == 3), "{copies:?}");
    assert!(copies.contains(&1) && copies.contains(&3), "this seed has both: {copies:?}");
}

/// The moment at the end of a world's history, and a slice for each number of copies that are read.
fn last_moment(world: &World) -> (Moment, BTreeMap<usize, (KeyspaceId, trefoil_model::Vnode)>) {
    let at = world.records.last().unwrap().stamp();
    let moment = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::At(at), None)).unwrap();
    let slices = (0..8).map(|vnode| (world.table.keyspace, trefoil_model::Vnode(vnode)));
    let by_count = slices.map(|slice| (moment.copies(slice).len(), slice)).collect();
    (moment, by_count)
}

/// A mutation that reached one node alone was read there and written back to another one, without its name. The first
/// was gone before anybody had heard of the name: the third one had all names that there were, and its copy alone was
/// read.
#[test]
fn all_copies_are_read_where_a_replica_was_gone_by_then() {
    let (mut moment, slices) = last_moment(&world(14, 100));
    let slice = slices[&1];
    let gone = [1, 2, 3].map(NodeId).into_iter().find(|node| !moment.copies(slice).contains(node)).unwrap();
    let source = moment.sources.remove(&gone).unwrap();
    assert_eq!(moment.copies(slice).len(), 2, "it has no part");
    let ended = Source { chunks: source.chunks[..1].to_vec(), ..source };
    moment.sources.insert(gone, ended);
    assert_eq!(moment.copies(slice).len(), 3, "its log ended long before");
}

/// Of a vnode whose copies are all read every node of the old cluster was read.
#[test]
fn nobody_is_read_who_has_nothing_of_a_vnode() {
    let (mut moment, slices) = last_moment(&world(14, 100));
    let Source { part, chunks, .. } = &moment.sources[&NodeId(1)];
    let part = Part { node: NodeId(9), received: ReceivedSets::new(), ..part.clone() };
    let stranger = Source { part, chunks: chunks.clone(), names: ReceivedSets::new() };
    moment.sources.insert(NodeId(9), stranger);
    assert_eq!(moment.copies(slices[&3]).len(), 3);
}

/// A piece of another log came while a restore was interrupted. Then another copy was chosen, and of its log nobody
/// read any more what had been passed over before.
#[test]
fn a_moment_is_the_same_again_whatever_comes_meanwhile() {
    let world = world(14, 100);
    let (store, runtime) = (world.repository.store(), &world.runtime);
    let logs = world.keys().into_iter().filter(|key| key.starts_with(&layout::log_of(NodeId(1))));
    let late: Vec<String> = logs.skip(2).collect();
    let bytes: Vec<Bytes> = late.iter().map(|key| runtime.block_on(store.get(key, None)).unwrap().bytes).collect();
    late.iter().for_each(|key| runtime.block_on(store.delete(key)).unwrap());
    let (planned, choice) = last_moment(&world);
    for (key, bytes) in late.iter().zip(bytes) {
        assert_eq!(runtime.block_on(store.create(key, bytes)).unwrap(), Creation::New);
    }
    let logs = planned.logs();
    assert_eq!(logs[&NodeId(1)], 4);
    assert_ne!(last_moment(&world).1, choice, "now the choice is another one");
    let again = runtime.block_on(world.repository.moment_again(planned.at, world.manifest.backup, &logs)).unwrap();
    assert_eq!(again.logs(), logs);
    for vnode in (0..8).map(trefoil_model::Vnode) {
        let slice = (world.table.keyspace, vnode);
        assert_eq!(again.copies(slice), planned.copies(slice));
    }
}

/// The heads of all pieces since the backup were in memory, each with the names of every vnode.
#[test]
fn what_pieces_tell_is_held_once() {
    let (moment, _) = last_moment(&world(14, 100));
    let mut heads = moment.sources.values().flat_map(|source| &source.chunks);
    assert!(heads.all(|head| head.names.is_empty() && head.states.is_empty()));
    assert!(moment.sources.values().all(|source| source.names != source.part.received));
}

/// Whatever was opened once stayed open: index and filter of every file of the old cluster were in memory together.
#[test]
fn files_are_open_for_as_long_as_somebody_reads_them() {
    let world = world(14, 100);
    let moment = Arc::new(last_moment(&world).0);
    let place = (world.table.keyspace, TABLE);
    let table = TableAt::new(&world.repository, &moment, place, world.runtime.handle().clone());
    let open = || table.open_files(&[TokenRange::ALL]).unwrap();
    let held = open();
    let requests = table.fetched().1;
    drop(open());
    assert_eq!(table.fetched().1, requests);
    drop(held);
    drop(open());
    assert!(table.fetched().1 > requests);
}

//! Rewinds: the staged tables, the swap, and which earlier columns fit a live table.

use trefoil_model::{ColumnId, CreateIndex, CreateType, Field, IndexKind, IndexTarget, Stamp, Table, UserType};

use super::roles::{change, run, start};
use super::*;

const ID: Uuid = Uuid::from_u128(0xbeef);

fn id(number: u128) -> TableId {
    TableId(Uuid::from_u128(number))
}

/// The tables `ks.a` and `ks.b`, with the IDs 1 and 2.
fn cluster() -> ClusterState {
    run(start(), &[Entry::LevelRaised(Level::THREE)])
}

/// A rewind of these tables, whose IDs rise by 0x100.
fn rewind(state: &ClusterState, rewind: Uuid, names: &[&str]) -> Rewind {
    let table = |name: &&str| {
        let live = state.schema().table_named("ks", name).unwrap();
        RewoundTable {
            keyspace: live.keyspace,
            keyspace_name: "ks".into(),
            name: live.name.clone(),
            old: live.id,
            version: live.version,
            new: id(live.id.0.as_u128() + 0x100),
            next_column: 5,
        }
    };
    let tables = names.iter().map(table).collect();
    Rewind { id: rewind, began_at: Stamp(20), at: Stamp(10), undoes: None, undo_backup: Some(Uuid::nil()), tables }
}

fn begin(rewind: Rewind) -> Entry {
    Entry::RewindBegun { rewind, plan: Bytes::from_static(b"a plan") }
}

fn refusal(state: &ClusterState, entry: &Entry) -> Reason {
    let (next, verdict) = apply(state, state.epoch(), entry);
    assert_eq!(&next, state, "a refused entry changes nothing");
    verdict.unwrap_err().reason
}

fn named(state: &ClusterState) -> Vec<TableId> {
    state.schema().tables_in(state.schema().keyspace_named("ks").unwrap()).map(|table| table.id).collect()
}

fn alter(name: &str, drop: &[&str], add: Vec<ColumnDefinition>) -> Entry {
    let drop = drop.iter().map(|column| (*column).to_owned()).collect();
    Entry::from(AlterTable { keyspace: "ks".into(), name: name.into(), drop, add, ..AlterTable::default() })
}

fn drop_table(name: &str) -> Entry {
    Entry::DropTable(DropTable { keyspace: "ks".into(), name: name.into(), if_exists: false })
}

fn index() -> Entry {
    Entry::CreateIndex(CreateIndex {
        keyspace: "ks".into(),
        table: "a".into(),
        name: None,
        column: "value".into(),
        target: IndexTarget::Column,
        kind: IndexKind::Plain,
        options: BTreeMap::new(),
        if_not_exists: false,
    })
}

#[test]
fn one_entry_swaps_all_tables_and_keeps_their_grants_quotas_and_indexes() {
    let grant = Grant { right: Right::Read, scope: Scope::Table("ks".into(), "a".into()) };
    let quota = Quota { rate: NonZeroU32::new(5), concurrency: None };
    let quota = Entry::Limits(LimitChange::SetQuota(Subject::Table("ks".into(), "a".into()), quota));
    let before = run(cluster(), &[change("app", RoleAction::Grant(vec![grant.into()])), quota, index()]);
    let entry = begin(rewind(&before, ID, &["a", "b"]));
    let loading = run(before.clone(), std::slice::from_ref(&entry));
    assert_eq!(
        (named(&loading), loading.loads().restore_of(id(1))),
        (vec![id(1), id(2)], None),
        "the live tables serve"
    );
    assert_eq!(loading.loads().restore_of(id(0x101)), Some(ID));
    assert!(loading.schema().table_named("ks", &loading.schema().table(id(0x101)).unwrap().name).is_none());

    let after = run(loading, &[Entry::Restored(ID)]);
    assert_eq!(named(&after), [id(0x101), id(0x102)]);
    let old = before.schema().table(id(1)).unwrap();
    assert_eq!(
        **after.schema().table(id(0x101)).unwrap(),
        Table { id: id(0x101), version: old.version + 1, ..Table::clone(old) }
    );
    assert!(after.roles().get("app").unwrap().may(Right::Read, Object::Table("ks", "a")));
    assert_eq!(after.traffic_limits().quotas.len(), 1);
    assert_eq!(after.rewinds().get(ID).unwrap().1, RewindPhase::Complete);

    // Late copies of entries change nothing, and the old ID never returns.
    for late in [entry, Entry::Restored(ID), Entry::RestoreGivenUp(ID)] {
        assert_eq!(apply(&after, after.epoch(), &late), (after.clone(), Ok(Applied::AlreadySo)));
    }
    let mut back = rewind(&after, Uuid::from_u128(1), &["a"]);
    back.tables[0].new = id(1);
    assert!(after.is_dropped(id(1)) && after.is_dropped(id(2)));
    assert_eq!(refusal(&after, &begin(back)), Reason::Exists);
}

#[test]
fn a_quorum_swaps_the_tables_and_the_other_nodes_catch_up() {
    let state = cluster();
    let loading = run(state.clone(), &[begin(rewind(&state, ID, &["a", "b"]))]);
    // Node 3 is one of three replicas in `eu`, and node 4 the only one in `us`.
    let waiting = run(loading, &[1, 2, 5].map(|node| Entry::task_restored(ID, NodeId(node))));
    assert_eq!(named(&waiting), [id(1), id(2)]);
    let open = run(waiting, &[Entry::task_restored(ID, NodeId(4))]);
    assert_eq!(named(&open), [id(0x101), id(0x102)]);
    assert!(open.loads().is_catching_up(NodeId(3), id(0x101)));
}

#[test]
fn the_live_tables_cannot_change_until_the_rewind_ends_and_a_cancel_leaves_them() {
    let state = cluster();
    let loading = run(state.clone(), &[begin(rewind(&state, ID, &["a"]))]);
    let mut again = rewind(&state, Uuid::from_u128(1), &["a"]);
    again.tables[0].new = id(0x201);
    let changes = [
        alter("a", &["owner"], Vec::new()),
        index(),
        Entry::TruncateTable { id: id(9), table: TruncateTable { keyspace: "ks".into(), name: "a".into() } },
        drop_table("a"),
        Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false }),
    ];
    for entry in changes.iter().chain([&begin(again)]) {
        assert_eq!(refusal(&loading, entry), Reason::InUse, "{entry:?}");
    }
    let cancelled = run(loading, &[Entry::RestoreGivenUp(ID)]);
    assert_eq!(
        (&cancelled.schema.tables, cancelled.rewinds().get(ID).unwrap().1),
        (&state.schema.tables, RewindPhase::Cancelled)
    );
    run(cancelled, &changes);
}

#[test]
fn a_stale_or_malformed_rewind_is_refused_whole() {
    let state = cluster();
    let entry = begin(rewind(&state, ID, &["a", "b"]));
    assert_eq!(refusal(&start(), &entry), Reason::Level);
    assert_eq!(refusal(&run(state.clone(), &[alter("b", &["owner"], Vec::new())]), &entry), Reason::OtherVersion);
    let dropped = run(state.clone(), &[drop_table("b")]);
    assert_eq!(refusal(&dropped, &entry), Reason::UnknownTable);
    assert_eq!(refusal(&run(dropped, &[create_table(3, simple_table("ks", "b"))]), &entry), Reason::OtherVersion);
    assert_eq!(refusal(&state, &begin(rewind(&state, ID, &[]))), Reason::TooMany);
    assert_eq!(refusal(&state, &begin(rewind(&state, ID, &["a", "a"]))), Reason::TooMany);
}

#[test]
fn a_later_column_never_gets_the_id_of_loaded_cells() {
    let state = cluster();
    let mut wider = rewind(&state, ID, &["a"]);
    wider.tables[0].next_column = 9;
    let add = alter("a", &[], vec![column("later", Type::Text, ColumnKind::Regular)]);
    let after = run(state, &[begin(wider), Entry::Restored(ID), add]);
    assert_eq!(after.schema().table_named("ks", "a").unwrap().column("later").unwrap().id, ColumnId(9));
}

#[test]
fn the_list_of_rewinds_is_bounded_in_number_and_age() {
    let mut state = cluster();
    for number in 1..=70 {
        let entry = begin(rewind(&state, Uuid::from_u128(number), &["a"]));
        state = run(state, &[entry, Entry::Restored(Uuid::from_u128(number))]);
    }
    assert_eq!((state.rewinds().all().len(), state.rewinds().all()[0].0.id), (64, Uuid::from_u128(7)));
    let later = Rewind { began_at: Stamp(31 * 24 * 3_600 * 1_000_000), ..rewind(&state, ID, &["a"]) };
    assert_eq!(run(state, &[begin(later)]).rewinds().all().len(), 1);
}

#[test]
fn damaged_rewinds_are_refused_or_harmless() {
    let state = cluster();
    let loading = run(state.clone(), &[begin(rewind(&state, ID, &["a", "b"]))]);
    let (bytes, unlisted) = (loading.encode(), ClusterState { rewinds: Default::default(), ..loading }.encode());
    assert!(ClusterState::decode(unlisted.clone().into()).is_err(), "staged tables without a rewind");
    // The section is the last one.
    for offset in unlisted.len()..bytes.len() {
        assert!(ClusterState::decode(bytes[..offset].to_vec().into()).is_err(), "cut at {offset}");
        let mut damaged = bytes.clone();
        damaged[offset] ^= 1;
        if let Ok(read) = ClusterState::decode(damaged.into()) {
            assert_eq!(named(&run(read, &[Entry::Restored(ID)])), [id(0x101), id(0x102)], "byte {offset}");
        }
    }
}

/// Checks `ks.a` of `then` against that of `now`.
fn compare(then: &ClusterState, now: &ClusterState) -> std::result::Result<Vec<String>, Refusal> {
    let source = then.schema().table_named("ks", "a").unwrap();
    let live = now.schema().table_named("ks", "a").unwrap();
    now.check_rewound_columns((source, then), live, source.id == live.id).map(|(notes, _)| notes)
}

#[test]
fn columns_of_another_table_id_must_match_in_name_and_type() {
    let then = cluster();
    let altered = run(then.clone(), &[alter("a", &["owner"], vec![column("more", Type::Int, ColumnKind::Regular)])]);
    let truncate = TruncateTable { keyspace: "ks".into(), name: "a".into() };
    let truncated = run(altered.clone(), &[Entry::TruncateTable { id: id(9), table: truncate }]);
    for now in [&altered, &truncated] {
        let notes = compare(&then, now).unwrap().join("\n");
        assert!(notes.contains("more was added") && notes.contains("owner was dropped"), "{notes}");
    }
    let recreated = |from: &ClusterState, edit: fn(&mut Vec<ColumnDefinition>)| {
        let mut table = simple_table("ks", "a");
        edit(&mut table.columns);
        compare(from, &run(from.clone(), &[drop_table("a"), create_table(9, table)]))
    };
    assert_eq!(recreated(&then, |_| {}), Ok(Vec::new()));
    let edits: [fn(&mut Vec<ColumnDefinition>); 4] = [
        |columns| columns[3].name = "other".into(),
        |columns| columns[3].ty = Type::BigInt,
        |columns| columns[1].kind = ColumnKind::Clustering(Order::Ascending),
        |columns| columns.truncate(1),
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        assert_eq!(recreated(&then, edit).unwrap_err().reason, Reason::BadType, "edit {number}");
    }
    // The files of `altered` may still have cells of its dropped third column.
    let more: fn(&mut Vec<ColumnDefinition>) = |columns| columns.push(column("more", Type::Int, ColumnKind::Regular));
    for (from, edit) in [(&altered, more), (&then, |columns| columns.swap(2, 3))] {
        let notes = recreated(from, edit).unwrap();
        assert!(notes.concat().contains("all rows are rewritten"), "{notes:?}");
    }
    // A key column with an ID that the earlier table never used is not an added column.
    let (mut keys_only, mut moved) = (simple_table("ks", "a"), simple_table("ks", "a"));
    keys_only.columns.truncate(2);
    moved.columns[2].kind = ColumnKind::Clustering(Order::Ascending);
    let before = run(then.clone(), &[drop_table("a"), create_table(8, keys_only)]);
    let now = run(before.clone(), &[drop_table("a"), create_table(9, moved)]);
    assert!(compare(&before, &now).unwrap_err().to_string().contains("another primary key"));
}

#[test]
fn a_type_that_was_created_again_must_have_its_fields_in_place() {
    let with = |table: u128, fields: &[&str]| {
        let fields = fields.iter().map(|name| Field { name: (*name).to_owned(), ty: Type::Double }).collect();
        let definition = UserType { keyspace: "ks".into(), name: "point".into(), fields };
        let mut ask = simple_table("ks", "a");
        ask.columns[3].ty = Type::User { definition: UserType::named("ks", "point").into(), frozen: true };
        let create = Entry::CreateType(CreateType { definition, if_not_exists: false });
        run(cluster(), &[drop_table("a"), create, create_table(table, ask)])
    };
    assert_eq!(compare(&with(8, &["x", "y"]), &with(9, &["x", "y", "z"])), Ok(Vec::new()));
    assert!(compare(&with(8, &["x", "y"]), &with(9, &["y", "x"])).is_err());
}

//! The store's assertions fire on planted faults, before anything is committed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use trefoil_model::invariant::BROKEN_INVARIANT;
use trefoil_model::{NodeId, PurgeBy, Stamp, TableId, Timestamp, Vnode};

use super::{KEYSPACE, Node, OTHER};
use crate::compaction::{Action, Unpaced};
use crate::naive::{TABLE, rows, value};
use crate::received::ReceivedSet;
use crate::received::reported_state::IncarnationWatermarks;
use crate::store::compaction::horizon::Horizon;
use crate::store::files::{Age, Edit};
use crate::store::manifest;
use crate::store::manifest::change::Change;
use crate::store::manifest::invariants::{assert_log_is_pinned, assert_rewritable};
use crate::store::tables::table::Table;

const LATENESS_US: i64 = 3_600_000_000;

fn write(node: &mut Node, row: i32) {
    node.write(&rows(1, [(row, value("v", 1))]));
}

fn with_one_file() -> Node {
    let mut node = Node::new();
    write(&mut node, 1);
    node.flush();
    node
}

fn table(node: &Node, id: TableId) -> Arc<Table> {
    node.store.memory.tables.load()[&id].clone()
}

#[track_caller]
fn assert_fires<T>(node: &Node, expected: &str, fault: impl FnOnce() -> T) {
    let on_disk = || manifest::read(&*node.vfs, &node.store.options.directory).unwrap().state;
    let before = on_disk();

    let panic = catch_unwind(AssertUnwindSafe(fault)).map(drop).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.starts_with(BROKEN_INVARIANT) && message.contains(expected), "{message}");
    assert_eq!(on_disk(), before);
}

#[test]
fn an_edit_cannot_touch_the_files_of_another_table() {
    let node = with_one_file();
    let (store, other) = (&node.store, table(&node, OTHER));
    let file = table(&node, TABLE).view().files[0].clone();

    assert_fires(&node, "belongs to table", || store.files.retire(store.manifest.lock(), &other, &[file.meta.id]));
    let edit = Edit::default().add(&other, vec![file]);
    assert_fires(&node, "belongs to table", || store.files.begin().publish(&mut store.manifest.lock(), edit));
}

#[test]
fn a_rewrite_cannot_change_the_manifest() {
    let node = with_one_file();
    let mut state = node.store.manifest.lock().state().clone();
    state.withdrawn.extend(state.received.keys().map(|slice| (*slice, 1)));
    assert_fires(&node, "would change its content", || assert_rewritable(&state));
}

#[test]
fn a_flush_cannot_make_replay_skip_a_memtable() {
    let mut node = Node::new();
    let table = table(&node, TABLE);
    for row in [1, 2] {
        write(&mut node, row);
        table.freeze();
    }
    let (store, frozen) = (&node.store, table.view().frozen.clone());
    let flush = |at: usize, changes| {
        let edit = Edit::default().record(changes).flush(&table, &frozen[at], Vec::new());
        store.files.begin().publish(&mut store.manifest.lock(), edit)
    };

    assert_fires(&node, "not its oldest", || flush(1, Vec::new()));
    assert_fires(&node, "releases the log", || flush(0, vec![Change::ReplayFrom(frozen[1].up_to)]));

    store.manifest.lock().commit(vec![Change::Flushed(TABLE, frozen[1].up_to)]).unwrap();
    assert_fires(&node, "flushes up to", || store.flush(None));

    table.abandon_memtables();
    assert_fires(&node, "does not pin the log", || assert_log_is_pinned(&store.memory));
}

#[test]
fn a_compaction_cannot_share_an_input_or_omit_an_output() {
    let node = with_one_file();
    let (store, table) = (&node.store, table(&node, TABLE));
    let inputs = table.view().files.to_vec();
    let claim = || store.compacting.claim(0, |_| Some((Action::Merge, table.clone(), inputs.clone())));

    let _first = claim().unwrap();
    assert_fires(&node, "two compactions", claim);

    let mut new = store.files.begin();
    new.create(&store.manifest, &table.spec(), inputs[0].meta.stamps, Age::Young).unwrap();
    assert_fires(&node, "but publishes 0", || store.merger().replace_files(&table, &inputs, new, Vec::new(), None));
}

#[test]
fn a_file_with_live_data_cannot_be_dropped() {
    let node = with_one_file();
    let (store, table) = (&node.store, table(&node, TABLE));
    store
        .purge_rules()
        .raise_purged_through(&[0, 1, 2, 3].map(|vnode| (KEYSPACE, Vnode(vnode), Stamp(2 * LATENESS_US))))
        .unwrap();

    let claim =
        store.compacting.claim(0, |_| Some((Action::Drop, table.clone(), table.view().files.to_vec()))).unwrap();
    assert_fires(&node, "has live data", || store.merger().run_claimed(&claim, 0, &Unpaced));
}

#[test]
fn a_purge_cannot_pass_the_watermark_or_the_gate() {
    let node = Node::new();
    let through = Stamp(LATENESS_US + 10);
    node.store.purge_rules().raise_purged_through(&[(KEYSPACE, Vnode(0), through)]).unwrap();
    let purge = |vnode, timestamp, newest| {
        Horizon::of(&node.store.purge_rules(), &table(&node, TABLE)).assert_allows(
            Vnode(vnode),
            Timestamp(timestamp),
            newest,
        );
    };

    purge(0, 9, through);
    assert_fires(&node, "purges", || purge(0, 10, through));
    assert_fires(&node, "purges", || purge(1, 9, through));

    node.store.purge_rules().set_purge_rules(|_| (Stamp::default(), PurgeBy::DeletionTime));
    purge(0, 10, through);
    assert_fires(&node, "purges", || purge(0, 9, Stamp(through.0 + 1)));

    node.store.purge_rules().set_purge_gates(|_| through);
    assert_fires(&node, "purges", || purge(0, 9, through));
}

#[test]
fn a_saved_received_set_cannot_shrink() {
    let mut node = with_one_file();
    let (slice, _) = node.store.received().pop_first().unwrap();
    let mut unsaved = IncarnationWatermarks::default();
    unsaved.raise(NodeId(5), 2);
    node.store.memory.mutation_ids.lock().forget(slice, &unsaved);
    write(&mut node, 2);

    assert_fires(&node, "loses 1 mutation IDs", || node.store.adopt(slice, &ReceivedSet::default()));
    assert_fires(&node, "loses 1 mutation IDs", || node.store.flush(None));
}

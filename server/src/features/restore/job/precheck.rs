//! Checks the objects that a rewind and its undo need, before the rewind begins.
//!
//! Each node reads the objects that it wrote, so it can repair them at once. The coordinator reads those of nodes that
//! are down, gone or too old. The core decides which objects need not be read, because their nodes pin the originals.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use trefoil_backup::objects::Manifest;
use trefoil_backup::restore::precheck::{
    RewindObject, has_pin_expired, needs_pin, objects_to_read, pin_name, rewind_of_pin,
};
use trefoil_meta::metadata::Rewind;
use trefoil_model::{NodeId, TableId};
use trefoil_proto::convert::schema as convert;
use trefoil_proto::v1;
use trefoil_s3::repository::Repository;
use trefoil_storage::snapshot::Cause;
use trefoil_storage::store::{SnapshotScope, Store};
use uuid::Uuid;

use super::plan::{failed, invalid};
use super::{RestoreContext, call};
use crate::archive::damage::LocalFiles;
use crate::archive::off_runtime;
use crate::clock;

/// The number of bytes that each node checks even if pins make that unnecessary. With a rate limit, the budget is at
/// most what the limit allows in `BUDGET_S` seconds.
const BUDGET_BYTES: u64 = 128 << 20;
const BUDGET_S: u64 = 3;

/// The maximum number of objects in one call, and the call's timeout. Pings detect a dead node sooner.
const OBJECTS_PER_CALL: usize = 64;
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// An automatic snapshot serves as a pin up to this age. It is kept for at least twice as long, and a week by default.
const AUTOMATIC_PIN_US: i64 = 12 * 3_600 * 1_000_000;

/// How often expired pins are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The objects of a rewind, by the node that wrote them and by key.
#[derive(Default)]
pub(crate) struct RewindObjects(BTreeMap<NodeId, BTreeMap<String, RewindObject>>);

impl RewindObjects {
    /// Adds a backup's SSTables of `tables`.
    pub(super) async fn add_files(
        &mut self,
        repository: &Repository,
        manifest: &Manifest,
        tables: &BTreeSet<TableId>,
        is_critical: bool,
    ) -> Result<(), v1::Error> {
        for file in repository.files_of_tables(manifest, tables).await.map_err(failed)? {
            self.add(file.node, RewindObject { key: file.key, bytes: file.bytes, is_critical });
        }
        Ok(())
    }

    /// Adds chunks of a node's log.
    pub(super) async fn add_chunks(
        &mut self,
        repository: &Repository,
        node: NodeId,
        numbers: RangeInclusive<u64>,
        is_critical: bool,
    ) -> Result<(), v1::Error> {
        for chunk in repository.chunks_in(node, numbers).await.map_err(failed)? {
            self.add(node, RewindObject { key: chunk.key, bytes: chunk.bytes, is_critical });
        }
        Ok(())
    }

    fn add(&mut self, node: NodeId, object: RewindObject) {
        let is_critical = object.is_critical;
        self.0.entry(node).or_default().entry(object.key.clone()).or_insert(object).is_critical |= is_critical;
    }

    pub(super) fn merge(&mut self, other: RewindObjects) {
        for (node, objects) in other.0 {
            for object in objects.into_values() {
                self.add(node, object);
            }
        }
    }

    pub(super) fn remove(&mut self, keys: &[String]) {
        for objects in self.0.values_mut() {
            objects.retain(|key, _| !keys.contains(key));
        }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.values().any(|objects| objects.contains_key(key))
    }
}

/// The coordinator's side of the check. One instance is kept across all planning attempts of a rewind.
pub(crate) struct Precheck<'a> {
    context: &'a RestoreContext,
    /// The ID that the rewind must have, because the pins are named after it.
    pub(crate) rewind: Uuid,
    bytes_per_s: u64,
    /// The objects that have been read.
    read: Mutex<BTreeSet<String>>,
    /// Held while this node reads objects on behalf of another node, to bound its memory use.
    standing_in: tokio::sync::Mutex<()>,
}

impl<'a> Precheck<'a> {
    pub(crate) fn new(context: &'a RestoreContext, bytes_per_s: u64) -> Precheck<'a> {
        let standing_in = tokio::sync::Mutex::default();
        Precheck { context, rewind: Uuid::new_v4(), bytes_per_s, read: Mutex::default(), standing_in }
    }

    /// Checks the `objects` that have not been read yet. Returns whether damage that no node could repair was found and
    /// recorded.
    pub(crate) async fn finds_damage(&self, rewind: &Rewind, objects: RewindObjects) -> Result<bool, v1::Error> {
        let mut checks = Vec::new();
        for (node, mut objects) in objects.0 {
            objects.retain(|key, _| !self.read.lock().contains(key));
            checks.push(self.check_node(rewind, node, objects.into_values().collect()));
        }
        Ok(try_join_all(checks).await?.contains(&true))
    }

    async fn check_node(&self, rewind: &Rewind, node: NodeId, objects: Vec<RewindObject>) -> Result<bool, v1::Error> {
        let bytes_per_s = self.bytes_per_s;
        let budget =
            if bytes_per_s == 0 { BUDGET_BYTES } else { BUDGET_BYTES.min(bytes_per_s.saturating_mul(BUDGET_S)) };
        let mut pinned = BTreeSet::new();
        if needs_pin(&objects, budget) {
            let pin_tables = rewind.tables.iter().map(|table| convert::table_id(table.old)).collect();
            let answer = self.ask(node, v1::RewindCheck { pin_tables, ..v1::RewindCheck::default() }).await;
            pinned.extend(answer.unwrap_or_default().pinned.iter().filter_map(|it| <[u8; 32]>::try_from(&it[..]).ok()));
        }

        let mut has_damage = false;
        for keys in objects_to_read(objects, &pinned, budget).chunks(OBJECTS_PER_CALL) {
            let check = v1::RewindCheck { objects: keys.to_vec(), bytes_per_s, ..v1::RewindCheck::default() };
            has_damage |= match self.ask(node, check.clone()).await {
                Some(checked) => checked.has_damage,
                None => {
                    let _alone = self.standing_in.lock().await;
                    answer(self.context, self.rewind, check).await?.has_damage
                }
            };
            self.read.lock().extend(keys.iter().cloned());
        }
        Ok(has_damage)
    }

    /// Removes the pins of a rewind that will not begin. A node that misses this removes them a day later.
    pub(crate) async fn unpin(&self) {
        let check = v1::RewindCheck { unpin: true, ..v1::RewindCheck::default() };
        let state = self.context.cluster.state();
        let calls: Vec<_> = state.ring().data_nodes().map(|node| self.ask(node.id, check.clone())).collect();
        join_all(calls).await;
    }

    /// Sends `check` to `node`. Returns `None` if the node has not done the work.
    async fn ask(&self, node: NodeId, check: v1::RewindCheck) -> Option<v1::RewindChecked> {
        let call = v1::RestoreCall { check: Some(check), ..call(self.rewind, v1::RestoreAction::Look, None) };
        self.context.call_within(CALL_TIMEOUT, node, call).await.ok()?.checked
    }
}

/// A node's side of the check: removes or creates pins, then reads the listed objects and tries to repair damaged ones.
pub(super) async fn answer(
    context: &RestoreContext,
    rewind: Uuid,
    check: v1::RewindCheck,
) -> Result<v1::RewindChecked, v1::Error> {
    let store = context.cluster.shared.replica.store();
    let archive = context.backups.as_ref().ok_or_else(|| invalid("the node has no [backup] settings"))?.archive();
    let mut checked = v1::RewindChecked::default();
    if check.unpin {
        remove_pins(store, |of, _| of == rewind).await;
    }
    if !check.pin_tables.is_empty() {
        let store = store.clone();
        checked.pinned = off_runtime(move || Ok(pin(&store, rewind, &check.pin_tables))).await.unwrap_or_default();
    }
    if check.objects.is_empty() {
        return Ok(checked);
    }

    let repository = archive.patient_repository(NonZeroU64::new(check.bytes_per_s)).await.map_err(failed)?;
    for (key, reason) in repository.damage().confirm(check.objects).await.map_err(failed)? {
        if !LocalFiles::of(store).repair(archive, &repository, &key).await {
            repository.damage().record(&key, &reason).await.map_err(failed)?;
            archive.damage.recorded.notify_one();
            checked.has_damage = true;
        }
    }
    Ok(checked)
}

/// Pins `tables` with snapshots. Returns the hashes of the SSTables that these pins, or recent snapshots of dropped and
/// truncated tables, keep. Blocks the calling thread.
fn pin(store: &Store, rewind: Uuid, tables: &[Bytes]) -> Vec<Bytes> {
    for table in tables.iter().filter_map(|id| Uuid::from_slice(id).ok()).map(TableId) {
        let name = pin_name(rewind, table);
        if !store.snapshots().whole.values().any(|snapshot| snapshot.name == name)
            && let Err(error) =
                store.snapshotter().create_snapshot(&name, SnapshotScope::Table(table), clock::wall_us())
        {
            tracing::info!(%rewind, %error, "cannot pin SSTables for a rewind; their objects are read instead");
        }
    }

    let snapshots = store.snapshots();
    let kept = snapshots.whole.values().filter(|snapshot| {
        let is_recent = clock::wall_us().saturating_sub(snapshot.made_at_us) < AUTOMATIC_PIN_US;
        let is_automatic = matches!(snapshot.cause, Cause::BeforeDrop | Cause::BeforeTruncate);
        rewind_of_pin(&snapshot.name) == Some(rewind) || (is_automatic && is_recent)
    });
    kept.flat_map(|snapshot| &snapshot.files).map(|file| Bytes::copy_from_slice(&file.hash)).collect()
}

/// Removes this node's pins as they expire, until it stops.
pub(super) async fn expire_pins(context: Arc<RestoreContext>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let store = context.cluster.shared.replica.store();
        let state = context.cluster.state();
        remove_pins(store, |rewind, age_us| has_pin_expired(rewind, age_us, &state)).await;
    }
}

/// Removes the pins that `is_obsolete` selects, given a pin's rewind and its age in microseconds.
async fn remove_pins(store: &Arc<Store>, is_obsolete: impl Fn(Uuid, i64) -> bool) {
    for snapshot in store.snapshots().whole.values() {
        let age_us = clock::wall_us().saturating_sub(snapshot.made_at_us);
        if rewind_of_pin(&snapshot.name).is_some_and(|rewind| is_obsolete(rewind, age_us)) {
            let store = store.clone();
            let name = snapshot.name.clone();
            if let Err(error) = off_runtime(move || store.snapshotter().remove_snapshot(&name)).await {
                tracing::warn!(snapshot = snapshot.name, %error, "cannot remove the snapshot of a rewind");
            }
        }
    }
}

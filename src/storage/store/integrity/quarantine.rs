//! Quarantine: takes damaged SSTables out of service and reports them.
//!
//! ```text
//!   damage found by a read, compaction, scrub or start ─► removed from the view ─► manifest edit ─► status, metrics
//!   at the next start: fully intact again? ─► back in service
//! ```
//!
//! A quarantined SSTable serves no reads. Reads cannot simply proceed without it either, because its tombstones may
//! shadow data in other files. Reads of the table in the vnodes that it covers therefore fail on this node, and other
//! replicas serve them. Writes continue.
//!
//! The view changes before the manifest. If the edit fails, the file stays out of service and the edit is retried;
//! after a restart the damage is detected again. A missing file is treated the same way, unless the manifest itself has
//! lost its end, in which case it is unknown which files should exist.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use trefoil_model::codec::varint::{Reader, put_bytes};
use trefoil_model::{Corrupt, Error, Result, TableId, Vnode, VnodeBits};
use uuid::Uuid;

use crate::snapshot::TableLabel;
use crate::sstable::{Access, Sstable, SstableMeta};
use crate::store::Store;
use crate::store::files::Files;
use crate::store::manifest::change::Change;
use crate::store::manifest::{Manifest, vnode_runs};
use crate::store::replication::withdraw::Cleared;
use crate::store::tables::memory::Memory;
use crate::store::tables::table::Table;

/// A longer reason is truncated to this many bytes.
const REASON_BYTES_MAX: usize = 1_024;

/// Why a file is quarantined, and which vnodes it may hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) struct Quarantine {
    /// The first and last vnode of each run, in ascending order.
    pub(in crate::store) vnodes: Vec<(Vnode, Vnode)>,
    pub(in crate::store) reason: String,
}

/// A file in the manifest that is quarantined.
#[derive(Debug, Clone)]
pub(in crate::store) struct QuarantinedMeta {
    pub(in crate::store) meta: SstableMeta,
    pub(in crate::store) quarantine: Quarantine,
}

/// A quarantined SSTable, as it is reported to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuarantinedFile {
    /// The file's ID.
    pub id: Uuid,
    /// The file's path. The file itself may be missing.
    pub path: PathBuf,
    /// The ID of the file's table.
    pub table: TableId,
    /// The names of the table and its keyspace.
    pub label: TableLabel,
    /// The vnodes of the table that cannot be read on this node: first and last of each run, ascending.
    pub vnodes: Vec<(Vnode, Vnode)>,
    /// A description of the damage.
    pub reason: String,
}

impl Quarantine {
    /// The quarantine of a file whose contents are unknown. It covers all vnodes.
    pub(in crate::store) fn of_everything(bits: VnodeBits, reason: &str) -> Quarantine {
        Quarantine::new(vec![(Vnode(0), Vnode(bits.count() - 1))], reason)
    }

    /// The quarantine of a file whose vnode directory was read and checked. It covers only the file's vnodes.
    fn of(sstable: &Sstable, reason: &str) -> Quarantine {
        Quarantine::new(vnode_runs::collect(sstable.held_vnodes().iter()), reason)
    }

    fn new(vnodes: Vec<(Vnode, Vnode)>, reason: &str) -> Quarantine {
        let end = (0..=REASON_BYTES_MAX.min(reason.len())).rev().find(|at| reason.is_char_boundary(*at));
        Quarantine { vnodes, reason: reason[..end.unwrap_or(0)].to_owned() }
    }

    /// Whether the file may hold data of any vnode in `first..=last`.
    pub(in crate::store) fn touches(&self, first: Vnode, last: Vnode) -> bool {
        self.vnodes.iter().any(|(from, to)| *from <= last && *to >= first)
    }

    pub(in crate::store) fn put(&self, out: &mut Vec<u8>) {
        vnode_runs::put(&self.vnodes, out);
        put_bytes(out, self.reason.as_bytes());
    }

    pub(in crate::store) fn read(reader: &mut Reader) -> Result<Quarantine> {
        let vnodes = vnode_runs::read(reader)?;
        let reason: Bytes = reader.bytes()?;
        let reason =
            String::from_utf8(reason.into()).map_err(|_| reader.corrupt("the quarantine reason is not valid UTF-8"))?;
        Ok(Quarantine { vnodes, reason })
    }
}

/// Takes damaged SSTables out of service, and records that in the manifest.
pub struct Quarantines<'a> {
    memory: &'a Memory,
    manifest: &'a Mutex<Manifest>,
    files: &'a Files,
}

impl Store {
    /// Borrows the store as a [`Quarantines`].
    #[inline]
    pub fn quarantines(&self) -> Quarantines<'_> {
        Quarantines { memory: &self.memory, manifest: &self.manifest, files: &self.files }
    }
}

impl Quarantines<'_> {
    /// The error for a request that needs a quarantined file.
    pub(in crate::store) fn quarantined_error(&self, file: &QuarantinedMeta) -> Error {
        let QuarantinedMeta { meta, quarantine } = file;
        let table = meta.table;
        let file = self.files.path(meta.id);
        let reason = quarantine.reason.clone();
        Error::Quarantined { table, file, reason }
    }

    /// Returns the error to report for a failed read. If a read that may use the disk found a corrupt file, the file is
    /// quarantined.
    pub(in crate::store) fn on_failed_read(&self, table: &Arc<Table>, error: Error, access: Access) -> Error {
        match (&error, access) {
            // Quarantining edits the manifest, so a caller that must not block leaves it to a thread that may.
            (Error::Corrupt(_), Access::CachedOnly) => Error::NotCached,
            (_, Access::CachedOnly) => error,
            (_, Access::Disk) => {
                self.quarantine_for(table, &error);
                error
            }
        }
    }

    /// If the error reports damage, quarantines the damaged file. Returns whether it reports damage.
    pub(in crate::store) fn quarantine_for(&self, table: &Table, error: &Error) -> bool {
        let damage = error.damage();
        if let Some(damage) = &damage {
            self.quarantine(table, damage);
        }
        damage.is_some()
    }

    /// Quarantines the file that `corrupt` names, if it is a live file of the table.
    fn quarantine(&self, table: &Table, corrupt: &Corrupt) {
        let is_it = |id: Uuid| corrupt.file.as_deref() == Some(self.files.path(id).as_path());
        let manifest = self.manifest.lock();
        let view = table.view();
        let Some(file) = view.files.iter().find(|file| is_it(file.meta.id)) else { return };

        let quarantine = Quarantine::of(&file.sstable, &corrupt.to_string());
        log_quarantine(&self.files.path(file.meta.id), table, &quarantine);
        let quarantined = QuarantinedMeta { meta: file.meta.clone(), quarantine };
        table.change_view(|view| view.with_quarantined(Arc::new(quarantined)));
        drop(manifest);

        if let Err(error) = self.save_quarantines() {
            tracing::error!(%error, "cannot record a quarantined SSTable in the manifest; will retry");
        }
    }

    /// Records in the manifest which files were quarantined or returned to service, unless it is up to date.
    pub fn save_quarantines(&self) -> Result<()> {
        let mut manifest = self.manifest.lock();
        let mut changes = Vec::new();
        for table in self.memory.holders() {
            let view = table.view();
            let state = manifest.state();
            let unsaved = view.quarantined.iter().filter(|file| !state.quarantined.contains_key(&file.meta.id));
            changes.extend(unsaved.map(|file| Change::FileQuarantined(file.meta.id, file.quarantine.clone())));
            if !state.quarantined.is_empty() {
                let back = view.files.iter().filter(|file| state.quarantined.contains_key(&file.meta.id));
                changes.extend(back.flat_map(|file| Change::back_in_service(&file.meta)));
            }
        }

        if changes.is_empty() { Ok(()) } else { manifest.commit(changes) }
    }

    /// The quarantined files.
    pub fn quarantined(&self) -> Vec<QuarantinedFile> {
        let mut all = Vec::new();
        for table in self.memory.holders() {
            let label = &table.spec().label;
            all.extend(table.view().quarantined.iter().map(|file| QuarantinedFile {
                id: file.meta.id,
                path: self.files.path(file.meta.id),
                table: file.meta.table,
                label: label.clone(),
                vnodes: file.quarantine.vnodes.clone(),
                reason: file.quarantine.reason.clone(),
            }));
        }
        all
    }

    /// Removes the quarantined files that `is_chosen` selects, unless `may_remove` rejects one of them.
    pub(in crate::store) fn remove_quarantined(
        &self,
        table: &Arc<Table>,
        is_chosen: impl Fn(&QuarantinedMeta) -> bool,
        may_remove: impl Fn(Uuid) -> bool,
    ) -> Result<Cleared> {
        let manifest = self.manifest.lock();
        let view = table.view();
        let gone: Vec<Uuid> = view.quarantined.iter().filter(|file| is_chosen(file)).map(|file| file.meta.id).collect();
        if !gone.iter().all(|id| may_remove(*id)) {
            return Ok(Cleared::NotYet);
        }
        if gone.is_empty() || !self.memory.is_live(table) {
            return Ok(Cleared::Whole);
        }
        self.files.retire(manifest, table, &gone)?;
        Ok(Cleared::Whole)
    }
}

/// Logs an error that a file is quarantined.
pub(in crate::store) fn log_quarantine(path: &Path, table: &Table, quarantine: &Quarantine) {
    let spec = table.spec();
    let TableLabel { keyspace, table, .. } = &spec.label;
    let vnodes: u64 = quarantine.vnodes.iter().map(|(first, last)| u64::from(last.0 - first.0) + 1).sum();
    tracing::error!(
        file = %path.display(),
        table = %format_args!("{keyspace}.{table} ({})", spec.id),
        vnodes,
        reason = quarantine.reason,
        "quarantined a damaged SSTable; this node cannot serve reads of the table in the affected vnodes; see \
         docs/recovery.md"
    );
}

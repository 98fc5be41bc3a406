//! The key files of one table, and which of them each vnode still needs.
//!
//! ```text
//! PROOFS   TRFLPRF1 | frame, salt 6, of: [table id | next file | [first file | start of the job | vnodes]]
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::codec::frame::put_frame;
use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Corrupt, Result, Stamp, TableId, Vnode, wire_struct};

use super::key_file::unframe;

const MAGIC: &[u8; 8] = b"TRFLPRF1";
const SALT: u64 = 6;

/// The maximum number of key files of one table.
const FILES_MAX: u64 = 4_096;

/// The key files of a table may take this many bytes, plus this fraction of its SSTables. With more changes than that,
/// a scan of the whole table is usually cheaper than looking each of them up.
const BYTES_MIN: u64 = 1 << 20;
const TABLE_DIVISOR: u64 = 16;

/// The point in a table's sequence of key files at which a repair job began to read it here. The rows in all earlier
/// files were in the store by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub(super) job: u64,
    pub(super) started_at: Stamp,
    pub(super) next_file: u64,
    /// Unique in this run of the store. It changes when the mark must no longer yield proofs.
    pub(super) serial: u64,
}

/// The vnodes whose last proof is from one job.
#[derive(Debug, Clone)]
pub(super) struct Proof {
    /// The first key file that the job has not covered.
    pub(super) first_file: u64,
    pub(super) started_at: Stamp,
    vnodes: VnodeSet,
}

wire_struct!(Proof { first_file, started_at, vnodes });

/// A table whose flushes write key files.
#[derive(Debug, Clone, Default)]
pub(super) struct Tracked {
    /// Oldest first. None is empty, and no vnode is in two.
    proofs: Vec<Proof>,
    pub(super) next_file: u64,
    /// The size of each key file, by its number.
    pub(super) files: BTreeMap<u64, u64>,
    /// The mark of the latest job in this run of the store.
    pub(super) mark: Option<Mark>,
}

impl Tracked {
    pub(super) fn proofs(&self) -> &[Proof] {
        &self.proofs
    }

    /// Records that the job of `mark` has proven these vnodes.
    pub(super) fn prove(&mut self, mark: Mark, vnodes: &VnodeSet) {
        self.forget(vnodes);

        let is_same = |proof: &&mut Proof| proof.first_file == mark.next_file && proof.started_at == mark.started_at;
        match self.proofs.last_mut().filter(is_same) {
            Some(proof) => proof.vnodes.add(vnodes),
            None if vnodes.is_empty() => {}
            None => {
                let proof = Proof { first_file: mark.next_file, started_at: mark.started_at, vnodes: vnodes.clone() };
                self.proofs.push(proof);
            }
        }
    }

    /// Removes the proofs of these vnodes, and returns whether any had one.
    pub(super) fn forget(&mut self, vnodes: &VnodeSet) -> bool {
        let had_any = self.proofs.iter().any(|proof| !proof.vnodes.intersection(vnodes).is_empty());
        for proof in &mut self.proofs {
            proof.vnodes.remove(vnodes);
        }
        self.proofs.retain(|proof| !proof.vnodes.is_empty());
        had_any
    }

    /// Gives up all proofs and the mark.
    pub(super) fn give_up(&mut self) {
        self.proofs.clear();
        self.mark = None;
    }

    /// Gives up the oldest proofs, and then the mark, until the files that are still needed are within the limits.
    /// Returns whether it gave up anything.
    pub(super) fn limit(&mut self, table_bytes: u64) -> bool {
        let mut has_given_up = false;
        while let Some(first) = self.first_needed() {
            let bytes: u64 = self.files.range(first..).map(|(_, bytes)| bytes).sum();
            if bytes <= BYTES_MIN + table_bytes / TABLE_DIVISOR && self.next_file.saturating_sub(first) <= FILES_MAX {
                break;
            }

            if self.proofs.is_empty() {
                self.mark = None;
            } else {
                self.proofs.remove(0);
            }
            has_given_up = true;
        }
        has_given_up
    }

    /// The first file that a proof or the mark needs; `None` if there is neither.
    pub(super) fn first_needed(&self) -> Option<u64> {
        self.proofs.iter().map(|proof| proof.first_file).chain(self.mark.map(|mark| mark.next_file)).min()
    }
}

/// The last proof of a vnode.
pub(super) fn proof_of(proofs: &[Proof], vnode: Vnode) -> Option<&Proof> {
    proofs.iter().find(|proof| proof.vnodes.contains(vnode))
}

/// The bytes of the file `PROOFS`.
pub(super) fn encode(tables: &BTreeMap<TableId, Tracked>) -> Vec<u8> {
    let proven = tables.iter().filter(|(_, table)| !table.proofs.is_empty());
    let stored = proven.map(|(id, table)| (*id, (table.next_file, table.proofs.clone()))).collect_map();

    let mut file = MAGIC.to_vec();
    put_frame(&mut file, SALT, &stored.to_wire());
    file
}

/// Reads the output of [`encode`]. The tables have no files yet.
pub(super) fn decode(file: &Bytes) -> Result<BTreeMap<TableId, Tracked>> {
    if !file.starts_with(MAGIC) {
        return Err(Corrupt::new("proofs of changed rows", "wrong magic number").into());
    }

    let stored: BTreeMap<TableId, (u64, Vec<Proof>)> = unframe(file.slice(MAGIC.len()..), SALT)?;
    let tracked = |(next_file, proofs)| Tracked { next_file, proofs, ..Tracked::default() };
    Ok(stored.into_iter().map(|(id, table)| (id, tracked(table))).collect_map())
}

/// Decodes the file `PROOFS`, and returns the number of its tables.
pub fn decode_proofs(file: &Bytes) -> Result<usize> {
    decode(file).map(|tables| tables.len())
}

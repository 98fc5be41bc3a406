//! The messages of a pull, by which a gateway gets changes from a replica.
//!
//! A replica keeps no state per consumer. A pull without vnodes is a poll: it only asks which vnodes have changed.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_meta::metadata::Epoch;
pub use trefoil_model::change_log::Change;
use trefoil_model::change_log::NOTE_ORIGIN;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{MutationId, Stamp, TableId, Vnode};
use trefoil_model::{Result, wire_enum, wire_struct};
use trefoil_storage::received::reported_state::ReportedState;

/// The upper limit for [`Pull::bytes_max`]. Higher values are lowered to it.
pub const PULL_BYTES_MAX: u64 = 4 << 20;

/// The request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pull {
    /// The metadata that the replica must have.
    pub epoch: Epoch,
    /// The stream's change log.
    pub log: TableId,
    /// Return each vnode's whole received set, and no changes. Every write that the replica gets later has a change.
    pub sets_only: bool,
    /// The size of the answer's changes. The last change may exceed it.
    pub bytes_max: u64,
    /// A [`Pulled::mark`] of this replica and change log; see [`Pulled::changed`].
    pub since: Option<Mark>,
    /// The vnodes to pull. They are served in this order, each with a share of the bytes.
    pub vnodes: Vec<VnodePull>,
    /// For some of them, the ID from which the replica's notes follow the changes.
    pub notes: BTreeMap<Vnode, MutationId>,
}

/// The consumer's position in one vnode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VnodePull {
    /// The vnode.
    pub vnode: Vnode,
    /// The placement version that the replica must have.
    pub placement: u64,
    /// The mutation IDs that need no delivery.
    pub reported: ReportedState,
    /// No change up to this HLC timestamp needs delivery: the [`VnodeChanges::reconciled`] of a complete answer, or 0.
    pub settled: Stamp,
}

/// A moment in the life of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The replica's incarnation.
    pub incarnation: u64,
    /// Increases with the changes that it gets.
    pub count: u64,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pulled {
    /// The replica's metadata after the read.
    pub epoch: Epoch,
    /// Its clock after the read.
    pub wall: Stamp,
    /// The moment before the read. Every write that the replica acknowledged before the pull arrived precedes it.
    pub mark: Mark,
    /// The vnodes that may have got changes between [`Pull::since`] and `mark`, ascending; `None` if any may have.
    ///
    /// A vnode that was complete at `since` and is not listed is complete at `mark`. Its placement version is not
    /// checked: compare `epoch`.
    pub changed: Option<Vec<Vnode>>,
    /// An answer for each vnode of the request, in that order. The error says why the replica does not count for the
    /// vnode.
    pub vnodes: Vec<(Vnode, Result<VnodeChanges, String>)>,
}

/// The changes of one vnode that a replica has and the consumer lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VnodeChanges {
    /// The changes, merged by HLC timestamp, and then the notes that were requested.
    pub changes: Vec<Change>,
    /// The mutation IDs to join into the cursor once the changes are delivered. A complete answer has the replica's
    /// whole set.
    pub reported: ReportedState,
    /// Whether changes are left.
    pub rest: Rest,
    /// The reconciled watermark. The replica's whole set has every mutation up to it.
    pub reconciled: Stamp,
}

/// The changes of a vnode that did not fit in an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// There are none: the vnode is complete at [`Pulled::mark`].
    Nothing,
    /// There are some.
    From {
        /// Their lowest HLC timestamp.
        stamp: Stamp,
    },
    /// The answer was full before this vnode was read.
    Unread,
}

wire_struct!(VnodePull { vnode, placement, reported, settled });
wire_struct!(Mark { incarnation, count });
wire_struct!(Pulled { epoch, wall, mark, changed, vnodes });
wire_struct!(VnodeChanges { changes, reported, rest, reconciled });
wire_enum!(Rest { 0 => Nothing {}, 1 => From { stamp }, 2 => Unread {} });

impl Wire for Pull {
    fn put(&self, out: &mut Vec<u8>) {
        self.epoch.put(out);
        self.log.put(out);
        self.sets_only.put(out);
        self.bytes_max.put(out);
        self.since.put(out);
        self.vnodes.put(out);
        if !self.notes.is_empty() {
            self.notes.put(out);
        }
    }

    fn read(reader: &mut Reader) -> Result<Pull> {
        let mut pull = Pull {
            epoch: Wire::read(reader)?,
            log: Wire::read(reader)?,
            sets_only: Wire::read(reader)?,
            bytes_max: Wire::read(reader)?,
            since: Wire::read(reader)?,
            vnodes: Wire::read(reader)?,
            notes: BTreeMap::new(),
        };
        if reader.remaining() > 0 {
            pull.notes = Wire::read(reader)?;
            if pull.notes.is_empty() || pull.notes.values().any(|id| id.origin != NOTE_ORIGIN) {
                return Err(reader.corrupt("its list of notes is empty, or has the ID of a mutation").into());
            }
        }
        Ok(pull)
    }
}

impl Pull {
    /// The encoding (docs/formats.md, "Pulls").
    pub fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    /// Reads what [`Pull::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Pull> {
        Pull::from_wire("pull of changes", bytes)
    }
}

impl Pulled {
    /// The encoding (docs/formats.md, "Pulls").
    pub fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    /// Reads what [`Pulled::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Pulled> {
        Pulled::from_wire("pulled changes", bytes)
    }
}

impl VnodeChanges {
    /// Whether the vnode is complete at [`Pulled::mark`].
    pub fn is_complete(&self) -> bool {
        self.rest == Rest::Nothing
    }
}

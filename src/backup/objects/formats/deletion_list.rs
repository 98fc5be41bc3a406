//! The objects that coordinate pruning: the list of objects marked for deletion, the prune lease, and restore holds.
//!
//! ```text
//! condemned   prune 16 | published at i64 | keys varint | key bytes ...      ascending
//! lease       holder 16 | until i64
//! hold        restore 16 | backup 16 | until i64
//! ```
//!
//! A prune publishes its list, waits longer than a backup may last, checks again which objects are needed, and deletes
//! the rest. By then, any backup that started before the list was published has ended, and its manifest protects its
//! objects. A backup that started later has read the list, and uploads any listed object again under a key with a
//! suffix (tests `b080_*`).
//!
//! This holds only while the list exists, and another run may delete it. A run therefore acts only on findings made
//! under its lease, and only while it has held the lease without interruption.

use std::collections::BTreeSet;

use bytes::Bytes;
use trefoil_model::codec::varint::{put_bytes, put_varint};
use trefoil_model::{Error, Result, Stamp};
use uuid::Uuid;

use super::object::{Kind, damaged, open_bare, seal};
use crate::objects::layout;

/// A list of objects that a prune has marked for deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionList {
    /// The cluster.
    pub cluster: Uuid,
    /// The prune run that published the list.
    pub prune: Uuid,
    /// When the list was published, by the publisher's clock.
    pub published_at: Stamp,
    /// Keys of the objects.
    pub keys: BTreeSet<String>,
}

/// The lease that allows only one prune run at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The cluster.
    pub cluster: Uuid,
    /// The run that holds the lease.
    pub holder: Uuid,
    /// When the lease expires, unless it is renewed or released.
    pub until: Stamp,
}

/// Protects a backup and the logs after it from pruning while a restore reads them, regardless of the retention rules.
/// The restore renews it while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// The cluster that the backup belongs to.
    pub cluster: Uuid,
    /// The restore.
    pub restore: Uuid,
    /// The backup that the restore starts from.
    pub backup: Uuid,
    /// When the hold expires, unless it is renewed.
    pub until: Stamp,
}

impl DeletionList {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::deletion_list(self.prune)
    }

    /// Encodes the list as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.prune.as_bytes().to_vec();
        out.extend(self.published_at.0.to_le_bytes());
        put_varint(&mut out, self.keys.len() as u64);
        for key in &self.keys {
            put_bytes(&mut out, key.as_bytes());
        }
        seal(Kind::DeletionList, self.cluster, &out, &[])
    }

    /// Reads what [`DeletionList::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<DeletionList> {
        let (cluster, mut reader) = open_bare(Kind::DeletionList, key, bytes)?;
        let prune = Uuid::from_bytes(reader.array()?);
        let published_at = Stamp(reader.i64()?);

        let mut keys = BTreeSet::new();
        for _ in 0..reader.count(2)? {
            let text = reader.text()?;
            if layout::Key::parse(&text).is_none() || keys.last().is_some_and(|last| *last >= text) {
                return Err(damaged(
                    Kind::DeletionList,
                    key,
                    &format!("{text:?} is not a valid key, or is out of order"),
                ));
            }
            keys.insert(text);
        }
        reader.end()?;

        let deletion_list = DeletionList { cluster, prune, published_at, keys };
        if key != deletion_list.key() {
            return Err(damaged(Kind::DeletionList, key, "the content does not match the key"));
        }
        Ok(deletion_list)
    }
}

impl Lease {
    /// Returns the lease for `holder`, valid for `for_us` microseconds from `now`. `present` is the lease in the
    /// bucket, if any. Fails while another run holds it.
    pub fn taken(cluster: Uuid, present: Option<Lease>, holder: Uuid, now: Stamp, for_us: i64) -> Result<Lease> {
        if let Some(lease) = present.filter(|lease| lease.holder != holder && lease.until > now) {
            let seconds = (lease.until.0.saturating_sub(now.0)) / 1_000_000;
            let reason = format!(
                "held by prune run {} for up to {seconds} s more; retry when that run has finished",
                lease.holder
            );
            return Err(Error::invalid("prune lease", reason));
        }
        Ok(Lease { cluster, holder, until: Stamp(now.0.saturating_add(for_us)) })
    }

    /// Returns the lease of `holder`, renewed for `for_us` microseconds from `now`. `present` is the lease in the
    /// bucket, if any. Fails if the holder's lease has expired meanwhile, whether or not another run has taken it.
    pub fn kept(present: Option<Lease>, holder: Uuid, now: Stamp, for_us: i64) -> Result<Lease> {
        let Some(lease) = present.filter(|lease| lease.holder == holder && lease.until > now) else {
            let reason = "expired while this run was suspended; run the command again";
            return Err(Error::invalid("prune lease", reason));
        };
        Ok(Lease { until: Stamp(now.0.saturating_add(for_us)), ..lease })
    }

    /// Encodes the lease as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.holder.as_bytes().to_vec();
        out.extend(self.until.0.to_le_bytes());
        seal(Kind::Lease, self.cluster, &out, &[])
    }

    /// Reads what [`Lease::encode`] wrote.
    pub fn decode(bytes: &Bytes) -> Result<Lease> {
        let (cluster, mut reader) = open_bare(Kind::Lease, layout::LEASE, bytes)?;
        let lease = Lease { cluster, holder: Uuid::from_bytes(reader.array()?), until: Stamp(reader.i64()?) };
        reader.end()?;
        Ok(lease)
    }
}

impl Hold {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::hold(self.restore)
    }

    /// Encodes the hold as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.restore.as_bytes().to_vec();
        out.extend(self.backup.as_bytes());
        out.extend(self.until.0.to_le_bytes());
        seal(Kind::Hold, self.cluster, &out, &[])
    }

    /// Reads what [`Hold::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<Hold> {
        let (cluster, mut reader) = open_bare(Kind::Hold, key, bytes)?;
        let restore = Uuid::from_bytes(reader.array()?);
        let backup = Uuid::from_bytes(reader.array()?);
        let hold = Hold { cluster, restore, backup, until: Stamp(reader.i64()?) };
        reader.end()?;

        if key != hold.key() {
            return Err(damaged(Kind::Hold, key, "the content does not match the key"));
        }
        Ok(hold)
    }
}

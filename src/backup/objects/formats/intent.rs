//! The record of a running backup: its driver and its progress. It is updated by compare-and-swap, so that two drivers
//! cannot undo each other's steps.
//!
//! ```text
//! head    backup 16 | name | tag | scope | began at i64 | driver u32 | driven at i64 | cut i64 (0: none yet) | phase u8 | why
//!
//! running ◄──► paused          running ─► complete | failed         running, paused ─► cancelled
//! ```

use std::fmt;

use bytes::Bytes;
use trefoil_model::codec::varint::put_bytes;
use trefoil_model::{NodeId, Result, Stamp};
use uuid::Uuid;

use super::manifest::Scope;
use super::object::{Kind, damaged, open_bare, seal};
use crate::objects::layout;

/// The longest that a backup may last, including pauses, in microseconds: one day. Objects that a prune marks for
/// deletion stay for longer than that, so that no backup which began earlier can still rely on them (B080).
pub const LASTS_MAX_US: i64 = 24 * 3_600 * 1_000_000;

/// The phase of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The backup is in progress.
    Running,
    /// The backup was paused on request.
    Paused,
    /// The backup was cancelled on request.
    Cancelled,
    /// The backup cannot be completed.
    Failed,
    /// The backup's manifest has been written.
    Complete,
}

impl Phase {
    const ALL: [Phase; 5] = [Phase::Running, Phase::Paused, Phase::Cancelled, Phase::Failed, Phase::Complete];

    fn code(self) -> u8 {
        match self {
            Phase::Running => 1,
            Phase::Paused => 2,
            Phase::Cancelled => 3,
            Phase::Failed => 4,
            Phase::Complete => 5,
        }
    }

    /// Whether the phase is final.
    pub fn is_over(self) -> bool {
        matches!(self, Phase::Cancelled | Phase::Failed | Phase::Complete)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Phase::Running => "running",
            Phase::Paused => "paused",
            Phase::Cancelled => "cancelled",
            Phase::Failed => "failed",
            Phase::Complete => "complete",
        })
    }
}

/// The record of a backup that has been started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    /// The cluster.
    pub cluster: Uuid,
    /// The backup.
    pub backup: Uuid,
    /// The backup's name.
    pub name: String,
    /// The tag, which says what the backup is kept for.
    pub tag: String,
    /// The tables that it covers.
    pub scope: Scope,
    /// When the backup began.
    pub began_at: Stamp,
    /// The node that drives the backup.
    pub driver: NodeId,
    /// When the driver last updated this record.
    pub driven_at: Stamp,
    /// The cut, once it is chosen.
    pub cut: Option<Stamp>,
    /// The current phase.
    pub phase: Phase,
    /// The explanation of the phase, such as the cause of a failure.
    pub reason: String,
}

impl Intent {
    /// The object's key.
    pub fn key(&self) -> String {
        layout::intent(self.backup)
    }

    /// Whether the backup's manifest may still be written. A backup that has lasted too long has failed, even if its
    /// phase does not say so.
    pub fn may_complete(&self, now: Stamp) -> bool {
        !self.phase.is_over() && now.0.saturating_sub(self.began_at.0) < LASTS_MAX_US
    }

    /// Encodes the intent as an object.
    pub fn encode(&self) -> Bytes {
        let mut out = self.backup.as_bytes().to_vec();
        put_bytes(&mut out, self.name.as_bytes());
        put_bytes(&mut out, self.tag.as_bytes());
        self.scope.put(&mut out);

        out.extend(self.began_at.0.to_le_bytes());
        out.extend(self.driver.0.to_le_bytes());
        out.extend(self.driven_at.0.to_le_bytes());
        out.extend(self.cut.map_or(0, |cut| cut.0).to_le_bytes());
        out.push(self.phase.code());
        put_bytes(&mut out, self.reason.as_bytes());
        seal(Kind::Intent, self.cluster, &out, &[])
    }

    /// Reads what [`Intent::encode`] wrote, from the object at `key`.
    pub fn decode(key: &str, bytes: &Bytes) -> Result<Intent> {
        let (cluster, mut reader) = open_bare(Kind::Intent, key, bytes)?;
        let intent = Intent {
            cluster,
            backup: Uuid::from_bytes(reader.array()?),
            name: reader.text()?,
            tag: reader.text()?,
            scope: Scope::read(&mut reader)?,
            began_at: Stamp(reader.i64()?),
            driver: NodeId(reader.u32()?),
            driven_at: Stamp(reader.i64()?),
            cut: Some(Stamp(reader.i64()?)).filter(|cut| cut.0 != 0),
            phase: {
                let code = reader.u8()?;
                let phase = Phase::ALL.into_iter().find(|phase| phase.code() == code);
                phase.ok_or_else(|| reader.corrupt(format!("unknown phase {code}")))?
            },
            reason: reader.text()?,
        };
        reader.end()?;

        if key != intent.key() {
            return Err(damaged(Kind::Intent, key, "the content does not match the key"));
        }
        Ok(intent)
    }
}

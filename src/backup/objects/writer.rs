//! The text records that say who writes a node's archive, and who was refused.

use trefoil_model::{NodeId, Stamp};

use super::formats::maintenance::{seal, unseal};

/// The key of the record of the last copy of a node that was refused.
pub const REFUSED_WRITER: &str = "maintenance/writer/refused";

/// The key of a node's *claim*: the record of the data directory that writes its log.
pub fn claim_key(node: NodeId) -> String {
    format!("maintenance/writer/{:08x}", node.0)
}

/// A process that writes a node's archive, or wanted to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriterRecord {
    /// The node.
    pub node: NodeId,
    /// Random, and new in each record.
    pub id: u64,
    /// When the record was written; only for display.
    pub at: Stamp,
    /// While the process runs, it writes a log chunk this often, or renews the record of its refusal.
    pub period_s: u32,
    /// The peer address that it advertises.
    pub address: String,
}

impl WriterRecord {
    /// Control characters in the address are left out.
    pub fn new(node: NodeId, id: u64, at: Stamp, period_s: u32, address: &str) -> WriterRecord {
        WriterRecord { node, id, at, period_s, address: address.replace(char::is_control, "") }
    }

    /// The object.
    pub fn encode(&self) -> String {
        seal(&format!("{} {:016x} {} {} {}\n", self.node.0, self.id, self.at.0, self.period_s, self.address))
    }

    /// `None` if the object is damaged. Further lines are ignored.
    pub fn decode(object: &[u8]) -> Option<WriterRecord> {
        let mut fields = unseal(object)?.lines().next()?.splitn(5, ' ');
        let node = NodeId(fields.next()?.parse().ok()?);
        let id = u64::from_str_radix(fields.next()?, 16).ok()?;
        let at = Stamp(fields.next()?.parse().ok()?);
        let period_s = fields.next()?.parse().ok()?;

        Some(WriterRecord::new(node, id, at, period_s, fields.next()?))
    }
}

//! Ballots and proposals, and the rows that store them.
//!
//! ```text
//! row    partition: the user's key | clustering: table ID, placement version (descending) | cell timestamp: ballot
//! value  version u8 | timestamp zigzag | node varint | has a mutation u8 | length varint | mutation
//! ```
//!
//! The first row of a table therefore holds its highest ballot. The cell expires at once, which only makes it a candidate
//! for purging: readers ignore the expiry, and compaction keeps the value until it purges the cell.

use bytes::Bytes;
use trefoil_meta::metadata::VALUE_COLUMN;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::mutation::encode_mutation;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{
    Bound, COMMIT_WINDOW_US, Cell, CellKind, ClusteringKey, Direction, Error, Fragment, MutationBuilder, NodeId, Page,
    PageEnd, PartitionKey, ReadCommand, Result, Row, Slice, Stamp, Table, TableId, Target, wire_struct,
};

const VERSION: u8 = 1;

/// Orders proposals. Two proposers never win the same ballot, because a promise needs a strictly higher timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Ballot {
    /// The vnode's placement version. It ranks first, so promises need not move with the vnode.
    pub(super) placement: u64,
    pub(super) stamp: Stamp,
}

impl Ballot {
    /// Whether the commit of this ballot is on all replicas or void, by a reconciled watermark.
    pub(super) fn is_reconciled(self, reconciled: Stamp) -> bool {
        self.stamp.0.saturating_add(COMMIT_WINDOW_US) < reconciled.0
    }
}

/// Identifies a proposal under all its ballots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProposalId {
    /// The timestamp of the proposal's cells. It is later than that of every proposal chosen before.
    pub(super) stamp: Stamp,
    pub(super) node: NodeId,
}

/// One step in the history of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) id: ProposalId,
    /// The encoded mutation; `None` for a step that changes nothing.
    pub(super) mutation: Option<Bytes>,
}

wire_struct!(ProposalId { stamp, node });
wire_struct!(Proposal { id, mutation });

/// The rows of one user partition in its keyspace's table of proposals.
pub(super) struct ProposalRows<'a> {
    pub(super) proposals: &'a Table,
    pub(super) table: TableId,
    pub(super) key: &'a PartitionKey,
}

impl ProposalRows<'_> {
    fn prefix(&self) -> Bytes {
        Bytes::copy_from_slice(self.table.0.as_bytes())
    }

    /// The read of the highest proposal.
    pub(super) fn command(&self) -> Result<ReadCommand> {
        let types = self.proposals.clustering_types();
        let prefix = [self.prefix()];
        Ok(ReadCommand {
            table: self.proposals.id,
            target: Target::Partition(self.key.clone()),
            slices: vec![Slice { start: Bound::before(&prefix, &types)?, end: Bound::after(&prefix, &types)? }],
            direction: Direction::Forward,
            after: None,
            now_s: 0,
            limit_rows: 1,
            limit_bytes: u32::MAX,
        })
    }

    /// The encoded mutation that stores `proposal` under `ballot`.
    pub(super) fn mutation(&self, ballot: Ballot, proposal: &Proposal) -> Result<Vec<u8>> {
        let clustering = [self.prefix(), Bytes::copy_from_slice(&ballot.placement.to_be_bytes())];
        let value = encode(proposal);
        let expiry_s = ballot.stamp.0.div_euclid(1_000_000) + 1;
        let cell = Cell { timestamp: ballot.stamp.timestamp(), kind: CellKind::Expiring { value, ttl_s: 1, expiry_s } };

        let mut builder = MutationBuilder::new(self.proposals.id, self.key.clone());
        let row = Row { cells: vec![(VALUE_COLUMN, cell)], ..Row::default() };
        builder.add_row(ClusteringKey::encode(&clustering, &self.proposals.clustering_types())?, row);

        let mut out = Vec::new();
        encode_mutation(&builder.finish(), &mut out);
        Ok(out)
    }

    /// The proposal in a replica's answer to [`ProposalRows::command`].
    pub(super) fn highest(&self, page: Page) -> Result<Option<(Ballot, Proposal)>> {
        let malformed = || Error::invalid("proposal", "the row is incomplete or belongs to another partition");
        let mut reader = Reader::new("proposals", page.entries);
        while reader.remaining() > 0 {
            let Fragment::Row(clustering, row) = read_entry(&mut reader, Trust::Checked)? else { continue };
            let clustering = clustering.decode(&self.proposals.clustering_types())?;
            let row = row.decode()?;
            let placement = clustering.last().and_then(|bytes| bytes[..].try_into().ok()).ok_or_else(malformed)?;
            let cell = row.cell(VALUE_COLUMN).ok_or_else(malformed)?;
            let proposal = decode(cell.value_at(0).ok_or_else(malformed)?.clone())?;

            if let Some(mutation) = &proposal.mutation {
                let view = MutationView::new(mutation)?;
                view.check()?;
                if view.table != self.table || view.key != self.key.bytes() {
                    return Err(malformed());
                }
            }

            let ballot = Ballot { placement: u64::from_be_bytes(placement), stamp: Stamp(cell.timestamp.0) };
            return Ok(Some((ballot, proposal)));
        }
        if page.end == PageEnd::Complete { Ok(None) } else { Err(malformed()) }
    }
}

fn encode(proposal: &Proposal) -> Bytes {
    let mut out = vec![VERSION];
    proposal.put(&mut out);
    out.into()
}

fn decode(bytes: Bytes) -> Result<Proposal> {
    match <(u8, Proposal)>::from_wire("proposal", bytes)? {
        (VERSION, proposal) => Ok(proposal),
        (version, _) => Err(Error::invalid("proposal", format!("format version {version} is not supported"))),
    }
}

/// The timestamp and the mutation of a stored proposal, if a later round could still commit it.
pub fn unsettled_write(cell: &Cell, reconciled: Stamp) -> Result<Option<(Stamp, Bytes)>> {
    let ballot = Ballot { placement: 0, stamp: Stamp(cell.timestamp.0) };
    let Some(value) = cell.value_at(0).filter(|_| !ballot.is_reconciled(reconciled)) else { return Ok(None) };
    let Proposal { id, mutation } = decode(value.clone())?;
    Ok(mutation.map(|mutation| (id.stamp, mutation)))
}

pub(in crate::requests) fn reencode_proposal(bytes: Bytes) -> Result<Bytes> {
    decode(bytes).map(|proposal| encode(&proposal))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_keeps_its_bytes() {
        let proposal = Proposal { id: ProposalId { stamp: Stamp(3), node: NodeId(2) }, mutation: Some("m".into()) };
        assert_eq!(encode(&proposal), [1, 6, 2, 1, 1, b'm'][..]);
        assert_eq!(decode(encode(&proposal)).ok(), Some(proposal));
        assert!(decode(Bytes::from_static(&[2, 6, 2, 0])).is_err());
    }
}

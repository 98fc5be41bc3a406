//! Conversions for the replicas' reports on the data they hold. The input is validated like bytes from a disk, and
//! faults are [`Corrupt`](trefoil_model::Corrupt).

use bytes::Bytes;
use trefoil_cluster::repair::Found;
use trefoil_model::codec::varint::Reader;
use trefoil_model::{KeyspaceId, Result, Stamp, Vnode};
use trefoil_proto::v1;
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::HandshakeReply;
use trefoil_storage::received::report::Report;
use trefoil_storage::received::reported_state::ReportedState;

/// One vnode of one keyspace, from its wire form.
pub fn slice(reported: &v1::ToldSlice) -> Slice {
    (KeyspaceId(reported.keyspace), Vnode(reported.vnode))
}

/// A peer's reply to the handshake of a starting node, from its wire form.
pub fn handshake_reply(v1::Greeted { clock, remembered, report, rest }: v1::Greeted) -> Result<HandshakeReply> {
    let read = |bytes: Bytes| (!bytes.is_empty()).then(|| Report::decode(bytes)).transpose();
    let remembered = read(remembered)?;
    let report = read(report)?;
    Ok(HandshakeReply { clock: Stamp(clock), remembered, report, rest: rest.as_ref().map(slice) })
}

/// A replica's report on a keyspace vnode that another replica is about to copy, from its wire form.
pub fn found(found: v1::FoundSet) -> Result<Found> {
    let mut reader = Reader::new("a replica's received set", found.told.clone());
    let reported = (!found.told.is_empty()).then(|| ReportedState::decode(&mut reader)).transpose()?;
    reader.end()?;
    Ok(Found {
        placement: found.placement,
        reported,
        known_through: Stamp(found.known_through),
        reconciled: Stamp(found.reconciled),
        purged: Stamp(found.purged_through),
    })
}

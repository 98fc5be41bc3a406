//! Conversions for the replicas' reports on the data they hold. The input is validated like bytes from a disk, and
//! faults are [`Corrupt`].

use bytes::Bytes;
use trefoil_cluster::repair::Found;
use trefoil_model::codec::varint::Reader;
use trefoil_model::{Corrupt, KeyspaceId, PartitionKey, Result, Stamp, Vnode};
use trefoil_proto::v1;
use trefoil_storage::received::Slice;
use trefoil_storage::received::exchange::Greeted;
use trefoil_storage::received::report::Report;
use trefoil_storage::received::told::Told;
use trefoil_storage::store::digest::{DigestPage, PartitionDigest};

/// One vnode of one keyspace, from its wire form.
pub fn slice(told: &v1::ToldSlice) -> Slice {
    (KeyspaceId(told.keyspace), Vnode(told.vnode))
}

/// A peer's reply to the handshake of a starting node, from its wire form.
pub fn greeted(v1::Greeted { clock, remembered, report, rest }: v1::Greeted) -> Result<Greeted> {
    let read = |bytes: Bytes| (!bytes.is_empty()).then(|| Report::decode(bytes)).transpose();
    let remembered = read(remembered)?;
    let report = read(report)?;
    Ok(Greeted { clock: Stamp(clock), remembered, report, rest: rest.as_ref().map(slice) })
}

/// A replica's report on a keyspace vnode that another replica is about to copy, from its wire form.
pub fn found(found: v1::FoundSet) -> Result<Found> {
    let mut reader = Reader::new("a replica's received set", found.told.clone());
    let told = (!found.told.is_empty()).then(|| Told::decode(&mut reader)).transpose()?;
    reader.end()?;
    Ok(Found {
        placement: found.placement,
        told,
        known_through: Stamp(found.known_through),
        reconciled: Stamp(found.reconciled),
        purged: Stamp(found.purged_through),
    })
}

/// The partitions that a replica lists, with their digests. They must ascend, and there must be at least one if more
/// follow.
pub fn digest_page(answer: &v1::DigestAnswer) -> Result<DigestPage> {
    let corrupt = |reason: &str| Corrupt::new("digests of a replica", reason);
    let partition = |key: &v1::KeyDigest| {
        let digest = key.digest.as_ref().try_into();
        let digest = digest.map_err(|_| corrupt(&format!("a digest has {} bytes", key.digest.len())))?;
        Ok(PartitionDigest { key: PartitionKey::from_bytes(key.key.clone()), rows: key.rows, digest })
    };
    let partitions = answer.keys.iter().map(partition).collect::<Result<Vec<_>>>()?;

    if answer.has_more && partitions.is_empty() {
        return Err(corrupt("it announces more partitions but lists none").into());
    }
    if partitions.windows(2).any(|pair| pair[0].key >= pair[1].key) {
        return Err(corrupt("its partitions are not in order").into());
    }

    Ok(DigestPage { partitions, has_more: answer.has_more })
}

//! The decoders of protobuf requests, from clients and from peers.

use bytes::Bytes;
use prost::Message;
use trefoil_cluster::coordinator::PagingState;
use trefoil_model::codec::mutation::decode_mutation;
use trefoil_model::{PartitionKey, Stamp};
use trefoil_proto::{convert, v1};

use super::{COUNTERS, TABLES, bytes, entry};

pub fn pipe_message(data: &[u8]) {
    if let Ok(operations) = v1::PipeRequest::from_encoded(bytes(data)).decode() {
        let written: v1::PipeRequest = operations.into_iter().collect();
        let again: v1::PipeRequest =
            written.clone().decode().expect("what was decoded can be sent").into_iter().collect();
        assert_eq!(again.encoded(), written.encoded());
    }
    let _ = v1::PipeResponse::from_encoded(bytes(data)).decode();
}

/// The estimate must not refuse a request that the decoder accepts.
pub fn request_memory(data: &[u8]) {
    let accepted = [
        ("Data/Batch", v1::BatchRequest::decode(data).is_ok()),
        ("Data/Mutate", v1::MutateRequest::decode(data).is_ok()),
        ("Data/Read", v1::ReadRequest::decode(data).is_ok()),
        ("Cql/Execute", v1::ExecuteRequest::decode(data).is_ok()),
    ];
    for (method, is_accepted) in accepted {
        let estimate = trefoil_server::request_memory(&format!("/trefoil.v1.{method}"), data);
        assert!(estimate.is_some() || !is_accepted, "{method}");
    }
}

pub fn read_request(data: &[u8]) {
    let Ok(request) = v1::ReadRequest::decode(data) else { return };
    for table in &*TABLES {
        let _ = trefoil_convert::read::read(request.clone(), table);
    }
}

pub fn write_request(data: &[u8]) {
    let Ok(v1::MutateRequest { mutation: Some(mutation), .. }) = v1::MutateRequest::decode(data) else { return };
    for table in &*TABLES {
        let key = trefoil_convert::key::partition_key(mutation.partition.clone(), table);
        let key = key.unwrap_or_else(|_| PartitionKey::from_bytes(Bytes::from_static(b"p")));
        let context = trefoil_convert::mutation::WriteContext {
            table,
            stamp: Stamp(1 << 40),
            default_timestamp: None,
            request_id: b"r",
        };
        if let Ok(made) = trefoil_convert::mutation::mutation(&context, key, mutation.changes.clone()) {
            let mut encoded = Vec::new();
            trefoil_model::codec::mutation::encode_mutation(&made, &mut encoded);
            decode_mutation(encoded.into()).expect("what a request becomes can be read back");
        }
    }
}

pub fn increment_request(data: &[u8]) {
    let Ok(request) = v1::IncrementRequest::decode(data) else { return };
    let _ = trefoil_convert::counter::increment(request, &COUNTERS).map(|increment| increment.slice());
}

pub fn schema_request(data: &[u8]) {
    if let Ok(ddl) = v1::Ddl::decode(data) {
        let _ = convert::schema::ddl_to_model(ddl);
    }
    if let Ok(table) = v1::Table::decode(data) {
        let _ = convert::schema::table_to_model(table, &Default::default());
    }
}

pub fn peer_read(data: &[u8]) {
    if let Ok(operation) = v1::ReadOperation::decode(data) {
        let _ = trefoil_convert::peer::wanted_digest(&operation);
        let _ = trefoil_convert::peer::read_command(operation);
    }
    if let Ok(page) = v1::ReplicaPage::decode(data)
        && trefoil_convert::peer::digest(&page).is_ok()
        && let Ok((page, _)) = trefoil_convert::peer::page(page)
    {
        entry(&page.entries);
    }
}

/// As it is, and under a right checksum.
pub fn paging_state(data: &[u8]) {
    let sealed = [data, &crc32fast::hash(data).to_le_bytes()].concat();
    let fingerprint = data.get(1..9).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().expect("eight")));
    for state in [bytes(data), sealed.into()] {
        if let Ok(decoded) = PagingState::decode(&state, fingerprint) {
            assert_eq!(decoded.encode(fingerprint), state, "accepted, and not as it is written");
        }
    }
}

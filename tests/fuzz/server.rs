//! The server's own decoders: of its files beside the store's, and of what nodes say to each other about the cluster.

use std::path::Path;

use prost::Message;
use trefoil_backup::restore::Checkpoint;
use trefoil_convert::replication;
use trefoil_model::{NodeId, Stamp};
use trefoil_proto::v1;
use trefoil_server::metadata_log::foreign;
use trefoil_server::replication::{HeardClocks, wanted as names};
use trefoil_server::{ClockBoundFile, Order, introduction_again};

use super::{bytes, files, framed};

pub fn clock_ceiling(data: &[u8]) {
    for file in [data, &framed(b"TRFLCLK1", 1, data)] {
        let _ = ClockBoundFile::new(files(&[("/node/clock", file)]), Path::new("/node")).read();
    }
}

pub fn heard_clocks(data: &[u8]) {
    let directory = Path::new("/node");
    for file in [data, &framed(b"TRFLHRD1", 2, data)] {
        let vfs = files(&[("/node/heard", file)]);
        let Ok(heard) = HeardClocks::open(vfs.clone(), directory) else { continue };
        heard.learn([(NodeId(7), Stamp(i64::MAX))]).expect("it is written");
        let again = HeardClocks::open(vfs, directory).expect("what it wrote itself");
        assert_eq!((again.of(NodeId(7)), again.of(NodeId(2))), (Stamp(i64::MAX), heard.of(NodeId(2))));
    }
}

pub fn restore_notes(data: &[u8]) {
    for file in [data, &framed(b"TRFLRST1\x01\0\0\0", 1, data), &framed(b"TRFLRST1\x02\0\0\0", 1, data)] {
        let Some(notes) = Checkpoint::decode(&bytes(file)) else { continue };
        let written = notes.encode();
        if file.starts_with(b"TRFLRST1\x02") {
            assert_eq!(written, file, "accepted, and not as it is written");
        }
        assert_eq!(Checkpoint::decode(&written.into()), Some(notes), "what it wrote itself");
    }
}

pub fn restore_order(data: &[u8]) {
    if let Ok(message) = v1::RestoreOrder::decode(data)
        && let Ok(order) = Order::from_proto(message)
    {
        assert_eq!(Order::from_proto(order.message()).ok(), Some(order), "what it wrote itself");
    }
}

pub fn peer_answer(data: &[u8]) {
    let _ = v1::Greeted::decode(data).map(replication::handshake_reply);
    let _ = v1::FoundSet::decode(data).map(replication::found);
}

pub fn wanted(data: &[u8]) {
    if let Ok(wanted) = names::decode(bytes(data)) {
        assert_eq!(names::encode(&wanted), data, "accepted, and not as it is written");
    }
}

/// Messages between the nodes that keep the metadata log, and their files.
pub fn metadata_log(data: &[u8]) {
    for (name, again) in foreign::EXACT {
        if let Ok(written) = again(bytes(data)) {
            assert_eq!(written, data, "{name}: accepted, and not as it is written");
        }
    }
    // The log as it is, and as what stands in its first frame, or in the one behind that.
    let begun = framed(b"TRFLMLG1\x01", 9, &[3, 0]);
    let records = [framed(b"TRFLMLG1\x01", 9, data), framed(&begun, begun.len() as u64, data)];
    for read in [data, &records[0], &records[1]] {
        for (name, again) in foreign::FORGIVING {
            let Ok(written) = again(bytes(read)) else { continue };
            assert_eq!(again(written.clone()).expect("what it wrote itself"), written, "{name}");
        }
    }
}

/// What a member answers to a node without a state: the greeting of another one, the state, or why it is refused.
pub fn birth(data: &[u8]) {
    let Ok(written) = introduction_again(bytes(data)) else { return };
    // Why is text for people, who get to see it also where it is not UTF-8.
    if data[0] != 3 {
        assert_eq!(written, data, "accepted, and not as it is written");
    }
}

//! The messages of links between regions (level 2) and the frames of links (level 3): golden bytes, and bounds.

use bytes::{Bytes, BytesMut};
use prost::Message;
use trefoil_convert::link_frames::{END, Frame, PREAMBLE, put_frame, take_frame};
use trefoil_model::codec::compress::put_block;
use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::convert::batch::{compress, decompress};
use trefoil_proto::v1::{self, peer_operation, peer_reply};

use super::targets::sample;

/// [`message`], encoded.
const PLAIN: &str = "121d0907000000000000001088131802a20b0c0a0461626364120205061801 \
                     1a1d090700000000000000a20b110a01041204080510091a01062201072801";

/// A report of 100 bytes `a`, compressed.
const COMPRESSED: &str = "a20b10 0166 3f2a6461 0100 4a 60616161616161";

/// One direction of a framed link: the preamble, the refusal "no", and the end.
const FRAMED: &str = "5452464c494e4b31 05000000 e23a026e6f ffffffff";

fn message() -> v1::PeerMessage {
    let relay = v1::RelayedWrite { record: "abcd".into(), others: vec![5, 6], awaited: true };
    let op = Some(peer_operation::Op::Relay(Box::new(relay)));
    let answers = v1::RelayedAnswers {
        acknowledged: vec![4],
        failures: vec![v1::RelayedFailure { node_id: 5, kind: v1::PeerFailureKind::TooLate.into() }],
        stale: vec![6],
        unreachable: vec![7],
        more: true,
    };
    v1::PeerMessage {
        operations: vec![v1::PeerOperation { id: 7, timeout_ms: 2_440, placement: 2, op, trace_us: 0 }],
        replies: vec![v1::PeerReply {
            id: 7,
            result: Some(peer_reply::Result::Relayed(Box::new(answers))),
            trace: None,
        }],
        ..Default::default()
    }
}

fn report(report: impl Into<Bytes>) -> v1::PeerMessage {
    v1::PeerMessage { report: report.into(), ..Default::default() }
}

pub fn samples() -> Vec<Vec<u8>> {
    let batch = v1::PeerMessage::decode(sample(PLAIN).repeat(8).as_slice()).unwrap();
    let frames = sample(FRAMED).split_off(PREAMBLE.len());
    vec![sample(PLAIN), sample(COMPRESSED), compress(batch).encode_to_vec(), frames]
}

#[test]
fn golden_bytes_keep_their_meaning() {
    let read = |hex| decompress(v1::PeerMessage::decode(sample(hex).as_slice()).unwrap());
    assert_eq!(message().encode_to_vec(), sample(PLAIN));
    assert_eq!(read(PLAIN), Ok(message()));
    assert_eq!(read(COMPRESSED), Ok(report(vec![b'a'; 100])));
}

#[test]
fn golden_frames_keep_their_meaning_and_no_part_of_one_is_taken() {
    let (refusal, mut written) =
        (v1::PeerMessage { refusal: "no".to_owned(), ..Default::default() }, PREAMBLE.to_vec());
    put_frame(&mut written, &refusal);
    written.extend(END);
    assert_eq!(written, sample(FRAMED));
    let frames = &written[PREAMBLE.len()..];
    for length in 0..9 {
        let wanted = if length < 4 { 4 } else { 9 };
        assert_eq!(take_frame(&mut BytesMut::from(&frames[..length]), 5), Ok(Frame::Incomplete(wanted)));
    }
    let mut buffer = BytesMut::from(frames);
    assert!(take_frame(&mut buffer, 4).unwrap_err().contains("the limit is 4"));
    assert_eq!(take_frame(&mut buffer, 5), Ok(Frame::Message(refusal.encode_to_vec().into())));
    assert_eq!(take_frame(&mut buffer, 5), Ok(Frame::End));
}

#[test]
fn a_message_is_compressed_only_if_that_makes_it_shorter() {
    let (repetitive, irregular) = (report(vec![7; 1_000]), report((0..=255).collect::<Vec<u8>>()));
    assert!(compress(repetitive.clone()).encoded_len() < 50);
    assert_eq!(decompress(compress(repetitive.clone())), Ok(repetitive));
    assert_eq!(compress(irregular.clone()), irregular);
}

#[test]
fn oversized_and_nested_content_is_refused() {
    let refusal = |content: v1::PeerMessage| {
        let mut block = Vec::new();
        put_block(&mut block, &content.encode_to_vec());
        decompress(v1::PeerMessage { compressed: block.into(), ..Default::default() }).map(drop).unwrap_err()
    };
    assert!(refusal(report(vec![0; MESSAGE_BYTES_MAX])).contains("exceeds the limit"));
    assert!(refusal(compress(report(vec![0; 1_000]))).contains("compressed twice"));
}

//! Packed frames as a link's reader sees them: golden, cut, damaged and oversized; and when the writer pauses.

#![allow(clippy::unwrap_used, reason = "tests")]

use tokio::io::{AsyncWriteExt, duplex};
use trefoil_convert::link_frames::{END, PREAMBLE, put_frame};
use trefoil_proto::v1::PeerMessage;

use super::*;
use crate::peers::frames::split;

/// An output of [`stream`]. Other versions of zstd may write other bytes.
fn golden() -> Vec<u8> {
    let hex = include_str!("../../../../tests/golden/data/v4/link-packed.hex");
    hex.split_whitespace().map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

fn frame(report: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    put_frame(&mut frame, &PeerMessage { report: report.to_vec().into(), ..PeerMessage::default() });
    frame
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0_u8; bytes];
    rand::fill(&mut noise[..]);
    noise
}

fn reports() -> Vec<Vec<u8>> {
    [100_u8, 50, 3, 100, 4, 95].map(|length| (0..length).collect()).to_vec()
}

/// Two packed messages, a plain one, one that refers to the first, a release, and a new stream with the end.
async fn stream() -> Vec<u8> {
    let frames: Vec<_> = reports().iter().map(|report| frame(report)).collect();
    let mut packer = Packer::default();
    let first = packer.pack(&frames[..2].concat()).await.unwrap().unwrap();
    assert_eq!(packer.pack(&frames[2]).await.unwrap(), None);
    let repeated = packer.pack(&frames[3]).await.unwrap().unwrap();
    assert!(repeated.len() < 25, "{repeated:?}");

    let released = packer.release(&frames[4]).unwrap();
    assert_eq!(packer.release(&frames[4]), None);
    let last = packer.pack(&[&frames[5][..], &END].concat()).await.unwrap().unwrap();
    [first, frames[2].clone(), repeated, released, last].concat()
}

async fn packed(content: &[u8]) -> Vec<u8> {
    Packer::default().pack(content).await.unwrap().unwrap()
}

/// The reports in `bytes`, which arrive `step` at a time, and how the link ends.
async fn read(bytes: &[u8], step: usize) -> (Vec<Vec<u8>>, Result<(), String>) {
    let (mut near, far) = duplex(step);
    let bytes = bytes.to_vec();
    tokio::spawn(async move { near.write_all(&bytes).await });

    let mut reader = split(Box::new(far)).0;
    let mut reports = Vec::new();
    loop {
        match reader.message().await {
            Ok(Some(message)) => reports.push(message.report.to_vec()),
            end => return (reports, end.map(drop)),
        }
    }
}

#[tokio::test]
async fn the_golden_stream_and_a_new_one_hold_the_same_messages() {
    for bytes in [stream().await, golden()] {
        for step in [1, 7, 1_000] {
            assert_eq!(read(&bytes, step).await, (reports(), Ok(())));
        }
    }
}

#[tokio::test]
async fn a_link_that_is_cut_anywhere_fails_after_whole_messages() {
    let bytes = golden();
    for length in 0..bytes.len() {
        let (received, end) = read(&bytes[..length], 1_000).await;
        assert!(reports()[..5].starts_with(&received), "{length} bytes");
        assert_eq!(end.unwrap_err(), "the peer closed the connection");
    }
}

#[tokio::test]
async fn damaged_and_arbitrary_bytes_never_panic() {
    let intact = golden();
    for at in 0..intact.len() {
        for bit in 0..8 {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << bit;
            let _ = read(&bytes, 1_000).await;
        }
        let _ = read(&[&intact[..at], &noise(300)].concat(), 1_000).await;
    }
}

#[tokio::test]
async fn sizes_are_limited_and_must_be_as_declared() {
    let declaring = |length: usize, blocks: &[u8]| {
        let mut rest = Vec::new();
        prost::encode_length_delimiter(length, &mut rest).unwrap();
        rest.extend_from_slice(blocks);
        [&(PACKED | rest.len() as u32).to_le_bytes()[..], &rest].concat()
    };
    let content = frame(&noise(100));
    let good = packed(&content).await;
    let wide_window = [0x28, 0xb5, 0x2f, 0xfd, 0, 6 << 3, 8, 0, 0, 0];

    for (bytes, reason) in [
        ((PACKED | LENGTH_MASK).to_le_bytes().to_vec(), "the limit is 21233664"),
        (declaring(CONTENT_BYTES_MAX + 1, &[]), "the limit is 21233664"),
        (declaring(usize::MAX, &[]), "the limit is 21233664"),
        (packed(&frame(&vec![0; MESSAGE_BYTES_MAX])).await, "the limit is 20971520"),
        (declaring(content.len() - 1, &good[5..]), "that it declares"),
        (declaring(content.len() + 1, &good[5..]), "that it declares"),
        (declaring(1, &wide_window), "too much memory"),
        (packed(&content[..100]).await, "ends inside a message"),
        (packed(&good).await, "the limit is 20971520"),
    ] {
        let (received, end) = read(&bytes, 1_000).await;
        assert!(received.is_empty() && end.as_ref().is_err_and(|error| error.contains(reason)), "{reason}: {end:?}");
    }

    let (mut near, far) = duplex(1_000);
    near.write_all(&[PREAMBLE, &good].concat()).await.unwrap();
    assert!(split(Box::new(far)).0.first().await.unwrap_err().contains("the limit is 65536"));
}

#[tokio::test]
async fn the_largest_write_fits_even_if_it_does_not_shrink() {
    let mut largest = noise(64 << 10).repeat(MESSAGE_BYTES_MAX >> 16);
    largest.truncate(MESSAGE_BYTES_MAX - 5);
    let sent = vec![noise(64 << 10), largest];
    let bytes = packed(&[frame(&sent[0]), frame(&sent[1]), END.to_vec()].concat()).await;
    assert!(bytes.len() > MESSAGE_BYTES_MAX);
    assert!(read(&bytes, 1 << 20).await == (sent, Ok(())));
}

#[tokio::test]
async fn incompressible_data_pauses_the_stream() {
    let mut packer = Packer::default();
    assert!(packer.pack(&noise(JUDGED_BYTES)).await.unwrap().is_some());

    let zeros = vec![0; JUDGED_BYTES];
    for write in 0..2 * PAUSE_FACTOR {
        assert_eq!(packer.pack(&zeros).await.unwrap().is_some(), write >= PAUSE_FACTOR, "write {write}");
    }
}

//! Frames and compressed blocks.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::refuses_damage;
use crate::codec::compress::{Compressor, put_block, read_block};
use crate::codec::frame::{FRAME_HEADER_BYTES, Framed, put_frame, read_frame};

fn frame(salt: u64, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_frame(&mut out, salt, payload);
    out
}

fn block(body: &[u8]) -> Bytes {
    let mut out = Vec::new();
    put_block(&mut out, body);
    out.into()
}

proptest! {
    #[test]
    fn a_frame_comes_back(salt in any::<u64>(), payload in vec(any::<u8>(), 1..200), behind in vec(any::<u8>(), 0..9)) {
        let framed = frame(salt, &payload);
        let len = framed.len();
        prop_assert_eq!(len, FRAME_HEADER_BYTES + payload.len());
        let bytes = Bytes::from([framed, behind].concat());
        prop_assert_eq!(read_frame(&bytes, salt), Framed::Whole(payload.into(), len));
        prop_assert_eq!(read_frame(&bytes, !salt), Framed::Broken("checksum mismatch"));
    }

    #[test]
    fn a_block_comes_back(body in vec(0..4u8, 0..600)) {
        prop_assert_eq!(read_block(block(&body), None, body.len()).unwrap(), body);
    }

    #[test]
    fn any_bytes_are_a_block_or_refused(kind in 0..3u8, rest in vec(any::<u8>(), 0..60)) {
        let bytes: Vec<u8> = [kind].into_iter().chain(rest).collect();
        if let Ok(body) = read_block(bytes.into(), None, 4096) {
            prop_assert!(body.len() <= 4096);
        }
    }
}

#[test]
fn a_damaged_frame_is_broken() {
    let sample = frame(7, b"a payload");
    for at in 0..sample.len() {
        for bit in 0..8 {
            let mut damaged = sample.clone();
            damaged[at] ^= 1 << bit;
            assert!(matches!(read_frame(&damaged.into(), 7), Framed::Broken(_)), "byte {at}, bit {bit}");
        }
        assert!(matches!(read_frame(&Bytes::copy_from_slice(&sample[..at]), 7), Framed::Broken(_)), "{at} bytes");
    }
}

#[test]
fn unwritten_bytes_are_empty() {
    assert_eq!(read_frame(&Bytes::from_static(&[0; 64]), 3), Framed::Empty);
    assert_eq!(read_frame(&Bytes::from_static(&[0; 8]), 3), Framed::Empty);
    assert_eq!(read_frame(&Bytes::from_static(&[0, 0, 0, 0, 1, 0, 0, 0, 0]), 3), Framed::Broken("empty frame"));
}

#[test]
fn what_does_not_shrink_is_stored() {
    let body: Vec<u8> = (0..=255).collect();
    let stored = block(&body);
    assert_eq!(stored[0], 0);
    assert_eq!(stored.len(), 3 + body.len());
    assert_eq!(read_block(stored.clone(), None, 256).unwrap().as_ptr(), stored[3..].as_ptr(), "sliced, not copied");
    refuses_damage(&stored, |bytes| read_block(bytes, None, 256).map(|body| block(&body).to_vec()));

    let repeated = block(&[7; 256]);
    assert_eq!(repeated[0], 1);
    assert!(repeated.len() < 32);
}

#[test]
fn compressing_what_does_not_shrink_is_refused() {
    let body: Vec<u8> = (0..=255).collect();
    let mut block = vec![1, 0x80, 0x02];
    block.extend(lz4_flex::block::compress(&body));
    let refusal = read_block(block.into(), None, 256).unwrap_err().to_string();
    assert!(refusal.ends_with("the compressed block is not smaller than its content"), "{refusal}");
}

#[test]
fn a_length_beyond_the_maximum_is_refused_before_it_is_allocated() {
    let mut huge = vec![1];
    crate::codec::varint::put_varint(&mut huge, u64::MAX);
    huge.push(0);
    let refusal = read_block(huge.into(), None, 1 << 20).unwrap_err().to_string();
    assert!(
        refusal.ends_with("uncompressed length 18446744073709551615 exceeds the limit of 1048576 bytes"),
        "{refusal}"
    );
}

/// 16 KiB, of which only the first `zeros` bytes compress.
fn noise(zeros: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..16 << 10).map(|at| if at < zeros { 0 } else { next() }).collect()
}

/// Whether the compressor makes the block smaller. Either way it reads back.
fn shrinks(compressor: &mut Compressor, body: &[u8]) -> bool {
    let mut out = vec![0xff];
    compressor.put(&mut out, body);
    let block = Bytes::from(out).slice(1..);
    assert!(read_block(block.clone(), None, body.len()).unwrap() == body);
    block.len() < body.len()
}

#[test]
fn a_block_of_a_file_is_compressed_only_for_a_real_saving() {
    assert!(block(&noise(500)).len() < 16 << 10);
    assert!(!shrinks(&mut Compressor::default(), &noise(500)));
    assert!(shrinks(&mut Compressor::default(), &noise(2_000)));
}

#[test]
fn compression_is_tried_less_often_while_it_fails_and_resumes_soon() {
    let (bad, good) = (noise(0), noise(8_000));
    let mut compressor = Compressor::default();
    for _ in 0..10 {
        assert!((0..3).all(|_| !shrinks(&mut compressor, &bad)) && shrinks(&mut compressor, &good));
    }
    let mut skipped: Vec<usize> = Vec::new();
    for failures in 200..208 {
        assert!((0..failures).all(|_| !shrinks(&mut compressor, &bad)));
        skipped.extend((0..20).position(|_| shrinks(&mut compressor, &good)));
    }
    skipped.sort_unstable();
    assert_eq!(skipped, [0, 1, 2, 3, 4, 5, 6, 7]);
}

//! Integers and the cursors.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::codec::varint::{Cursor, Reader, put_bytes, put_prefixed, put_prefixed_about, put_varint, put_zigzag};

proptest! {
    #[test]
    fn integers_come_back(value in any::<u64>(), shift in 0..64u32) {
        let value = value >> shift;
        let mut out = Vec::new();
        put_varint(&mut out, value);
        put_zigzag(&mut out, value as i64);
        let mut reader = Reader::new("test", out.into());
        prop_assert_eq!(reader.varint().unwrap(), value);
        prop_assert_eq!(reader.zigzag().unwrap(), value as i64);
        reader.end().unwrap();
    }

    #[test]
    fn a_prefix_is_that_of_the_bytes(before in vec(any::<u8>(), 0..3), body in vec(any::<u8>(), 0..300)) {
        let (mut prefixed, mut plain) = (before.clone(), before);
        put_prefixed(&mut prefixed, |out| out.extend_from_slice(&body));
        put_bytes(&mut plain, &body);
        prop_assert_eq!(prefixed, plain);
    }

    #[test]
    fn the_expected_length_changes_no_byte(body in vec(any::<u8>(), 0..20_000), shift in 0..16u32, expected in 0..30u32) {
        let body = &body[..body.len() >> shift];
        let mut prefixed = vec![7];
        let mut plain = vec![7];
        put_prefixed_about(&mut prefixed, 1 << expected, |out| out.extend_from_slice(body));
        put_bytes(&mut plain, body);
        prop_assert_eq!(prefixed, plain);
    }

    #[test]
    fn five_bytes_are_read_like_any_other_number(
        bytes in vec(prop_oneof![4 => 0x80..=0xffu8, 1 => 0..0x80u8, 1 => Just(0)], 0..8),
    ) {
        let mut usual = Cursor::new("test", &bytes);
        let mut five = usual.clone();
        prop_assert_eq!((five.varint_of_five().ok(), five.offset()), (usual.varint().ok(), usual.offset()));
    }
}

#[test]
fn integers_that_are_too_long_or_too_large_are_refused() {
    let read =
        |bytes: &'static [u8]| Reader::new("test", Bytes::from_static(bytes)).varint().map_err(|e| e.to_string());
    assert_eq!(
        read(&[0x80, 0x00]).unwrap_err(),
        "test is corrupt at byte 2: an integer is not in its shortest encoding"
    );
    assert_eq!(
        read(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02]).unwrap_err(),
        "test is corrupt at byte 10: an integer does not fit in 64 bits"
    );
    assert_eq!(read(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]).unwrap(), u64::MAX);
    assert_eq!(read(&[0x80]).unwrap_err(), "test is corrupt at byte 1: truncated: needed length 1, remaining 0");
}

#[test]
fn what_is_taken_shares_the_memory() {
    let whole = Bytes::from_static(&[2, 7, 8, 9]);
    let mut reader = Reader::new("test", whole.clone());
    assert_eq!(reader.bytes().unwrap().as_ptr(), whole[1..].as_ptr());
    assert_eq!((reader.offset(), reader.remaining()), (3, 1));
    assert!(reader.take(2).is_err());
    assert_eq!(reader.rest(), &whole[3..]);
    reader.end().unwrap();
}

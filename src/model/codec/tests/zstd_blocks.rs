//! zstd blocks, plain and transposed: when they are written, and which are refused.

use proptest::collection::vec;
use proptest::prelude::*;

use crate::Token;
use crate::codec::compress::{Compressor, Dictionary, read_block};
use crate::codec::varint::put_varint;
use crate::storage_options::Compression;

fn random(seed: u32) -> [u8; 8] {
    Token::of(&seed.to_le_bytes()).0.to_le_bytes()
}

/// Rows of eight integer cells, which grow at different rates.
fn numbers() -> Vec<Vec<u8>> {
    let cell = |row: u32, column: u32| [1, 8, 4, 0, 0, column as u8, (row / (1 + column % 2) + column) as u8];
    (0..200).map(|row| (0..8).flat_map(|column| cell(row, column)).collect()).collect()
}

/// Checks that the block reads back.
fn block(compressor: &mut Compressor, rows: &[Vec<u8>]) -> Vec<u8> {
    let mut body = Vec::new();
    for row in rows {
        compressor.begin_row(body.len());
        body.extend_from_slice(row);
    }

    let mut out = Vec::new();
    compressor.put(&mut out, &body);
    assert!(read_block(out.clone().into(), None, body.len()).unwrap() == body);
    out
}

#[test]
fn a_slower_kind_of_block_is_chosen_only_for_a_real_saving() {
    let kind = |compression: Compression, rows: &[Vec<u8>]| block(&mut Compressor::new(compression), rows)[0];
    let noise: Vec<Vec<u8>> = (0..1_000).map(|row| random(row).to_vec()).collect();
    let digits: Vec<Vec<u8>> = (0..1_000).map(|row| random(row).map(|byte| byte % 16).to_vec()).collect();

    assert_eq!(kind(Compression::Off, &numbers()), 0);
    assert_eq!(kind(Compression::Lz4, &numbers()), 1);
    assert_eq!(kind(Compression::Zstd, &numbers()), 3);
    assert_eq!(kind(Compression::Zstd, &digits), 2);
    assert_eq!(kind(Compression::Zstd, &noise), 0);
    assert_eq!(kind(Compression::Zstd, &[vec![0; 1 << 16]]), 1, "zstd would shrink it more than readers accept");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn rows_of_any_lengths_are_transposed_and_come_back(mut rows in vec(vec(0..4u8, 0..600), 8..20)) {
        let mut compressor = Compressor::new(Compression::Zstd);
        block(&mut compressor, &numbers());
        rows.extend(numbers());
        prop_assert_eq!(block(&mut compressor, &rows)[0], 3);
    }
}

#[test]
fn false_lengths_of_zstd_blocks_are_refused() {
    let frame = zstd::bulk::compress(&[7; 1_000], 1).unwrap();
    for (header, words) in [
        (vec![2, 1 << 40], "exceeds the limit"),
        (vec![2, 1 << 29], "over 256 times"),
        (vec![2, 999], "zstd: "),
        (vec![2, 1_001], "decompressed length is 1000"),
        (vec![4, 1_000], "dictionary is missing"),
        (vec![3, 1_000, u64::MAX], "slices are too many"),
        (vec![3, 990, 10], "do not add up"),
        (vec![3, 800, 200], "do not add up"),
    ] {
        let mut block = Vec::new();
        header.into_iter().for_each(|number| put_varint(&mut block, number));
        block.extend_from_slice(&frame);

        let refusal = read_block(block.into(), None, 1 << 30).unwrap_err().to_string();
        assert!(refusal.contains(words), "{words}: {refusal}");
    }
}

#[test]
fn malformed_dictionaries_are_refused() {
    let bad_tables = [&0xec30_a437_u32.to_le_bytes()[..], &[0xff; 200]].concat();
    for (bytes, words) in [(Vec::new(), "length 0"), (vec![0; 40_000], "length 40000"), (bad_tables, "entropy tables")]
    {
        let refusal = Dictionary::load(&bytes).err().unwrap().to_string();
        assert!(refusal.contains(words), "{words}: {refusal}");
    }
}

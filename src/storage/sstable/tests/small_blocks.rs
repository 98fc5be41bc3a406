//! Files with a dictionary: what they save a lookup, what they cost on disk, and how they are copied.

use trefoil_model::codec::compress::{Dictionary, needs_dictionary};
use trefoil_model::{Token, TokenRange};

use super::copy::{all_of, copied, named_anew};
use super::transfer::{imported_file, pieces};
use super::*;
use crate::sstable::BLOCK_BYTES;
use crate::sstable::bloom::mix;

/// A row of about 300 bytes of words from a vocabulary of 200. Each `language` has other words.
fn text(language: u64, number: u32) -> EncodedRow {
    let word = |at: u64| {
        let rank = mix(u64::from(number) << 8 | at) % 200;
        mix(language << 8 | rank).to_le_bytes().map(|byte| b'a' + byte % 26)
    };
    let kind = CellKind::Live((0..36).flat_map(word).collect());
    let cells = vec![(ColumnId(3), Cell { timestamp: Timestamp(5), kind })];
    EncodedRow::encode(&Row { cells, ..Row::default() })
}

fn texts(partitions: u32, paging: Paging) -> Data {
    let mut data = Data { paging: Some(paging), ..Data::default() };
    for key in 0..partitions {
        data.at(key).rows.insert(clustering(0, 0), text(0, key));
    }
    data
}

fn small_blocks(file: &Sstable) -> usize {
    file.block_extents().iter().filter(|extent| needs_dictionary(&file.file.map(extent.start, 1).unwrap())).count()
}

/// The size of the file with small blocks allowed, as a percentage of its size without them.
fn space_percent(data: &Data) -> u64 {
    let bytes = |paging| Data { paging: Some(paging), ..data.clone() }.file(BLOCK_BYTES).bytes();
    100 * bytes(Paging::SMALL_BLOCKS) / bytes(Paging::ZSTD)
}

#[test]
fn a_lookup_of_text_reads_far_fewer_bytes_from_a_file_that_is_no_larger() {
    let bytes_read = |paging| {
        let data = texts(40_000, paging);
        let file = data.file(BLOCK_BYTES);
        let mut cost = ReadCost::default();
        for key in (0..100).map(partition_key) {
            let found = file.partition(&key, &[Slice::all()], &[], Direction::Forward, Access::Disk, &mut cost);
            let mut found = found.unwrap().unwrap().fragments;
            let expected = data.partitions[&key].fragments(&key, &[Slice::all()], Direction::Forward);
            assert_eq!(collect(&mut found).unwrap(), expected);
            cost += found.cost();
        }
        cost.bytes_read
    };

    let small = bytes_read(Paging::SMALL_BLOCKS);
    let large = bytes_read(Paging::ZSTD);
    assert!(5 * small < 2 * large, "{small} and {large} bytes");
    assert!(space_percent(&texts(40_000, Paging::ZSTD)) <= 100);
}

#[test]
fn blocks_stay_large_where_small_ones_would_cost_space() {
    let mut changing = Data::default();
    let mut with_static_row = Data::default();
    with_static_row.at(0).static_row = Some(row(9, 1_500));
    for number in 0..20_000 {
        changing.at(0).rows.insert(clustering(0, number as i32), text(u64::from(number / 1_500), number));
        with_static_row.at(0).rows.insert(clustering(0, number as i32), text(0, number));
    }

    for data in [changing, with_static_row] {
        let percent = space_percent(&data);
        assert!(percent <= 104, "{percent}%");
    }
}

#[test]
fn a_small_file_has_no_dictionary() {
    let file = texts(2_500, Paging::SMALL_BLOCKS).file(BLOCK_BYTES);
    assert_eq!(file.version, 6);
    assert!(IndexCursor::new(Fetch::Bypass).dictionary(&file).unwrap().is_none());
}

#[test]
fn small_blocks_are_streamed_and_copied_unchanged_but_only_into_files_of_version_6() {
    let data = texts(8_000, Paging::SMALL_BLOCKS);
    let source = data.file(BLOCK_BYTES);
    let dictionary = |file: &Sstable| {
        let mut index = IndexCursor::new(Fetch::Bypass);
        index.dictionary(file).unwrap().map(Dictionary::bytes).cloned()
    };
    assert!(small_blocks(&source) > 200);

    for tokens in [TokenRange::ALL, TokenRange { after: Some(Token(0)), up_to: None }] {
        let expected = data.scan(&ScanRange { after: None, tokens }, &[Slice::all()], Direction::Forward);
        for (paging, version) in [(Paging::DEFAULT, 4), (Paging::SMALL_BLOCKS, 6)] {
            let streamed = imported_file(pieces(&source, &[tokens], 50_000).unwrap(), &[tokens], paging).unwrap();
            let (copy, _) = copied(&source, &[tokens], named_anew(3), paging).unwrap().unwrap();
            for file in [streamed, copy] {
                assert_eq!((file.version, small_blocks(&file) > 100), (version, version == 6));
                assert_eq!(dictionary(&file), dictionary(&source).filter(|_| version == 6));
                assert_eq!(all_of(&file).unwrap(), expected);
            }
        }
    }
}

#[test]
fn blocks_with_another_dictionary_are_compressed_anew() {
    let halves = [TokenRange { after: None, up_to: Some(Token(0)) }, TokenRange { after: Some(Token(0)), up_to: None }];
    let mut stream = Vec::new();
    let mut expected = Vec::new();
    for (partitions, tokens) in [8_000, 9_000].into_iter().zip(halves) {
        let data = texts(partitions, Paging::SMALL_BLOCKS);
        stream.extend(pieces(&data.file(BLOCK_BYTES), &[tokens], 50_000).unwrap());
        expected.extend(data.scan(&ScanRange { after: None, tokens }, &[Slice::all()], Direction::Forward));
    }

    let file = imported_file(stream, &[TokenRange::ALL], Paging::SMALL_BLOCKS).unwrap();
    assert_eq!(all_of(&file).unwrap(), expected);
}

#[test]
fn a_dictionary_that_is_damaged_after_the_start_is_reported_with_its_file() {
    let vfs = disk();
    texts(8_000, Paging::SMALL_BLOCKS).build(&vfs, BLOCK_BYTES);
    let file = open(&vfs).unwrap();
    let bytes = file.file.map(0, file.bytes() as usize).unwrap();
    let dictionary = IndexCursor::new(Fetch::Bypass).dictionary(&file).unwrap().unwrap().bytes().clone();
    let offset = bytes.windows(dictionary.len()).position(|window| window == dictionary).unwrap();

    vfs.open(&path()).unwrap().write_at(b"damage", offset as u64 + 4_000).unwrap();
    let error = all_of(&file).unwrap_err();
    assert!(error.damage().is_some() && error.to_string().contains(&file_name(file.id())), "{error}");
}

#[test]
fn the_size_of_a_partition_does_not_depend_on_that_of_its_blocks() {
    let mut data = Data { paging: Some(Paging::SMALL_BLOCKS), ..Data::default() };
    for number in 0..10_000 {
        data.at(0).rows.insert(clustering(0, number as i32), text(0, number));
    }
    let file = data.file(BLOCK_BYTES);
    assert!(small_blocks(&file) > 400);

    let (_, bytes) = file.partition_sizes(partition_key(0).token()).unwrap().remove(0);
    assert!((2_900_000..3_600_000).contains(&bytes), "{bytes}");
}

//! Small files that declare or expand to far more than the limits allow.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use flate2::write::GzEncoder;
use parquet::basic::{Compression, Encoding};
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataWriter, RowGroupMetaData,
};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::SchemaDescriptor;

use super::read;
use crate::formats::parquet::footer::read_footer;
use crate::formats::parquet::pages::Pages;

const NO_CODEC: Compression = Compression::UNCOMPRESSED;
const DATA: u64 = 0;
const DICTIONARY: u64 = 2;

fn varints(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    numbers.iter().for_each(|number| trefoil_model::codec::varint::put_varint(&mut bytes, *number));
    bytes
}

/// Consecutive Thrift fields of 32 bits.
fn integers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| varints(&[0x15, number * 2])).collect()
}

/// A page of `count` values that declares `size` bytes.
fn page_of_size(kind: u64, encoding: Encoding, count: u64, size: usize, content: &[u8]) -> Vec<u8> {
    let (field, details) = match kind {
        DATA => (0x2c, integers(&[count, encoding as u64, Encoding::RLE as u64, Encoding::RLE as u64])),
        _ => (0x4c, integers(&[count, encoding as u64])),
    };
    [&integers(&[kind, size as u64, content.len() as u64])[..], &[field], &details, &[0, 0], content].concat()
}

fn page(encoding: Encoding, count: u64, content: &[u8]) -> Vec<u8> {
    page_of_size(DATA, encoding, count, content.len(), content)
}

/// A file with one column and one row.
fn file(column: &str, codec: Compression, pages: &[u8]) -> Vec<u8> {
    let schema = parse_message_type(&format!("message m {{ {column}; }}")).unwrap();
    let schema = Arc::new(SchemaDescriptor::new(Arc::new(schema)));
    let chunk = ColumnChunkMetaData::builder(schema.column(0)).set_compression(codec).set_data_page_offset(4);
    let chunk = chunk.set_total_compressed_size(pages.len() as i64).build().unwrap();
    let group = RowGroupMetaData::builder(schema.clone()).set_num_rows(1).add_column_metadata(chunk).build().unwrap();
    let metadata = ParquetMetaData::new(FileMetaData::new(1, 1, None, None, schema, None), vec![group]);
    let mut bytes = [b"PAR1", pages].concat();
    ParquetMetaDataWriter::new(&mut bytes, &metadata).finish().unwrap();
    bytes
}

/// Levels of one bit, as runs of a level and its count.
fn levels(runs: &[(u64, u64)]) -> Vec<u8> {
    let runs: Vec<u8> = runs.iter().flat_map(|(level, count)| varints(&[count * 2, *level])).collect();
    [&(runs.len() as u32).to_le_bytes()[..], &runs].concat()
}

/// `count` delta-encoded lengths: `first`, and each one `step` more.
fn lengths(count: u64, first: u64, step: u64) -> Vec<u8> {
    [varints(&[1 << 24, 1, count, first * 2]), if count > 1 { varints(&[step * 2, 0]) } else { Vec::new() }].concat()
}

#[track_caller]
fn assert_refused(bytes: &[u8], words: &str) {
    let refusal = read(bytes).map(|rows| rows.len()).unwrap_err().to_string();
    assert!(refusal.contains(words), "{refusal}");
}

#[test]
fn no_codec_inflates_beyond_the_declared_size() {
    let compressed = |codec, plain: &[u8]| match codec {
        Compression::SNAPPY => snap::raw::Encoder::new().compress_vec(plain).unwrap(),
        Compression::ZSTD(_) => zstd::bulk::compress(plain, 1).unwrap(),
        Compression::GZIP(_) => {
            let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::default());
            gzip.write_all(plain).unwrap();
            gzip.finish().unwrap()
        }
        _ => lz4_flex::block::compress(plain),
    };
    let (gzip, zstd) = (Compression::GZIP(Default::default()), Compression::ZSTD(Default::default()));
    for codec in [gzip, zstd, Compression::SNAPPY, Compression::LZ4, Compression::LZ4_RAW] {
        let file =
            |content: &[u8]| file("required int32 a", codec, &page_of_size(DATA, Encoding::PLAIN, 1, 4, content));
        assert_eq!(read(&file(&compressed(codec, &[0; 4]))).unwrap().len(), 1, "{codec}");
        // In gzip and zstd, this is 8 GiB.
        let bomb = compressed(codec, &vec![0; 1 << 20]).repeat(if [gzip, zstd].contains(&codec) { 8 << 10 } else { 1 });
        for content in [bomb, compressed(codec, &[0; 3])] {
            assert_refused(&file(&content), "does not decompress to its declared size");
        }
    }
}

#[test]
fn empty_data_pages_are_skipped() {
    let empty = page(Encoding::PLAIN, 0, &[]);
    let pages = [&empty[..], &page(Encoding::PLAIN, 1, &[0; 4]), &empty].concat();
    assert_eq!(read(&file("required binary a", NO_CODEC, &pages)).unwrap().len(), 1);
}

#[test]
fn a_page_must_match_its_checksum() {
    const CRC_OF_ZEROS: u64 = 0x2144_df1c;
    let details = integers(&[1, Encoding::PLAIN as u64, Encoding::RLE as u64, Encoding::RLE as u64]);
    let header = [&integers(&[DATA, 4, 4, CRC_OF_ZEROS])[..], &[0x1c], &details, &[0, 0]].concat();
    let with = |content: [u8; 4]| file("required int32 a", NO_CODEC, &[&header[..], &content].concat());

    assert_eq!(read(&with([0; 4])).unwrap().len(), 1);
    assert_refused(&with([0, 1, 0, 0]), "does not match its checksum");
}

#[test]
fn lz4_frames_are_refused_by_name() {
    let frame = page(Encoding::PLAIN, 1, &[0x04, 0x22, 0x4d, 0x18]);
    assert_refused(&file("required int32 a", Compression::LZ4, &frame), "LZ4 frames are not supported");
}

#[test]
fn a_header_cannot_replace_its_size() {
    let again = [integers(&[DATA, 4, 4]), varints(&[0x05, 4, (1 << 31) - 2, 0, 0, 0, 0, 0])].concat();
    assert_refused(&file("required int32 a", Compression::SNAPPY, &again), "1073741823 bytes in one page");
}

#[test]
fn counts_are_checked_before_anything_is_decoded() {
    let text = |pages: &[u8]| file("required binary a", NO_CODEC, pages);
    let (one, huge) = (lengths(1, 0, 0), lengths(1 << 40, 0, 0));
    assert_eq!(read(&text(&page(Encoding::DELTA_BYTE_ARRAY, 1, &one.repeat(2)))).unwrap().len(), 1);
    for pages in [
        page(Encoding::DELTA_LENGTH_BYTE_ARRAY, 1, &huge),
        page(Encoding::DELTA_BYTE_ARRAY, 1, &[&huge[..], &one].concat()),
        page(Encoding::DELTA_BYTE_ARRAY, 1, &[&one[..], &huge].concat()),
        page_of_size(DICTIONARY, Encoding::PLAIN, 1 << 25, 4, &[0; 4]),
    ] {
        assert_refused(&text(&pages), "the counts in a page do not match");
    }
    assert_refused(&text(&page(Encoding::PLAIN, (1 << 31) - 1, &[])), "2147483647 values in one page");

    let zeros = zstd::bulk::compress(&vec![0; 1 << 25], 1).unwrap();
    let dictionary = page_of_size(DICTIONARY, Encoding::PLAIN, 1 << 25, 1 << 25, &zeros);
    assert_refused(&file("required binary a", Compression::ZSTD(Default::default()), &dictionary), "decoded pages");

    let wide =
        file("required fixed_len_byte_array(2000000000) a", NO_CODEC, &page(Encoding::BYTE_STREAM_SPLIT, 1, &[]));
    assert_refused(&wide, "decoded pages");
}

#[test]
fn a_long_row_is_refused_before_it_is_decoded() {
    let part = |repetitions: &[(u64, u64)]| {
        let count = repetitions.iter().map(|(_, count)| count).sum();
        page(Encoding::PLAIN, count, &[levels(repetitions), levels(&[(0, count)])].concat())
    };
    let list = |pages: &[u8]| file("repeated int32 a", NO_CODEC, pages);
    assert_refused(&list(&part(&[(0, 1), (1, 30_000_000)])), "30000001 values in one column of one row");
    let two_pages = [part(&[(0, 1), (1, 10)]), part(&[(1, 2_097_150)])].concat();
    assert_refused(&list(&two_pages), "2097161 values in one column of one row");
}

/// Each value repeats the previous one and adds 16 bytes: a page of 320 kB decodes to 3.2 GB.
#[test]
fn shared_prefixes_count_at_their_decoded_size() {
    let row = |count: u64| {
        let levels = [levels(&[(0, 1), (1, count - 1)]), levels(&[(1, count)])].concat();
        let content = [levels, lengths(count, 0, 16), lengths(count, 16, 0), vec![7; 16 * count as usize]].concat();
        file("repeated binary a", NO_CODEC, &page(Encoding::DELTA_BYTE_ARRAY, count, &content))
    };
    assert_eq!(read(&row(100)).unwrap().len(), 1);
    assert_refused(&row(20_000), "decoded pages");
}

#[test]
fn a_page_counts_for_as_long_as_it_is_referred_to() {
    let bytes = Bytes::from(file("required int32 a", NO_CODEC, &page(Encoding::PLAIN, 25, &[0; 100]).repeat(3)));
    let (metadata, held) = (read_footer(&bytes).unwrap(), Arc::<AtomicU64>::default());
    let pages = Pages::open(&Arc::new(bytes), metadata.row_group(0).column(0), &held).unwrap();
    let mut values: Vec<Bytes> = pages.map(|page| page.unwrap().buffer().slice(..4)).collect();
    assert_eq!(held.load(Relaxed), 300);
    values.truncate(1);
    assert_eq!(held.load(Relaxed), 100);
}

#[test]
fn a_schema_is_measured_before_it_is_built() {
    const COLUMN: &[u8] = b"\x15\x02\x25\x00\x18\x01c\x00";
    let group = |name: usize, children: u64| {
        [varints(&[0x35, 0, 0x18, name as u64]), vec![b'g'; name], integers(&[children]), vec![0]].concat()
    };
    let list = |fields: u64, bytes: &[u8]| [&[0xfc][..], &varints(&[fields]), bytes].concat();
    let file = |schema: &[u8], rest: &[u8]| {
        let footer = [&b"\x15\x02\x19"[..], schema, b"\x16\x00\x19\x0c", rest, b"\x00"].concat();
        [b"PAR1", &footer[..], &(footer.len() as u32).to_le_bytes(), b"PAR1"].concat()
    };
    let nested = |depth: u64| list(depth, &[&group(1, 1).repeat(depth as usize - 1)[..], COLUMN].concat());
    assert_refused(&file(&nested(40), &[]), "nested more than 32 levels");
    assert_refused(&file(&nested(10_000), &[]), "nested more than 32 levels");
    assert_refused(&file(&nested(100_000), &[]), "100000 fields");

    let long_names = list(9_002, &[group(1, 1), group(1 << 20, 9_000), COLUMN.repeat(9_000)].concat());
    assert_refused(&file(&long_names, &[]), "bytes in the full names");
    // A second schema is ignored.
    assert_eq!(read(&file(&nested(2), &[&b"\x09\x04"[..], &nested(100_000)].concat())).unwrap().len(), 0);
    // A list that declares more elements than it has.
    assert_refused(&file(&nested(2), &[&b"\x19"[..], &list(1 << 30, &[])].concat()), "invalid metadata");
    // A type length that declares itself a string.
    assert_refused(&file(&list(2, &[&group(1, 1)[..], b"\x28\x00\x00"].concat()), &[]), "invalid metadata");
}

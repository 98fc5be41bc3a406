//! A transferred file has exactly the requested tokens of its source, and damage never reaches it.

use proptest::collection::btree_set;
use proptest::prelude::*;
use trefoil_model::TokenRange;

use super::copy::{all_of, copied, named_anew, tokens_of};
use super::damage::{sample_files, with_bytes};
use super::law::{any_paging, data};
use super::*;
use crate::sstable::{Export, Import};

pub(super) fn pieces(source: &Arc<Sstable>, tokens: &[TokenRange], piece_bytes: u64) -> Result<Vec<Bytes>> {
    let export = Export::new(source, tokens, piece_bytes)?;
    (0..).map_while(|piece| export.read(piece).transpose()).collect()
}

fn imported(pieces: Vec<Bytes>, tokens: &[TokenRange], paging: Paging) -> Result<Vec<Fragment<EncodedRow>>> {
    all_of(&imported_file(pieces, tokens, paging)?)
}

pub(super) fn imported_file(pieces: Vec<Bytes>, tokens: &[TokenRange], paging: Paging) -> Result<Arc<Sstable>> {
    let (vfs, options) = (disk(), named_anew(3));
    let path = directory().join(file_name(options.id));
    let mut import = Import::new(Builder::create(&vfs, options, paging)?, tokens);
    pieces.into_iter().try_for_each(|piece| import.add(piece))?;
    let meta = import.finish()?;
    let copy = open_with(&vfs, &path, Arc::new(BlockCache::new(1 << 20)))?;
    copy.verify(&meta.hash)?;
    Ok(copy)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Partitions larger than blocks, static rows, range deletions across blocks, and vnodes that share a block.
    #[test]
    fn any_vnodes_arrive_as_they_are(
        data in data(), block in 1..400usize, piece in 1..600u64, bits in 0..6u8, some in btree_set(0..32u32, 0..32),
        paging in any_paging(),
    ) {
        let bits = VnodeBits::new(bits).unwrap();
        let tokens = tokens_of(bits, some.into_iter().filter(|vnode| *vnode < bits.count()));
        let within = |tokens: &TokenRange| {
            data.scan(&ScanRange { after: None, tokens: *tokens }, &[Slice::all()], Direction::Forward)
        };
        let expected: Vec<_> = tokens.iter().flat_map(within).collect();
        let sent = pieces(&data.file(block), &tokens, piece).unwrap();
        prop_assert_eq!(imported(sent, &tokens, paging).unwrap(), expected);
    }
}

#[test]
fn damage_to_any_byte_of_the_source_or_of_a_piece_is_refused() {
    let (all, files) = ([TokenRange::ALL], sample_files());
    let sent = |bytes: &[u8]| open(&with_bytes(bytes)).and_then(|source| pieces(&source, &all, u64::MAX));
    let flipped = |bytes: &[u8], at: usize| [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat();
    let intact = sent(&files[0].0).unwrap();
    for (bytes, _) in &files {
        assert_eq!(sent(bytes).unwrap(), intact, "pieces do not depend on the format");
        for at in 0..bytes.len() {
            assert!(sent(&flipped(bytes, at)).is_err(), "byte {at} of the file");
        }
    }
    for at in 0..intact[0].len() {
        assert!(
            imported(vec![flipped(&intact[0], at).into()], &all, Paging::DEFAULT).is_err(),
            "byte {at} of the piece"
        );
        assert!(imported(vec![intact[0].slice(..at)], &all, Paging::DEFAULT).is_err(), "a piece of {at} bytes");
    }
    let refused = imported(intact, &[], Paging::DEFAULT).unwrap_err().to_string();
    assert!(refused.contains("a vnode that was not requested"), "{refused}");
}

fn zstd_blocks(file: &Sstable) -> u32 {
    let mut index = IndexCursor::new(Fetch::Bypass);
    let offsets = (0..file.blocks()).map(|block| index.entry(file, block).unwrap().offset);
    offsets.map(|offset| u32::from(file.file.map(offset, 1).unwrap()[0] >= 2)).sum()
}

#[test]
fn zstd_blocks_are_streamed_and_copied_only_into_files_of_version_6() {
    let mut data = Data { paging: Some(Paging::ZSTD), ..Data::default() };
    data.at(1).static_row = Some(row(9, 3_000));
    (0..2_000).for_each(|number| data.at(1).put(number, 0, 8));
    let source = data.file(16 << 10);
    assert!(zstd_blocks(&source) > 2);

    let all = [TokenRange::ALL];
    for (paging, version) in [(Paging::DEFAULT, 4), (Paging::ZSTD, 6)] {
        let streamed = imported_file(pieces(&source, &all, 100).unwrap(), &all, paging).unwrap();
        let (copy, _) = copied(&source, &all, named_anew(source.held.bits.bits()), paging).unwrap().unwrap();
        for file in [streamed, copy] {
            assert_eq!((file.version, zstd_blocks(&file) > 0), (version, version == 6));
            assert_eq!(all_of(&file).unwrap(), data.all());
        }
    }
}

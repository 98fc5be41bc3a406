//! Whatever tokens of whatever file are copied, the copy says what a merge of the same would, and is as true of itself as
//! a file that was built row by row.

use proptest::collection::btree_set;
use proptest::prelude::*;
use trefoil_model::{Class, TokenRange, Vnode};

use super::damage::{bytes_of, sample_files, with_bytes};
use super::law::{any_paging, data};
use super::*;
use crate::sstable::BlockCopy;
use crate::sstable::index::{Index, IndexBuilder, IndexEntry};
use crate::sstable::reader::FileIndex;

/// What the copies are called, unlike [`options`].
pub(super) fn named_anew(vnode_bits: u8) -> BuilderOptions {
    BuilderOptions {
        id: Uuid::from_u128(9),
        table: TableId(Uuid::from_u128(10)),
        columns: vec![(ColumnId(3), Type::Blob)],
        vnode_bits: VnodeBits::new(vnode_bits).unwrap(),
        ..options(200)
    }
}

/// The copy of these tokens, open, and how many pieces it was made of.
pub(super) fn copied(
    source: &Arc<Sstable>,
    tokens: &[TokenRange],
    options: BuilderOptions,
    paging: Paging,
) -> Result<Option<(Arc<Sstable>, usize)>> {
    let vfs = disk();
    let path = directory().join(file_name(options.id));
    let Some(mut copy) = BlockCopy::create(&vfs, source, tokens, options, paging)? else { return Ok(None) };
    let pieces = copy.pieces();
    for piece in &pieces {
        copy.add(source.file.map(piece.start, (piece.end - piece.start) as usize)?)?;
    }
    let meta = copy.finish()?;
    let copy = open_with(&vfs, &path, Arc::new(BlockCache::new(1 << 20)))?;
    copy.verify(&meta.hash)?;
    assert!(copy.resident().is_none());
    let stats = copy.stats();
    assert_eq!((copy.id(), stats.table, copy.bytes(), stats.stamps), (meta.id, meta.table, meta.bytes, meta.stamps));
    assert_eq!(stats.columns, [(ColumnId(3), Type::Blob)]);
    Ok(Some((copy, pieces.len())))
}

pub(super) fn all_of(file: &Arc<Sstable>) -> Result<Vec<Fragment<EncodedRow>>> {
    collect(&mut file.scan_sequentially()?)
}

/// The tokens of some vnodes, as few ranges as there can be.
pub(super) fn tokens_of(bits: VnodeBits, vnodes: impl IntoIterator<Item = u32>) -> Vec<TokenRange> {
    let mut ranges: Vec<TokenRange> = Vec::new();
    for vnode in vnodes {
        let next = bits.range(Vnode(vnode));
        match ranges.last_mut() {
            Some(last) if last.up_to == next.after => last.up_to = next.up_to,
            _ => ranges.push(next),
        }
    }
    ranges
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// Partitions larger than blocks, static rows, range deletions over the borders of blocks, vnodes that share a block.
    #[test]
    fn a_copy_of_any_vnodes_is_what_a_merge_of_them_would_be(
        data in data(), block in 1..400usize, cut in 0..6u8, here in 2..5u8, some in btree_set(0..32u32, 0..32), all in any::<bool>(),
        paging in any_paging(),
    ) {
        let source = data.file(block);
        let bits = VnodeBits::new(cut).unwrap();
        let tokens = if all { vec![TokenRange::ALL] } else { tokens_of(bits, some.into_iter().filter(|vnode| *vnode < bits.count())) };
        let within = |tokens: &TokenRange| {
            data.scan(&ScanRange { after: None, tokens: *tokens }, &[Slice::all()], Direction::Forward)
        };
        let expected: Vec<_> = tokens.iter().flat_map(within).collect();
        match copied(&source, &tokens, named_anew(here), paging).unwrap() {
            Some((copy, _)) => prop_assert_eq!(all_of(&copy).unwrap(), expected),
            None => prop_assert_eq!(expected, vec![]),
        }
    }
}

/// What is copied whole differs from its source in names and checksums alone; and a copy of a copy is the first again.
#[test]
fn a_whole_file_is_copied_without_a_look_into_its_blocks() {
    let [_, (bytes, meta)] = sample_files();
    // A copy that built leaves of its own would have only one.
    let paging = Paging::DEFAULT;
    let source = open(&with_bytes(&bytes)).unwrap();
    let (copy, _) = copied(&source, &[TokenRange::ALL], named_anew(3), paging).unwrap().unwrap();
    let sections = |file: &Sstable| file.index_sections(&mut IndexCursor::new(Fetch::Bypass), file.version).unwrap();
    assert_eq!(sections(&copy), sections(&source));
    let back = disk();
    let mut again = BlockCopy::create(&back, &copy, &[TokenRange::ALL], options(200), paging).unwrap().unwrap();
    for piece in again.pieces() {
        again.add(copy.read_stored(piece).unwrap()).unwrap();
    }
    assert_eq!(again.finish().unwrap(), meta);
    assert_eq!(bytes_of(&back), bytes);
}

/// Every byte of a file, flipped: its copy is refused, naming the file, or is what it would have been.
#[test]
fn damage_is_never_copied() {
    let some = tokens_of(VnodeBits::new(3).unwrap(), [0, 1, 4, 6]);
    let [(resident, _), (paged, _)] = sample_files();
    for tokens in [vec![TokenRange::ALL], some] {
        assert!(refused_flips(&resident, &tokens, Paging::DEFAULT) > resident.len() / 2);
        assert!(refused_flips(&paged, &tokens, Paging::TINY) > paged.len() / 4);
    }
}

/// The number of bytes of a file whose damage stops a copy.
fn refused_flips(bytes: &[u8], tokens: &[TokenRange], paging: Paging) -> usize {
    let copy = |bytes: &[u8]| open(&with_bytes(bytes)).and_then(|file| copied(&file, tokens, named_anew(3), paging));
    let whole = all_of(&copy(bytes).unwrap().unwrap().0).unwrap();
    let mut refused = 0;
    for at in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 0x10;
        match copy(&damaged) {
            Ok(copy) => assert_eq!(all_of(&copy.unwrap().0).unwrap(), whole, "byte {at}"),
            Err(error) => {
                refused += 1;
                assert_eq!(error.class(), Class::Corrupt, "byte {at}: {error}");
                assert!(error.to_string().contains(&path().display().to_string()), "byte {at}: {error}");
            }
        }
    }
    refused
}

/// Neither more nor less than the blocks that are wanted, in pieces that can be fetched beside each other.
#[test]
fn a_copy_asks_for_what_it_needs() {
    let mut data = Data::default();
    for key in 0..600 {
        (0..2).for_each(|a| data.at(key).put(a, 0, 10_000));
    }
    let source = data.file(16 << 10);
    let asked_for = |tokens: &[TokenRange]| -> (BlockCopy, Vec<u64>) {
        let copy = BlockCopy::create(&disk(), &source, tokens, named_anew(3), Paging::DEFAULT).unwrap().unwrap();
        let sizes = copy.pieces().iter().map(|piece| piece.end - piece.start).collect();
        (copy, sizes)
    };
    // Twelve MB. The first piece is small, so that there is something to do while the others are on their way.
    let (_, sizes) = asked_for(&[TokenRange::ALL]);
    assert_eq!(
        sizes.iter().map(|size| size.div_ceil(512 << 10)).collect::<Vec<_>>()[..5],
        [1, 2, 4, 8, 8],
        "{sizes:?}"
    );
    assert_eq!(sizes.iter().sum::<u64>(), source.block_bytes());
    let (copy, sizes) = asked_for(&tokens_of(VnodeBits::new(3).unwrap(), [1, 5]));
    let asked: u64 = sizes.iter().sum();
    assert!((source.block_bytes() / 5..source.block_bytes() / 3).contains(&asked), "{asked}");
    let mut copy = copy;
    assert!(copy.add(Bytes::from_static(b"too few")).is_err());
    assert!(copy.finish().is_err());
}

/// Blocks between two that are wanted come with them, and what an index says of where they stand is believed by nobody: under a right
/// checksum it may be anything.
#[test]
fn an_index_that_misplaces_what_is_not_wanted_does_no_harm() {
    let mut data = Data::default();
    (0..60).for_each(|key| data.at(key).put(0, 0, 20));
    let outer = tokens_of(VnodeBits::new(2).unwrap(), [0, 3]);
    let whole = all_of(&copied(&data.file(1), &outer, named_anew(3), Paging::DEFAULT).unwrap().unwrap().0).unwrap();
    let mut file = data.file(1);
    let mut index = IndexBuilder::default();
    let end = file.blocks_end;
    let FileIndex::Resident(leaf) = &mut Arc::get_mut(&mut file).unwrap().index else { panic!("it is paged") };
    for number in 0..leaf.index.count() {
        let IndexEntry { token, key, place, offset, len } = leaf.entry(number).unwrap();
        let next = leaf.entry(number + 1).map_or(token, |next| next.token);
        let is_wanted = outer.iter().any(|range| range.contains(token) || range.contains(next));
        let offset = if is_wanted { offset } else { 0 };
        index.push(&PartitionKey::with_token(token, Bytes::copy_from_slice(key)), place, offset, len).unwrap();
    }
    leaf.index = Index::open(index.finish().into(), end).unwrap();
    let (copy, pieces) = copied(&file, &outer, named_anew(3), Paging::DEFAULT).unwrap().unwrap();
    assert_eq!(pieces, 1);
    assert_eq!(all_of(&copy).unwrap(), whole);
}

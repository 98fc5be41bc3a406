//! A transferred file has exactly the requested tokens of its source, and damage never reaches it.

use proptest::collection::btree_set;
use proptest::prelude::*;

use super::copy::{all_of, named_anew, tokens_of};
use super::damage::{bytes_of, sample, with_bytes};
use super::law::data;
use super::*;
use crate::model::TokenRange;
use crate::sstable::{Export, Import};

fn pieces(source: &Arc<Sstable>, tokens: &[TokenRange], piece_bytes: u64) -> Result<Vec<Bytes>> {
    let export = Export::new(source, tokens, piece_bytes)?;
    (0..).map_while(|piece| export.read(piece).transpose()).collect()
}

fn imported(pieces: Vec<Bytes>, tokens: &[TokenRange]) -> Result<Vec<Fragment<EncodedRow>>> {
    let (vfs, options) = (disk(), named_anew(3));
    let path = directory().join(file_name(options.id));
    let mut import = Import::new(Builder::create(&vfs, options)?, tokens);
    pieces.into_iter().try_for_each(|piece| import.add(piece))?;
    let meta = import.finish()?;
    let copy = open_with(&vfs, &path, Arc::new(BlockCache::new(1 << 20)))?;
    copy.verify(&meta.hash)?;
    all_of(&copy)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Partitions larger than blocks, static rows, range deletions across blocks, and vnodes that share a block.
    #[test]
    fn any_vnodes_arrive_as_they_are(
        data in data(), block in 1..400usize, piece in 1..600u64, bits in 0..6u8, some in btree_set(0..32u32, 0..32),
    ) {
        let bits = VnodeBits::new(bits).unwrap();
        let tokens = tokens_of(bits, some.into_iter().filter(|vnode| *vnode < bits.count()));
        let within = |tokens: &TokenRange| {
            data.scan(&ScanRange { after: None, tokens: *tokens }, &[Slice::all()], Direction::Forward)
        };
        let expected: Vec<_> = tokens.iter().flat_map(within).collect();
        prop_assert_eq!(imported(pieces(&data.file(block), &tokens, piece).unwrap(), &tokens).unwrap(), expected);
    }
}

#[test]
fn damage_to_any_byte_of_the_source_or_of_a_piece_is_refused() {
    let (vfs, all) = (disk(), [TokenRange::ALL]);
    sample().build(&vfs, 200);
    let (bytes, intact) = (bytes_of(&vfs), pieces(&open(&vfs).unwrap(), &all, u64::MAX).unwrap());
    let flipped = |bytes: &[u8], at: usize| [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat();
    for at in 0..bytes.len() {
        let source = open(&with_bytes(&flipped(&bytes, at)));
        assert!(source.and_then(|source| pieces(&source, &all, u64::MAX)).is_err(), "byte {at} of the file");
    }
    for at in 0..intact[0].len() {
        assert!(imported(vec![flipped(&intact[0], at).into()], &all).is_err(), "byte {at} of the piece");
        assert!(imported(vec![intact[0].slice(..at)], &all).is_err(), "a piece of {at} bytes");
    }
    let refused = imported(intact, &[]).unwrap_err().to_string();
    assert!(refused.contains("a vnode that was not requested"), "{refused}");
}

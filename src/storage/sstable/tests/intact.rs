//! Whichever byte is damaged, the rest of a file is a valid stream that differs only in the reported tokens.

use trefoil_model::{Token, TokenRange};

use super::damage::{bytes_of, sample, with_bytes};
use super::*;

/// Each row with its partition's deletion and the range tombstone over it.
fn rows_of(fragments: &[Fragment<EncodedRow>]) -> BTreeMap<(Token, ClusteringKey), [Option<Deletion>; 2]> {
    let (mut rows, mut token, mut deletions) = (BTreeMap::new(), Token(0), [None; 2]);
    for fragment in fragments {
        match fragment {
            Fragment::Partition(header) => (token, deletions[0]) = (header.key.token(), header.deletion),
            Fragment::Change(_, deletion) => deletions[1] = *deletion,
            Fragment::Row(key, _) => rows.extend([((token, key.clone()), deletions)]),
        }
    }
    rows
}

#[test]
fn only_the_rows_of_damaged_blocks_are_skipped() {
    let mut data = sample();
    data.at(2).delete(before(&[2, 0]), after(&[2, 0]), 6);
    data.at(3).delete(before(&[]), after(&[]), 3);
    let (all, middle) = (rows_of(&data.all()), data.partitions.keys().nth(1).map(PartitionKey::token));
    let halves = [TokenRange { after: None, up_to: middle }, TokenRange { after: middle, up_to: None }];
    for (paging, block_bytes) in FORMATS.into_iter().flat_map(|paging| [(paging, 1), (paging, 90)]) {
        let vfs = disk();
        Data { paging, ..data.clone() }.build(&vfs, block_bytes);
        let undamaged = collect(&mut open(&vfs).unwrap().scan_intact(vec![TokenRange::ALL]).unwrap());
        assert_eq!(undamaged.unwrap(), data.all());

        let bytes = bytes_of(&vfs);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            let Ok(file) = open(&with_bytes(&damaged)) else { continue };
            let found = halves.map(|half| collect(&mut file.scan_intact(vec![half]).unwrap()).unwrap()).concat();
            let mut builder = Builder::create(&disk(), options(90), Paging::TINY).unwrap();
            found.iter().for_each(|fragment| builder.add(fragment).unwrap());
            builder.finish().unwrap();

            let (rows, lost) = (rows_of(&found), file.unreadable_tokens().unwrap());
            assert_eq!(lost.len(), 1, "byte {at}");
            assert!(paging.is_some() || all.len() - rows.len() <= 3, "byte {at}: more than one block is lost");
            for (key, deletions) in &all {
                let is_reported = (lost[0].0..=lost[0].1).contains(&key.0);
                assert!(rows.get(key).map_or(is_reported, |found| found == deletions), "byte {at}: {key:?}");
            }
        }
    }
}

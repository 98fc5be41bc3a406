//! Files of random mutations, merged, say what all the mutations say together.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use trefoil_model::{Bound, ClusteringKey, Deletion, Error, Mutation, Result, Row, Slice, Stamp, VnodeBits};
use uuid::Uuid;

use super::*;
use crate::compaction::{Pace, Proceed, Unpaced};
use crate::naive::{Naive, TABLE, any_mutation_without_counters, rows, value};
use crate::sstable::{BlockCache, Builder, BuilderOptions, Paging, Sstable, file_name};
use crate::vfs::Vfs;
use crate::vfs::memory::MemoryVfs;

fn fragments(mutations: &[Mutation]) -> Vec<Fragment<Row>> {
    let mut naive = Naive::default();
    mutations.iter().for_each(|mutation| naive.apply(mutation));
    naive.scan(&[Slice::all()], Direction::Forward)
}

fn encoded(fragment: Fragment<Row>) -> Fragment<EncodedRow> {
    match fragment {
        Fragment::Partition(PartitionHeader { key, deletion, static_row }) => {
            let static_row = static_row.map(|row| EncodedRow::encode(&row));
            Fragment::Partition(PartitionHeader { key, deletion, static_row })
        }
        Fragment::Row(key, row) => Fragment::Row(key, EncodedRow::encode(&row)),
        Fragment::Change(bound, deletion) => Fragment::Change(bound, deletion),
    }
}

/// A file of these mutations, in small blocks.
fn file(mutations: &[Mutation], number: u128, block_bytes: usize) -> Arc<Sstable> {
    let vfs = MemoryVfs::new();
    let options = BuilderOptions {
        directory: Path::new("data").to_owned(),
        id: Uuid::from_u128(number),
        table: TABLE,
        columns: Vec::new(),
        vnode_bits: VnodeBits::DEFAULT,
        stamps: (Stamp(1), Stamp(2)),
        block_bytes,
    };
    vfs.create_dir(&options.directory).unwrap();
    let path = options.directory.join(file_name(options.id));
    let mut builder = Builder::create(&vfs, options, Paging::DEFAULT).unwrap();
    fragments(mutations).into_iter().for_each(|fragment| builder.add(&encoded(fragment)).unwrap());
    builder.finish().unwrap();
    Arc::new(Sstable::open(&vfs, &path, Arc::new(BlockCache::new(1 << 20))).unwrap())
}

/// Keeps what it is given, but for partitions of which nothing comes.
#[derive(Default)]
struct Kept {
    waiting: Option<Fragment<EncodedRow>>,
    fragments: Vec<Fragment<EncodedRow>>,
}

impl Kept {
    fn keep(&mut self, fragment: Fragment<EncodedRow>) -> Result<()> {
        self.fragments.extend(self.waiting.take());
        self.fragments.push(fragment);
        Ok(())
    }
}

impl Sink for Kept {
    fn partition(&mut self, header: &PartitionHeader<EncodedRow>) -> Result<()> {
        self.waiting = None;
        if header.says_something() {
            return self.keep(Fragment::Partition(header.clone()));
        }
        self.waiting = Some(Fragment::Partition(header.clone()));
        Ok(())
    }

    fn row(&mut self, key: &[u8], row: &[u8]) -> Result<()> {
        let key = ClusteringKey::from_bytes(Bytes::copy_from_slice(key))?;
        self.keep(Fragment::Row(key, EncodedRow::checked(Bytes::copy_from_slice(row))?))
    }

    fn change(&mut self, bound: &Bound, deletion: Option<Deletion>) -> Result<()> {
        self.keep(Fragment::Change(bound.clone(), deletion))
    }
}

fn merged_files(files: Vec<Arc<Sstable>>) -> Vec<Fragment<EncodedRow>> {
    let mut kept = Kept::default();
    merge(files, &mut Steps::new(Arc::default(), &Unpaced), &mut kept).unwrap();
    kept.fragments
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn files_say_together_what_their_mutations_do(
        files in vec((vec(any_mutation_without_counters(3, 12), 0..12), 1..200usize), 0..5),
    ) {
        let all: Vec<Mutation> = files.iter().flat_map(|(mutations, _)| mutations.clone()).collect();
        let expected: Vec<_> = fragments(&all).into_iter().map(encoded).collect();
        let files = files.iter().zip(1..).map(|((mutations, block), number)| file(mutations, number, *block));
        prop_assert_eq!(merged_files(files.collect()), expected);
    }
}

/// What most compactions are: rows by turns, some of them in two files, over many blocks.
#[test]
fn interleaved_rows_come_in_order_and_the_later_version_wins() {
    let written = |file: i64| {
        let keys = (0..200).filter(|key| i64::from(*key) % 3 == file || key % 10 == 0);
        rows(1, keys.map(|key| (key, value(&format!("row {key} of file {file}"), 100 + file))))
    };
    let written: Vec<Mutation> = (0..3).map(written).collect();
    let expected: Vec<_> = fragments(&written).into_iter().map(encoded).collect();
    assert_eq!(expected.len(), 201);
    let files = written.iter().zip(1..).map(|(mutation, number)| file(std::slice::from_ref(mutation), number, 300));
    assert_eq!(merged_files(files.collect()), expected);
}

struct Stopped;

impl Pace for Stopped {
    fn spend(&self, _: u64) -> Proceed {
        Proceed::Stop
    }
}

#[test]
fn whoever_paces_it_can_stop_it() {
    let written = rows(1, (0..200).map(|key| (key, value("v", 1))));
    let file = file(&[written], 1, 4096);
    let outcome = merge(vec![file], &mut Steps::new(Arc::default(), &Stopped), &mut Kept::default());
    assert_eq!(outcome.unwrap_err().to_string(), Error::Stopped.to_string());
}

/// A table of thousands of files that lie side by side must not cost thousands of buffers.
#[test]
fn files_are_open_only_while_they_are_met() {
    let files: Vec<_> =
        (1..=20).map(|number| file(&[rows(number, [(1, value("v", 1))])], number.into(), 300)).collect();
    let mut merging = Merging { waiting: files.clone(), ..Merging::default() };
    merging.waiting.sort_by(|a, b| first_partition(b).cmp(&first_partition(a)));
    let (mut steps, mut kept) = (Steps::new(Arc::default(), &Unpaced), Kept::default());
    let mut met = 0;
    while let Some(key) = merging.next_partition(&steps).unwrap() {
        assert!(merging.sources.len() <= 2, "{}", merging.sources.len());
        met += 1;
        merging.partition(PartitionHeader { key, deletion: None, static_row: None }, &mut steps, &mut kept).unwrap();
    }
    assert_eq!((met, kept.fragments.len()), (20, 40));
}

//! Which flushes and merges get which compression.

use std::ops::Range;

use trefoil_model::{InertValue, TableOptions};

use crate::compaction::Unpaced;
use crate::naive::{rows, value};
use crate::store::tests::space::noise;
use crate::store::tests::{Node, scan};
use crate::store::{SpaceOptions, TableSpec};

/// Changes the options of the first table, until the next restart.
pub(super) fn set_space(node: &Node, space: SpaceOptions) {
    let mut tables: Vec<TableSpec> = node.tables.clone();
    tables[0].space = space;
    node.store.table_lifecycle().set_tables(&tables).unwrap();
}

pub(super) fn set_class(node: &Node, class: Option<&str>) {
    let mut options = TableOptions::default();
    if let Some(class) = class {
        let map = [("class".to_owned(), class.to_owned())].into();
        options.inert.insert("compression".to_owned(), InertValue::Map(map));
    }
    set_space(node, SpaceOptions::of(&options));
}

/// Rows of 2 KB, which lz4 halves, and zstd halves again.
fn flush_rows(node: &mut Node, numbers: Range<i32>) {
    for row in numbers {
        node.write(&rows(0, [(row, value(&noise(row, 1_000).repeat(2), 1))]));
    }
    node.flush();
}

/// The numbers of files without and with zstd.
fn counts(node: &Node) -> [usize; 2] {
    [false, true].map(|has_zstd| node.files().iter().filter(|file| file.sstable.may_have_zstd() == has_zstd).count())
}

#[test]
fn a_major_compaction_gives_a_lone_file_the_compression_of_its_table() {
    let mut node = Node::new();
    flush_rows(&mut node, 0..50);
    assert_eq!(counts(&node), [1, 0]);
    let expected = node.read(scan());

    for (class, kilobytes) in [(None, 24..36), (Some("none"), 99..110), (Some("lz4"), 45..60), (Some("zstd"), 24..36)] {
        set_class(&node, class);
        node.compact();

        let bytes = node.files()[0].meta.bytes;
        assert!(kilobytes.contains(&(bytes / 1_000)), "{class:?}: {bytes}");
        assert_eq!(node.read(scan()), expected);
        assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap());
    }
    assert_eq!(node.checked().read(scan()), expected);
}

#[test]
fn flushes_keep_lz4_and_so_do_small_merges_unless_the_table_asks_for_zstd() {
    for (class, merged) in [(None, [1, 1]), (Some("zstd"), [0, 2])] {
        let mut node = Node::new();
        set_class(&node, class);
        (0..8).for_each(|file| flush_rows(&mut node, 50 * file..50 * (file + 1)));
        assert_eq!(counts(&node), [8, 0]);
        assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
        assert_eq!(counts(&node), [0, 1]);

        (400..404).for_each(|row| flush_rows(&mut node, row..row + 1));
        assert!(node.store.compactor().compact_next(0, &Unpaced).unwrap());
        assert_eq!(counts(&node), merged);
        assert!(!node.store.compactor().compact_next(0, &Unpaced).unwrap());
    }
}

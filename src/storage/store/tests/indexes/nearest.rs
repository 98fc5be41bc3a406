//! Shortlists from codes equal those of a scan, and cost few rows.

use std::ops::Range;

use bytes::Bytes;
use trefoil_model::{IndexTarget, PageEnd, Slice, Target};

use super::{Indexed, VECTOR, index_with, partition, query, row_key};
use crate::index::{NominateCommand, Ranking, Shortlist, ShortlistBuilder, Similarity};
use crate::store::Access;

const KEYS: u32 = 5;

fn store(search: &str) -> Indexed {
    Indexed::new(vec![index_with(VECTOR, IndexTarget::Column, &[("search", search)])])
}

fn vector(number: i32) -> Bytes {
    [1.0_f32, 1.7, 2.9].into_iter().flat_map(|factor| (number as f32 * factor).sin().to_be_bytes()).collect()
}

/// Each vector occurs twice.
fn fill(indexed: &mut Indexed, numbers: Range<i32>) {
    numbers.for_each(|number| indexed.put(number % 20, number / 20, VECTOR, vector(number / 2)));
}

fn near(similarity: Similarity) -> NominateCommand {
    query(VECTOR, Ranking::<()>::new(VECTOR, similarity, vector(-1), 1).predicate().test)
}

/// The merged shortlists of all pages, and the rows that were read for them.
fn shortlist(indexed: &Indexed, mut command: NominateCommand) -> (Shortlist, u64) {
    let mut all = ShortlistBuilder::new(KEYS);
    let mut rows = 0;
    loop {
        let mut page = ShortlistBuilder::new(KEYS);
        let (answer, cost) =
            indexed.node.store.nominator().nominate_into(&command, Some(&mut page), Access::Disk).unwrap();
        all.merge(page.list);
        rows += cost.rows;

        let PageEnd::At(end) = answer.end else { return (all.list, rows) };
        assert_ne!(command.after.as_ref(), Some(&end), "a page does not advance");
        command.after = Some(end);
    }
}

#[test]
fn codes_agree_with_a_scan_in_every_scope_and_page_size() {
    let [exact, scan] = ["exact", "scan"].map(|search| {
        let mut indexed = store(search);
        for first in [0, 100] {
            fill(&mut indexed, first..first + 100);
            indexed.node.flush();
        }
        fill(&mut indexed, 180..260);
        indexed
    });
    assert!(!exact.files("idx").is_empty() && scan.files("idx").is_empty());

    for all in [Similarity::Cosine, Similarity::DotProduct, Similarity::Euclidean].map(near) {
        let slices = vec![Slice { start: row_key(10).before(), end: row_key(2).after() }];
        let commands = [
            NominateCommand { vnodes: all.vnodes.iter().step_by(2).collect(), ..all.clone() },
            NominateCommand { target: Target::Partition(partition(7)), slices: slices.clone(), ..all.clone() },
            NominateCommand { slices, ..all.clone() },
            all,
        ];
        for command in commands {
            let (expected, _) = shortlist(&scan, command.clone());
            assert_eq!(expected.best.len(), KEYS as usize);
            for limit_work in [1, 10, u32::MAX] {
                let (found, _) = shortlist(&exact, NominateCommand { limit_work, ..command.clone() });
                assert_eq!(found, expected, "{limit_work}: {command:?}");
            }
        }
    }
}

#[test]
fn a_damaged_file_of_codes_is_scanned_and_rebuilt() {
    let mut indexed = store("exact");
    fill(&mut indexed, 0..200);
    indexed.node.flush();
    let (expected, rows) = shortlist(&indexed, near(Similarity::Cosine));
    assert!(rows < 100, "{rows} rows were read");

    let mut indexed = indexed.restart();
    indexed.flip(&indexed.files("idx")[0], 60);
    assert_eq!(shortlist(&indexed, near(Similarity::Cosine)).0, expected);
    assert_eq!(indexed.node.store.damaged_index_files(), 1);

    indexed.run_job();
    assert_eq!(shortlist(&indexed, near(Similarity::Cosine)), (expected, rows));
}

//! Reverts of single columns.

use super::*;

/// The columns that the generated mutations of `archive` write.
fn written_columns(archive: &Archive) -> Vec<u32> {
    let is_written = |id: &u32| archive.log.iter().any(|record| has_column(record, |it| it.0 == *id).unwrap());
    (1..40).filter(is_written).collect()
}

/// The rows if the last command that selects a cell decides about it. Only whole reverts decide about the rest.
fn expected(archive: &Archive, done: &[Reversal]) -> Vec<KeyedRow> {
    let mut mutations = archive.base.clone();
    for record in archive.log.iter().filter(|record| record.reversal().is_none()) {
        let stays = |column: Option<ColumnId>| {
            let selects = |it: &&Reversal| {
                let whole = Reversal { columns: RevertedColumns::ALL, ..**it };
                selects(&whole, record).unwrap() && it.columns.covers(column)
            };
            done.iter().rfind(selects).is_none_or(|it| it.is_undo)
        };

        let mut mutation = mutation_of(record);
        let live: LiveColumns = (1..40).map(ColumnId).filter(|id| stays(Some(*id))).collect();
        for row in mutation.static_row.iter_mut().chain(mutation.rows.iter_mut().map(|(_, row)| row)) {
            row.retain_columns(&live);
            row.marker = row.marker.filter(|_| stays(None));
            row.deletion = row.deletion.filter(|_| stays(None));
        }
        mutation.deletion = mutation.deletion.filter(|_| stays(None));
        mutation.ranges.retain(|_| stays(None));
        mutation.static_row.take_if(|row| row.is_empty());
        mutation.rows.retain(|(_, row)| !row.is_empty());
        mutations.push(mutation);
    }
    Archive::of(&mutations, Vec::new()).rows(|_| true)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn the_last_command_that_selects_a_cell_decides(
        mut archive in any_history(),
        commands in prop::collection::vec(
            (4..20_i64, 1..16_i64, prop::bool::weighted(0.2), prop::bool::weighted(0.3), prop::option::of(any::<u8>())),
            1..6,
        ),
    ) {
        let written = written_columns(&archive);
        let mut done: Vec<Reversal> = Vec::new();
        for (since, length, only_deletions, is_undo, mask) in commands {
            let chosen = written.iter().enumerate().filter(|(at, _)| mask.unwrap_or(0) >> (at % 8) & 1 == 1);
            let columns = RevertedColumns::of(&Vec::from_iter(chosen.map(|(_, id)| *id))).unwrap();
            let reversal = Reversal { since: Stamp(since), until: Stamp(since + length), only_deletions, is_undo, columns };
            archive.revert(reversal);
            prop_assert!(archive.skipped.is_empty());
            prop_assert_eq!(archive.revert(reversal), 0);

            done.push(reversal);
            prop_assert_eq!(archive.rows(|_| true), expected(&archive, &done));
        }
    }
}

#[test]
fn a_hidden_cell_stays_reverted_and_the_other_columns_of_its_write_stay() {
    let both = |text: &str, timestamp: i64| {
        let mut row = value(text, timestamp);
        row.cells.push((ColumnId(9), row.cells[0].1.clone()));
        naive::rows(0, [(1, row)])
    };
    let texts = |archive: &Archive| -> Vec<Bytes> {
        archive.rows(|_| true)[0].1.cells.iter().map(|(_, cell)| cell.value_at(NOW_S).unwrap().clone()).collect()
    };

    let mut archive = Archive::of(&[both("old", 1)], vec![record(15, &both("new", 15)), record(30, &delete(30))]);
    let of_column = Reversal { columns: RevertedColumns::of(&[9]).unwrap(), ..WINDOW };
    assert_eq!(archive.revert(of_column), 1, "the mark");
    archive.revert(Reversal { since: Stamp(25), until: Stamp(35), ..WINDOW });
    assert_eq!(texts(&archive), ["new", "old"]);

    archive.revert(Reversal { is_undo: true, ..of_column });
    assert_eq!(texts(&archive), ["new", "new"]);
}

#[test]
fn columns_must_ascend_and_be_few() {
    let most = Vec::from_iter(1..=RevertedColumns::MAX as u32);
    assert_eq!(RevertedColumns::of(&most).unwrap().named().count(), most.len());
    for ids in [&[0][..], &[2, 1], &[3, 3], &[&most[..], &[99]].concat()] {
        assert_eq!(RevertedColumns::of(ids), None, "{ids:?}");
    }
}

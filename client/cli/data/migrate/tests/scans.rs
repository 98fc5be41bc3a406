//! Scans of a cluster that cannot read some partitions.

use std::cell::Cell;

use futures_util::FutureExt;
use proptest::prelude::{prop_assert, prop_assert_eq, proptest};
use proptest::{collection, option};

use super::record_at;
use crate::data::migrate::record::Record;
use crate::data::migrate::scan::{Cursor, Page};
use crate::data::migrate::span::{Span, Spans};
use crate::terminal::error::{Error, Result};

/// All pages of a range.
fn scan(span: Span, read: impl Fn(Span, usize) -> Result<(Option<usize>, Page)>) -> Result<Vec<Page>> {
    let (mut next, mut pages) = (Some(Cursor::start(span)), Vec::new());
    while let Some(cursor) = next {
        let reading = cursor.next_page(async |span, state: Option<usize>| read(span, state.unwrap_or(0)));
        let (following, page) = reading.now_or_never().unwrap()?;
        assert_eq!(page.is_last, following.is_none());
        next = following;
        pages.push(page);
    }
    Ok(pages)
}

proptest! {
    /// Each partition has some rows, and perhaps one among them at which reads fail.
    #[test]
    fn only_unreadable_partitions_are_skipped_and_no_row_comes_twice(
        partitions in collection::vec((1..5_i32, option::weighted(0.3, 0..4_i32)), 0..8),
        page_rows in 1..4_usize,
    ) {
        let mut rows: Vec<(Record, bool)> = Vec::new();
        for (p, (count, fails_at)) in (0..).zip(&partitions) {
            rows.extend((0..*count).map(|c| (record_at(p, Some(c), Vec::new()), *fails_at == Some(c))));
        }
        rows.sort_by(|one, other| one.0.key.position.cmp(&other.0.key.position));
        let bad: Vec<i64> = rows.iter().filter(|row| row.1).map(|row| row.0.token).collect();

        let failures = Cell::new(0);
        let read_page = |span: Span, start: usize| {
            let in_span = rows.iter().filter(|row| span.contains(row.0.token));
            let page: Vec<_> = in_span.skip(start).take(page_rows).collect();
            if page.iter().any(|row| row.1) {
                failures.set(failures.get() + 1);
                return Err(Error::Unreadable("too many tombstones".to_owned()));
            }
            let records: Vec<Record> = page.iter().map(|row| row.0.clone()).collect();
            let next = (page.len() == page_rows).then_some(start + page_rows);
            let last_token = records.last().map(|it| it.token);
            Ok((next, Page { records, last_token, ..Page::default() }))
        };
        let pages = scan(Span::RING, read_page).unwrap();

        let skipped: Vec<Span> = pages.iter().filter_map(|page| Some(page.unreadable.as_ref()?.span)).collect();
        prop_assert_eq!(&skipped, &bad.iter().map(|&up_to| Span { after: up_to - 1, up_to }).collect::<Vec<_>>());
        prop_assert!(failures.get() <= 65 * bad.len() + partitions.len());

        let read: Vec<&Record> = pages.iter().flat_map(|page| &page.records).collect();
        prop_assert!(read.is_sorted_by(|one, other| one.key.position < other.key.position));
        prop_assert!(rows.iter().all(|(record, _)| bad.contains(&record.token) || read.contains(&record)));

        let (mut rest, mut copied) = (Span::RING, Spans::default());
        for page in &pages {
            rest.pass(page.last_token, page.is_last, page.unreadable.is_some()).inspect(|span| copied.add(*span));
        }
        let missing = copied.missing(Span::RING);
        let resumed = missing.iter().flat_map(|span| scan(*span, read_page).unwrap());
        prop_assert_eq!(Vec::from_iter(resumed.filter_map(|page| Some(page.unreadable?.span))), skipped);
        prop_assert_eq!(missing.is_empty(), bad.is_empty());
    }
}

#[test]
fn a_scan_ends_soon_if_nothing_can_be_read() {
    let narrow = Span { after: 1_000, up_to: 1_000_000 };
    for (damaged, ranges_max) in [(Span::RING, 1), (narrow, 200)] {
        let pages = scan(Span::RING, |span, _| match span.after < damaged.up_to && damaged.after < span.up_to {
            true => Err(Error::Unreadable("a damaged file".to_owned())),
            false => Ok((None, Page::default())),
        });
        let skipped: Vec<Span> = pages.unwrap().into_iter().filter_map(|page| Some(page.unreadable?.span)).collect();
        assert!(skipped.len() <= ranges_max, "{} ranges", skipped.len());

        let mut all = Spans::default();
        skipped.into_iter().for_each(|span| all.add(span));
        assert_eq!(all.missing(damaged), []);
    }

    assert!(scan(Span::RING, |_, _| Err(Error::Migration("unavailable".to_owned()))).is_err());
}

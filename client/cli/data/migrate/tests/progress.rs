//! Token ranges, the progress file, and the pace of reads.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use proptest::collection;
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use tokio::time::Instant;

use crate::args::part::PartOf;
use crate::data::import::load::RETRY_TIME_MAX;
use crate::data::migrate::copy::relay;
use crate::data::migrate::options::ScanOptions;
use crate::data::migrate::pace::{Backoff, PAGE_BYTES, Pace, is_stale};
use crate::data::migrate::progress_file::{Copied, ProgressFile, parse, print, sealed};
use crate::data::migrate::span::{Span, Spans};
use crate::terminal::error::Result;

const GOLDEN: &str = "trefoil migrate progress 1\napp.t/1/2 -9223372036854775808..-5 7..90\n2232d282d267b4ad\n";

fn tokens(spans: &[Span]) -> BTreeSet<i64> {
    spans.iter().flat_map(|span| span.after + 1..=span.up_to).collect()
}

proptest! {
    #[test]
    fn the_ranges_of_all_parts_are_the_ring_once(of in 1..20_u32, parallel in 1..20_u32) {
        let mut all: Vec<Span> =
            (1..=of).flat_map(|number| Span::of_part(Some(PartOf { number, of })).divide(parallel)).collect();
        all.sort_by_key(|span| span.after);
        prop_assert_eq!((all[0].after, all[all.len() - 1].up_to), (i64::MIN, i64::MAX));
        prop_assert!(all.windows(2).all(|pair| pair[0].up_to == pair[1].after));
    }

    #[test]
    fn what_is_missing_is_what_was_never_added(bounds in collection::vec((0..40_i64, 0..40_i64), 1..12)) {
        let all: Vec<Span> = bounds.into_iter().map(|(after, up_to)| Span { after, up_to }).collect();
        let mut spans = Spans::default();
        all[1..].iter().for_each(|span| spans.add(*span));
        prop_assert_eq!(tokens(&spans.missing(all[0])), &tokens(&all[..1]) - &tokens(&all[1..]));
        prop_assert!(spans.ranges().windows(2).all(|pair| pair[0].up_to < pair[1].after));
    }

    /// Partitions span pages, and the copy may be killed after any of them.
    #[test]
    fn a_token_is_recorded_only_when_all_its_rows_are_written(
        mut rows in collection::vec((1..12_i64, 0..8_u8), 0..30),
        page_rows in 1..6_usize,
    ) {
        rows.sort_by_key(|row| row.0);
        let (whole, mut spans) = (Span { after: 0, up_to: 12 }, Spans::default());
        let (mut rest, mut read) = (whole, 0);
        let has_failed = |row: &(i64, u8)| row.1 == 0;
        for page in rows.chunks(page_rows).chain([&rows[..0]]) {
            read += page.len();
            if let Some(span) = rest.pass(page.last().map(|row| row.0), page.is_empty(), page.iter().any(has_failed)) {
                spans.add(span);
            }
            let recorded = tokens(spans.ranges());
            let mut unwritten = rows[read..].iter().chain(rows.iter().filter(|row| has_failed(row)));
            prop_assert!(unwritten.all(|row| !recorded.contains(&row.0)));
        }
        prop_assert_eq!(spans.missing(whole).is_empty(), !rows.iter().any(has_failed));
    }

    #[test]
    fn no_file_with_a_valid_checksum_causes_a_panic(picks in collection::vec(any::<u8>(), 0..40)) {
        let pieces = [" ", "..", "\n", "-", "9", "9223372036854775807", "é", "t"];
        let body: String = picks.iter().map(|pick| pieces[usize::from(*pick) % pieces.len()]).collect();
        if let Some(copied) = parse(sealed(&format!("trefoil migrate progress 1\n{body}\n")).as_bytes()) {
            prop_assert_eq!(parse(print(&copied).as_bytes()), Some(copied));
        }
    }
}

#[test]
fn the_file_keeps_its_format_and_any_damage_is_detected() {
    let mut spans = Spans::default();
    spans.add(Span { after: 7, up_to: 90 });
    spans.add(Span { after: i64::MIN, up_to: -5 });
    let copied = Copied::from([("app.t/1/2".to_owned(), spans)]);
    assert_eq!(print(&copied), GOLDEN);
    assert_eq!(parse(GOLDEN.as_bytes()), Some(copied));
    for at in 0..GOLDEN.len() {
        assert_eq!(parse(&GOLDEN.as_bytes()[..at]), None, "cut at {at}");
        for bit in 0..8 {
            let mut damaged = GOLDEN.as_bytes().to_vec();
            damaged[at] ^= 1 << bit;
            assert_eq!(parse(&damaged), None, "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn a_file_resumes_its_own_tables_and_another_file_is_not_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("progress");
    let file = ProgressFile::open(&path).unwrap();
    file.add("a", Span { after: i64::MIN, up_to: 5 }).unwrap();
    file.save().unwrap();
    let file = ProgressFile::open(&path).unwrap();
    assert_eq!(file.missing("a", Span::RING), [Span { after: 5, up_to: i64::MAX }]);
    assert_eq!(file.missing("b", Span::RING), [Span::RING]);
    std::fs::write(&path, "notes\n").unwrap();
    assert!(ProgressFile::open(&path).is_err());
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "notes\n");
}

#[test]
fn pages_have_the_same_bytes_whatever_the_size_of_rows() {
    for row_bytes in [10, 10_000, 100_000, 8 << 20] {
        let pace = Pace::new(&ScanOptions { part: None, parallel: 16, rate: None, page_rows: 1_000 });
        for _ in 0..10 {
            let rows = pace.page_rows() as usize;
            assert!(rows <= 4 || rows * row_bytes <= PAGE_BYTES);
            pace.adapt(rows, rows * row_bytes);
        }
        assert_eq!(pace.page_rows() as usize, (PAGE_BYTES / row_bytes).clamp(1, 1_000));
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_spaces_pages() {
    let pace = Pace::new(&ScanOptions { part: None, parallel: 2, rate: Some(100), page_rows: 1_000 });
    let started = Instant::now();
    for _ in 0..10 {
        pace.charge(50);
        pace.adapt(50, 50);
        pace.wait().await;
    }
    assert!(started.elapsed() >= Duration::from_secs(5));
    assert_eq!(pace.page_rows(), 50);
}

#[test]
fn a_page_is_stale_well_before_a_tombstone_can_be_purged() {
    assert!(!is_stale(1_000, 1_060) && is_stale(1_000, 1_500));
}

/// Pages shrink after a stale one, so the page that was read ahead no longer follows it.
#[tokio::test]
async fn a_stale_page_is_read_again_and_no_row_is_skipped() {
    for stale_attempt in 1..=4 {
        let (page_rows, mut attempts, mut written) = (Cell::new(3_u32), 0, Vec::<u32>::new());
        let read = async |start: u32| -> Result<(Option<u32>, Vec<u32>)> {
            let end = (start + page_rows.get()).min(10);
            Ok(((end < 10).then_some(end), (start..end).collect()))
        };
        let write = async |page: &Vec<u32>| -> Result<bool> {
            // The next page is read meanwhile.
            tokio::task::yield_now().await;
            attempts += 1;
            if attempts == stale_attempt {
                page_rows.set(2);
                return Ok(false);
            }
            written.extend(page);
            Ok(true)
        };
        relay(0, read, write).await.unwrap();
        assert_eq!(written, Vec::from_iter(0..10), "attempt {stale_attempt}");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_end_only_after_the_whole_time_without_progress() {
    let mut backoff = Backoff::start();
    for _ in 0..2 {
        let (started, mut retries) = (Instant::now(), 0);
        while backoff.pause().await {
            retries += 1;
        }
        assert!(started.elapsed() >= RETRY_TIME_MAX && retries < 100, "{retries} retries");
        backoff.extend();
    }
}

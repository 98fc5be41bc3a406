//! Pages through a token range of either cluster, and steps over the partitions that cannot be read.
//!
//! An error does not say which partition is at fault. So the rest of the range is halved until one token remains, which
//! takes at most 64 failed reads. That also gets past tombstones that exceed a limit only together.

use super::record::{Key, Record, Rejected};
use super::span::Span;
use crate::terminal::error::{Error, Result};

/// The maximum number of unreadable tokens that one scan isolates. After that it skips whole ranges.
const TOKENS_SKIPPED_MAX: u32 = 100;
/// In a range of at least this many tokens, the middle token almost certainly has no partition, so it can serve as a
/// probe.
const PROBED_TOKENS_MIN: u64 = 1 << 32;

/// A page of rows.
#[derive(Debug, Default)]
pub struct Page {
    /// The decoded rows.
    pub records: Vec<Record>,
    /// The rows that the target cannot hold.
    pub rejected: Vec<Rejected>,
    /// The tokens that were skipped. Such a page has no rows.
    pub unreadable: Option<Unreadable>,
    /// The number of rows that the source has returned.
    pub rows: usize,
    /// The bytes of their values.
    pub bytes: usize,
    /// The token of the last row, or the last one skipped.
    pub last_token: Option<i64>,
    /// When it was requested from the source, in seconds since 1970.
    pub read_s: i64,
    /// Whether this is the last page of the scan.
    pub is_last: bool,
}

/// Tokens that a cluster cannot read to their end.
#[derive(Debug, Clone)]
pub struct Unreadable {
    /// The tokens.
    pub span: Span,
    /// The cluster's error.
    pub reason: String,
}

/// Where a scan continues. `P` is the cluster's paging state.
#[derive(Debug, Clone)]
pub struct Cursor<P> {
    span: Span,
    /// `None` at the start of `span`.
    state: Option<P>,
    /// The ranges after `span`, descending.
    later: Vec<Span>,
    /// The token and key of the last record that was returned.
    last: Option<(i64, Key)>,
    /// Whether `span` is that record's token, which is being read a second time.
    is_repeating: bool,
    skipped: u32,
}

impl<P: Clone> Cursor<P> {
    /// The start of a range.
    pub fn start(span: Span) -> Cursor<P> {
        Cursor { span, state: None, later: Vec::new(), last: None, is_repeating: false, skipped: 0 }
    }

    /// Reads the next page with `read`. Both `read` and this function also return where the following page begins.
    pub async fn next_page(
        mut self,
        read: impl AsyncFn(Span, Option<P>) -> Result<(Option<P>, Page)>,
    ) -> Result<(Option<Cursor<P>>, Page)> {
        let mut page = loop {
            match read(self.span, self.state.take()).await {
                Ok((state, page)) => {
                    self.state = state;
                    break self.without_repeats(page);
                }
                Err(Error::Unreadable(reason)) => {
                    // If even an empty range fails, the cluster is at fault, and halving would only add to its load.
                    let middle = self.span.after.midpoint(self.span.up_to - 1);
                    let empty = Span { after: middle, up_to: middle + 1 };
                    let fails_anyway = self.span.width() >= PROBED_TOKENS_MIN && read(empty, None).await.is_err();
                    if !fails_anyway && self.narrow() {
                        continue;
                    }

                    self.skipped += 1;
                    let unreadable = Some(Unreadable { span: self.span, reason });
                    break Page { unreadable, last_token: Some(self.span.up_to), ..Page::default() };
                }
                Err(error) => return Err(error),
            }
        };

        let next = match self.state {
            Some(_) => Some(self),
            None => self.later.pop().map(|span| Cursor { span, is_repeating: false, ..self }),
        };
        page.is_last = next.is_none();
        Ok((next, page))
    }

    fn without_repeats(&mut self, mut page: Page) -> Page {
        if let Some((_, last)) = self.last.as_ref().filter(|_| self.is_repeating) {
            page.records.retain(|record| record.key.position > last.position);
            page.rows = page.rows.min(page.records.len());
        }
        if let Some(record) = page.records.last() {
            self.last = Some((record.token, record.key.clone()));
        }
        page
    }

    /// Splits the unread part of the range after a failure. Returns false if that part must be skipped instead.
    fn narrow(&mut self) -> bool {
        let begun = self.last.as_ref().map(|(token, _)| *token).filter(|token| self.span.contains(*token));
        if let Some(token) = begun {
            self.span.after = token - 1;
        }
        if self.span.width() <= 1 || self.skipped >= TOKENS_SKIPPED_MAX {
            return false;
        }

        // A partly read partition gets a range of its own, so that it is read again only once.
        let middle = begun.unwrap_or(self.span.after.midpoint(self.span.up_to));
        self.later.push(Span { after: middle, ..self.span });
        self.span.up_to = middle;
        self.is_repeating = begun.is_some();
        true
    }
}

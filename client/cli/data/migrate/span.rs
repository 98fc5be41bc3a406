//! Token ranges: how a scan is divided, and which parts of it are done.

use crate::args::part::PartOf;

/// The number of ranges per concurrent reader. Several small ranges let the readers finish at about the same time.
const RANGES_PER_READER: u32 = 4;
/// The maximum number of separate ranges that a [`Spans`] remembers.
const SPANS_MAX: usize = 10_000;

/// The tokens above `after`, up to and including `up_to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The lower bound, exclusive.
    pub after: i64,
    /// The upper bound, inclusive.
    pub up_to: i64,
}

impl Span {
    /// All tokens. No key has the token `i64::MIN`.
    pub const RING: Span = Span { after: i64::MIN, up_to: i64::MAX };

    /// The tokens of `--part`.
    pub fn of_part(part: Option<PartOf>) -> Span {
        part.map_or(Span::RING, |part| Span::RING.piece(part.number - 1, part.of))
    }

    /// The number of tokens in the range.
    pub fn width(self) -> u64 {
        self.up_to.max(self.after).abs_diff(self.after)
    }

    /// Whether the range contains this token.
    pub fn contains(self, token: i64) -> bool {
        self.after < token && token <= self.up_to
    }

    /// Divides the range for `parallel` readers. Ranges that are read together lie far apart, on different nodes.
    pub fn divide(self, parallel: u32) -> Vec<Span> {
        let rounds = 0..RANGES_PER_READER;
        let indexes = rounds.flat_map(|round| (0..parallel).map(move |reader| reader * RANGES_PER_READER + round));
        indexes.map(|index| self.piece(index, parallel * RANGES_PER_READER)).filter(|span| span.width() > 0).collect()
    }

    fn piece(self, index: u32, of: u32) -> Span {
        let offset = |index: u32| (u128::from(self.width()) * u128::from(index) / u128::from(of)) as u64;
        let bound = |index: u32| self.after.wrapping_add_unsigned(offset(index));
        Span { after: bound(index), up_to: bound(index + 1) }
    }

    /// Removes from the start of this range the tokens that a page has finished, and returns them unless the page
    /// `has_failures`. `last_token` is that of the page's last row, whose partition may continue on the next page.
    pub fn pass(&mut self, last_token: Option<i64>, is_last_page: bool, has_failures: bool) -> Option<Span> {
        let end = match (is_last_page, has_failures) {
            (true, _) => self.up_to,
            (false, true) => last_token?,
            (false, false) => last_token?.saturating_sub(1),
        };

        let passed = Span { after: self.after, up_to: end.clamp(self.after, self.up_to) };
        self.after = passed.up_to;
        (!has_failures && passed.width() > 0).then_some(passed)
    }
}

/// A set of tokens, as ascending ranges that do not touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spans(Vec<Span>);

impl Spans {
    /// The ranges.
    pub fn ranges(&self) -> &[Span] {
        &self.0
    }

    /// Adds tokens. A full set ignores a range that touches no other; the only consequence is that the range is copied
    /// again.
    pub fn add(&mut self, span: Span) {
        let first = self.0.partition_point(|other| other.up_to < span.after);
        let end = self.0.partition_point(|other| other.after <= span.up_to);
        if span.width() == 0 || (first == end && self.0.len() >= SPANS_MAX) {
            return;
        }

        let joined = self.0.drain(first..end).fold(span, |joined, other| Span {
            after: joined.after.min(other.after),
            up_to: joined.up_to.max(other.up_to),
        });
        self.0.insert(first, joined);
    }

    /// The tokens of `span` that are not in the set.
    pub fn missing(&self, span: Span) -> Vec<Span> {
        let mut gaps = Vec::new();
        let mut after = span.after;
        for known in &self.0 {
            gaps.push(Span { after, up_to: known.after.min(span.up_to) });
            after = after.max(known.up_to);
        }

        gaps.push(Span { after, up_to: span.up_to });
        gaps.retain(|gap| gap.width() > 0);
        gaps
    }
}

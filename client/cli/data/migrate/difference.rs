//! Compares the records of both clusters: pairs them in the order of their keys, and finds the elements that differ.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::slice;

use bytes::Bytes;
use trefoil_model::{PartitionKey, Type};

use super::assumptions::is_clock_time;
use super::record::{Element, Layout, Record, Validity, newest_us};

/// How two rows differ, the most serious kind first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Only the source has the row.
    Missing,
    /// Only the target has the row.
    Surplus,
    /// A value differs, or only one cluster has it.
    Value,
    /// Equal values expire at different times.
    Expiry,
    /// Equal values have different timestamps.
    WriteTime,
}

impl Kind {
    /// The name of the kind in the output.
    pub fn word(self) -> &'static str {
        match self {
            Kind::Missing => "missing",
            Kind::Surplus => "surplus",
            Kind::Value => "value",
            Kind::Expiry => "expiry",
            Kind::WriteTime => "write_time",
        }
    }
}

/// The rules that decide whether two records count as equal.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// The current time, in seconds since 1970.
    pub now_s: i64,
    /// How far apart two expiries may be, in seconds. Data that expires within this time may be gone from one cluster.
    pub tolerance_s: u32,
    /// Whether equal values may have different timestamps.
    pub ignores_write_times: bool,
    /// Whether a row of the source may outlast its cells, so that the target needs it however soon those expire.
    pub keeps_rows: bool,
}

/// One element that differs, or a whole list.
#[derive(Debug, Clone, Copy)]
pub struct Mismatch<'a> {
    /// An index into [`Layout::cells`].
    pub column: usize,
    /// The kind of difference.
    pub kind: Kind,
    /// The elements in the source.
    pub source: &'a [Element],
    /// The elements in the target.
    pub target: &'a [Element],
}

/// How the two records of one key differ.
#[derive(Debug, Clone)]
pub struct Difference<'a> {
    /// The most serious kind of difference.
    pub kind: Kind,
    /// The source's record.
    pub source: Option<&'a Record>,
    /// The target's record.
    pub target: Option<&'a Record>,
    /// The differing elements, in ascending order of columns.
    pub mismatches: Vec<Mismatch<'a>>,
}

impl Difference<'_> {
    /// A hash of the difference, which stays the same until one of the differing elements is written.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.kind.hash(&mut hasher);
        // A surplus row is deleted as a whole, with its marker.
        self.target.filter(|_| self.source.is_none()).and_then(Record::newest_us).hash(&mut hasher);

        for side in self.mismatches.iter().flat_map(|mismatch| [mismatch.source, mismatch.target]) {
            side.len().hash(&mut hasher);
            for Element { column, path, value, validity } in side {
                (column, path, value, validity.map(|validity| validity.written_us)).hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}

impl Rules {
    /// How two records of one key differ, if they do.
    pub fn compare<'a>(
        self,
        layout: &Layout,
        source: Option<&'a Record>,
        target: Option<&'a Record>,
    ) -> Option<Difference<'a>> {
        let mut mismatches: Vec<Mismatch<'a>> = Vec::new();
        for (column, definition) in layout.cells.iter().enumerate() {
            let [source, target] =
                [source, target].map(|side| side.map(|side| side.column(column)).unwrap_or_default());
            let whole = |kind| Mismatch { column, kind, source, target };
            match &definition.ty {
                Type::Counter => mismatches.extend(of_counter(source, target).map(whole)),
                Type::List { frozen: false, .. } => mismatches.extend(self.of_list(source, target).map(whole)),
                _ if paths(source).eq(paths(target)) && self.in_order(source, target).is_none() => {}
                _ => mismatches.extend(self.by_path(column, source, target)),
            }
        }

        let gravest = mismatches.iter().map(|mismatch| mismatch.kind).min();
        let kind = match (source, target) {
            (Some(row), None) if gravest.is_some() || row.cells.is_empty() => Kind::Missing,
            (Some(row), None) if self.keeps_rows && row.key.clustering.is_some() => Kind::Missing,
            (None, Some(row)) if gravest.is_some() || (row.marker.is_some() && !self.is_expiring(row.marker)) => {
                Kind::Surplus
            }
            _ => gravest?,
        };
        Some(Difference { kind, source, target, mismatches })
    }

    /// Compares two lists. A copied list with clock times is one microsecond newer than its original, so such write
    /// times are not compared.
    fn of_list(self, source: &[Element], target: &[Element]) -> Option<Kind> {
        let has_clock_times = [source, target].into_iter().all(|list| newest_us(list).is_some_and(is_clock_time));
        let rules = Rules { ignores_write_times: self.ignores_write_times || has_clock_times, ..self };
        rules.in_order(source, target)?;

        let lasting = |list: &[Element]| -> Vec<Element> {
            list.iter().filter(|element| !self.is_expiring(element.validity)).cloned().collect()
        };
        rules.in_order(&lasting(source), &lasting(target))
    }

    fn in_order(self, source: &[Element], target: &[Element]) -> Option<Kind> {
        if source.len() != target.len() {
            return Some(Kind::Value);
        }
        source.iter().zip(target).filter_map(|(source, target)| self.of_element(source, target)).min()
    }

    fn by_path<'a>(self, column: usize, source: &'a [Element], target: &'a [Element]) -> Vec<Mismatch<'a>> {
        let mut pairs: BTreeMap<&Bytes, [&'a [Element]; 2]> = BTreeMap::new();
        for (side, elements) in [source, target].into_iter().enumerate() {
            for element in elements {
                pairs.entry(&element.path).or_default()[side] = slice::from_ref(element);
            }
        }

        let mismatch = |[source, target]: [&'a [Element]; 2]| {
            let kind = match (source, target) {
                ([only], []) | ([], [only]) if self.is_expiring(only.validity) => return None,
                _ => self.in_order(source, target)?,
            };
            Some(Mismatch { column, kind, source, target })
        };
        pairs.into_values().filter_map(mismatch).collect()
    }

    fn of_element(self, source: &Element, target: &Element) -> Option<Kind> {
        if source.value != target.value {
            return Some(Kind::Value);
        }

        let (source, target) = source.validity.zip(target.validity)?;
        let expire_together = match (source.expiry_s, target.expiry_s) {
            (Some(source), Some(target)) => source.abs_diff(target) <= u64::from(self.tolerance_s),
            (source, target) => source == target,
        };
        if !expire_together {
            return Some(Kind::Expiry);
        }

        (source.written_us != target.written_us && !self.ignores_write_times).then_some(Kind::WriteTime)
    }

    fn is_expiring(self, validity: Option<Validity>) -> bool {
        let expiry_s = validity.and_then(|validity| validity.expiry_s);
        expiry_s.is_some_and(|expiry_s| expiry_s <= self.now_s + i64::from(self.tolerance_s))
    }
}

fn paths(elements: &[Element]) -> impl Iterator<Item = &Bytes> {
    elements.iter().map(|element| &element.path)
}

/// Compares two counters. A copy only increments, so zero in the target stands for a counter that the source lacks.
fn of_counter(source: &[Element], target: &[Element]) -> Option<Kind> {
    let is_equal = match (source.first(), target.first()) {
        (Some(source), target) => target.is_some_and(|target| target.value == source.value),
        (None, target) => target.is_none_or(|target| target.value.iter().all(|byte| *byte == 0)),
    };
    (!is_equal).then_some(Kind::Value)
}

/// The records that a scan of one cluster has read and not yet paired. `P` is its paging state.
pub struct Side<P> {
    records: VecDeque<Record>,
    /// The position of the next page; `None` after the last page.
    next: Option<P>,
    /// The partition key of the last record read.
    partition: Option<PartitionKey>,
}

impl<P> Side<P> {
    /// A scan before its first page.
    pub fn new(start: P) -> Side<P> {
        Side { records: VecDeque::new(), next: Some(start), partition: None }
    }

    /// The position of the next page, if pairing is waiting for this side.
    pub fn wanted(&self) -> Option<&P> {
        self.next.as_ref().filter(|_| self.records.is_empty())
    }

    /// Whether all of its records have been paired.
    pub fn is_done(&self) -> bool {
        self.records.is_empty() && self.next.is_none()
    }

    /// Adds a page, without the static columns that it repeats from the previous one.
    pub fn add(&mut self, records: Vec<Record>, next: Option<P>) {
        let is_repeated = records.first().is_some_and(|first| {
            first.key.clustering.is_none() && self.partition.as_ref() == Some(&first.key.position.0)
        });

        if let Some(last) = records.last() {
            self.partition = Some(last.key.position.0.clone());
        }
        self.records.extend(records.into_iter().skip(usize::from(is_repeated)));
        self.next = next;
    }

    /// Takes the records with the lowest key from this side and the other. Returns `None` if one side must first read
    /// another page.
    pub fn pair<Q>(&mut self, other: &mut Side<Q>) -> Option<(Option<Record>, Option<Record>)> {
        let order = match (self.records.front(), other.records.front()) {
            (Some(own), Some(other)) => own.key.position.cmp(&other.key.position),
            (Some(_), None) if other.is_done() => Ordering::Less,
            (None, Some(_)) if self.is_done() => Ordering::Greater,
            _ => return None,
        };

        let own = if order.is_le() { self.records.pop_front() } else { None };
        Some((own, if order.is_ge() { other.records.pop_front() } else { None }))
    }
}

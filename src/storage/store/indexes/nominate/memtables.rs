//! Offers a memtable's entries to the collector: those that its terms list, or all.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Bound, Direction, Error, Fragment, PartitionKey, Result, ScanRange, Slice, Stream, Token, TokenRange,
};

use super::collector::{Collector, Step, row_of};
use super::{CACHED_TERMS_MAX, MATCHES_MAX, Plan, TERM_KEYS_MAX, codes};
use crate::index::{HEADER, Key, KeyRef, Lookup, WHOLE};
use crate::memtable::{Memtable, TermSet};
use crate::sstable::{Access, FragmentStream};

pub(super) fn search(memtable: &Arc<Memtable>, plan: Option<&Plan<'_>>, collector: &mut Collector<'_>) -> Result<()> {
    if let Some(Plan { definition, scorer: Some(scorer), .. }) = plan {
        return match memtable.terms(definition) {
            Some(terms) => codes::search_memtable(memtable, &terms.codes, scorer, collector),
            None => scan(memtable, collector),
        };
    }

    if let Some(plan) = plan
        && let Some(terms) = memtable.terms(plan.definition)
        && let Some(keys) = list(terms, &plan.lookup, collector)?
    {
        for key in &keys {
            let row = row_at(memtable, key.view())?;
            if collector.visit(key.view(), row.as_ref().map(|row| &row.bytes()[..]))? == Step::Stop {
                break;
            }
        }
        return Ok(());
    }

    scan(memtable, collector)
}

/// The wanted keys of the lookup's terms, ascending; `None` if too many match.
fn list(terms: &TermSet, lookup: &Lookup, collector: &mut Collector<'_>) -> Result<Option<Vec<Key>>> {
    let from = collector.after.clone().unwrap_or_else(|| KeyRef::before(collector.tokens.0).to_key());
    let visited_max = if collector.access == Access::CachedOnly { CACHED_TERMS_MAX } else { usize::MAX };
    let mut keys = Vec::<Key>::new();
    let mut visited = 0_usize;
    let mut matched = 0_usize;

    for span in &lookup.spans {
        let before = keys.len();
        terms.walk(span, &from, |term, key| {
            visited += 1;
            if lookup.passes(term) {
                matched += 1;
                let refusal = collector.refuse(key.view());
                keys.extend(refusal.is_none().then(|| key.clone()));
                // The keys of one term ascend.
                if span.is_single() && (refusal == Some(Step::Stop) || keys.len() - before == TERM_KEYS_MAX) {
                    if refusal.is_none() {
                        collector.end_at(key.clone());
                    }
                    return false;
                }
            }
            matched <= MATCHES_MAX && visited <= visited_max
        });

        if visited > visited_max {
            return Err(Error::NotCached);
        }
        if matched > MATCHES_MAX {
            return Ok(None);
        }
    }

    keys.sort_unstable();
    keys.dedup();
    Ok(Some(keys))
}

/// The row or static row that the memtable currently holds at a listed key.
pub(super) fn row_at(memtable: &Arc<Memtable>, key: KeyRef<'_>) -> Result<Option<EncodedRow>> {
    let slice = row_of(key)?.map(|row| Slice::one(&row));
    let mut found = None;
    if let Some(mut stream) = memtable.partition(&key.partition_key(), slice.as_slice(), Direction::Forward)? {
        while let Some(fragment) = stream.next()? {
            match fragment {
                Fragment::Partition(header) => found = header.static_row.filter(|_| slice.is_none()),
                Fragment::Row(_, row) => found = Some(row),
                Fragment::Change(..) => {}
            }
        }
    }
    Ok(found)
}

fn scan(memtable: &Arc<Memtable>, collector: &mut Collector<'_>) -> Result<()> {
    // Without slices, a stream has only headers.
    let slices: &[Slice] = if collector.column.is_per_partition() { &[] } else { collector.slices };
    let after = collector.after.clone();
    let after = after.as_ref().map(Key::view);

    if let Some(after) = after.filter(|after| after.row != WHOLE) {
        let start =
            if after.row == HEADER { Bound::bottom() } else { Bound::from_bytes(Bytes::copy_from_slice(after.row))? };
        let clip = |slice: &Slice| Slice { start: slice.start.clone().max(start.clone()), end: slice.end.clone() };
        let rest: Vec<Slice> = slices.iter().map(clip).filter(|slice| !slice.is_empty()).collect();
        if let Some(stream) = memtable.partition(&after.partition_key(), &rest, Direction::Forward)?
            && drain(stream, collector)? == Step::Stop
        {
            return Ok(());
        }
    }

    if collector.last.is_some() {
        return Ok(());
    }

    let mut step = Step::Seek(collector.tokens.0);
    while let Step::Seek(first) = step {
        let tokens = TokenRange { after: first.0.checked_sub(1).map(Token), up_to: Some(collector.tokens.1) };
        let after = after.map(|after| (after.token, Bytes::copy_from_slice(after.partition)));
        step = drain(memtable.scan(ScanRange { after, tokens }, slices, Direction::Forward), collector)?;
    }
    Ok(())
}

/// Offers a stream's entries to the collector. Returns the step that stopped it, or [`Step::Next`] if the stream ended.
fn drain(mut stream: FragmentStream, collector: &mut Collector<'_>) -> Result<Step> {
    let mut partition: Option<PartitionKey> = None;
    while let Some(fragment) = stream.next()? {
        let (place, row) = match &fragment {
            Fragment::Partition(header) => {
                partition = Some(header.key.clone());
                (HEADER, header.static_row.as_ref())
            }
            Fragment::Row(key, row) => (&key.bytes()[..], Some(row)),
            Fragment::Change(bound, _) => (&bound.bytes()[..], None),
        };

        let Some(partition) = &partition else { continue };
        let step = collector.visit(KeyRef::new(partition, place), row.map(|row| &row.bytes()[..]))?;
        if step != Step::Next {
            return Ok(step);
        }
    }
    Ok(Step::Next)
}

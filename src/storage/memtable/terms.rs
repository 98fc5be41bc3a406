//! A memtable's part of its table's indexes: for each, an ordered set of terms and primary keys.
//!
//! The indexes are fixed at the memtable's first write. Nothing is ever removed, so a key may be listed under a term
//! that it no longer has. There is one set for all shards, so that a lookup searches once.
//!
//! **Invariant:** a set is offered to readers only while it has the terms of every completed write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;
use trefoil_model::codec::mutation::view::MutationView;
use trefoil_model::{Result, Token};

use super::{CodeList, Memtable};
use crate::index::{Definition, HEADER, Key, KeyRef, TermSpan};

/// A mutation that needs more bytes than this for its terms ends the indexing of its memtable, which is then scanned.
/// Each row repeats the partition key here, so the size of the mutation is no limit.
const MUTATION_BYTES_MAX: usize = if cfg!(test) { 1 << 18 } else { 64 << 20 };

/// The memory of a posting in a tree whose nodes are half full, in bytes.
const POSTING_BYTES: usize = 2 * size_of::<Posting>();

/// The overhead of a key's allocation, in bytes.
const KEY_OVERHEAD_BYTES: usize = 24;

/// A reader releases the lock after this many postings, to let the writer in.
const POSTINGS_PER_LOCK: usize = if cfg!(test) { 3 } else { 256 };

/// The sets of all indexes.
#[derive(Debug)]
pub(super) struct Terms {
    sets: Vec<TermSet>,
    is_complete: AtomicBool,
}

/// The terms of one index.
#[derive(Debug)]
pub(crate) struct TermSet {
    definition: Arc<Definition>,
    postings: RwLock<BTreeSet<Posting>>,
    /// A vector index stores codes instead of postings.
    pub(crate) codes: CodeList,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Posting {
    term: SmallVec<u8, 16>,
    key: Key,
}

impl Memtable {
    /// Chooses the indexes. Call it between the first [`Memtable::insert`] that has an effect and its
    /// [`Memtable::add_terms`].
    pub(crate) fn start_terms(&self, definitions: &[Arc<Definition>]) {
        let set = |definition: &Arc<Definition>| TermSet {
            definition: definition.clone(),
            postings: RwLock::default(),
            codes: CodeList::default(),
        };
        if !definitions.is_empty() {
            let sets = definitions.iter().map(set).collect();
            self.terms.get_or_init(|| Terms { sets, is_complete: AtomicBool::new(true) });
        }
    }

    /// Indexes a mutation that was inserted. It never fails the write.
    #[inline]
    pub(crate) fn add_terms(&self, token: Token, mutation: &MutationView<'_>) {
        let Some(terms) = self.complete_terms() else { return };

        let mut bytes = 0;
        let outcome = terms.sets.iter().try_for_each(|set| set.add(token, mutation, &mut bytes));
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if outcome.is_err() || bytes > MUTATION_BYTES_MAX {
            terms.is_complete.store(false, Ordering::SeqCst);
        }
    }

    /// The term set of an index, if it is complete.
    pub(crate) fn terms(&self, definition: &Definition) -> Option<&TermSet> {
        self.complete_terms()?.sets.iter().find(|set| set.definition.hash == definition.hash)
    }

    #[inline]
    fn complete_terms(&self) -> Option<&Terms> {
        self.terms.get().filter(|terms| terms.is_complete.load(Ordering::SeqCst))
    }
}

impl TermSet {
    /// Visits the terms of a span with their keys, in order, for as long as `visit` returns true. The keys of the first
    /// term start at `from`.
    pub(crate) fn walk(&self, span: &TermSpan, from: &Key, mut visit: impl FnMut(&[u8], &Key) -> bool) {
        let mut next = Some(Posting { term: SmallVec::from(&span.start[..]), key: from.clone() });
        while let Some(start) = next.take() {
            let postings = self.postings.read();
            for (count, posting) in postings.range::<Posting, _>(start..).enumerate() {
                if count == POSTINGS_PER_LOCK {
                    next = Some(posting.clone());
                    break;
                }
                if !span.reaches(&posting.term) || !visit(&posting.term, &posting.key) {
                    return;
                }
            }
        }
    }

    /// Visits the terms from `start` on and before `end`, each once. Returns false as soon as `visit` does.
    pub fn walk_between(
        &self,
        (start, end): (&[u8], &[u8]),
        is_reversed: bool,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> bool {
        let least = KeyRef::before(Token(i64::MIN)).to_key();
        let before = |term: &[u8]| Posting { term: SmallVec::from(term), key: least.clone() };
        let mut low = before(start);
        let mut high = before(end);

        while low < high {
            let postings = self.postings.read();
            let mut range = postings.range::<Posting, _>(low.clone()..high.clone());
            let mut last = start;
            for _ in 0..POSTINGS_PER_LOCK {
                let Some(posting) = (if is_reversed { range.next_back() } else { range.next() }) else { return true };
                if !visit(&posting.term) {
                    return false;
                }
                last = &posting.term[..];
            }

            if is_reversed {
                high = before(last);
            } else {
                low = before(last);
                low.term.push(0);
            }
        }
        true
    }

    /// Indexes a mutation, and adds the memory that this takes to `bytes`.
    fn add(&self, token: Token, mutation: &MutationView<'_>, bytes: &mut usize) -> Result<()> {
        let column = &self.definition.column;
        let header = KeyRef { token, partition: mutation.key, row: HEADER };
        if column.is_per_partition() {
            return self.add_entry(column.position(header), mutation.static_row, bytes);
        }

        for row in mutation.rows.clone() {
            let (key, row) = row?;
            self.add_entry(KeyRef { row: key, ..header }, Some(row), bytes)?;
        }
        Ok(())
    }

    fn add_entry(&self, at: KeyRef<'_>, row: Option<&[u8]>, bytes: &mut usize) -> Result<()> {
        // The terms of one entry share its key.
        let mut key = None::<Key>;
        let mut key_bytes = at.bytes() + KEY_OVERHEAD_BYTES;
        self.definition.for_each_term(at, row, |term| {
            if *bytes > MUTATION_BYTES_MAX {
                return;
            }

            let key = key.get_or_insert_with(|| at.to_key()).clone();
            if self.definition.has_codes {
                *bytes += term.len() + size_of::<Key>() + key_bytes;
                self.codes.push(term, key);
                return;
            }

            let posting = Posting { term: SmallVec::from(term), key };
            let term_bytes = if posting.term.spilled() { term.len() } else { 0 };
            if self.postings.write().insert(posting) {
                *bytes += POSTING_BYTES + term_bytes + std::mem::take(&mut key_bytes);
            }
        })
    }
}

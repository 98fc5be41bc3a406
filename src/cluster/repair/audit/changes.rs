//! A replica's part in the audit of a repair job: it marks its tables, lists its changed rows, and
//! records the proofs. `store::changed_rows` keeps the record, and `pages.rs` has the driver's side.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_model::codec::vnode_set::VnodeSet;
use trefoil_model::{Stamp, TableId};
use trefoil_storage::store::{ChangedRowsReader, Mark, Slices};

use super::message::JobTerms;
use super::plan::Unit;
use super::selection::{Key, Selection};
use super::serving::WORK_MAX_US;
use super::session::{Local, Session};

/// A page of changed rows takes about this fraction of a message, since several are united in one.
const PAGES_PER_MESSAGE: usize = 4;

/// The state of a session that belongs to a repair job.
#[derive(Debug)]
pub(super) struct JobState {
    terms: JobTerms,
    /// The marks of the plan's first tables. A table that could not be marked has no known changes and gets no proof.
    marks: Vec<Option<Mark>>,
    /// The reader of the table whose changes were listed last.
    reader: Option<ChangedRowsReader>,
    /// The changes that the driver has sent with its last question.
    known: Selection,
    /// The rows to compare now; `None` for all.
    selection: Option<Arc<Selection>>,
    /// The oldest proof from which changes were listed.
    since: Option<Stamp>,
    pub(super) read_bytes: u64,
}

impl JobState {
    pub(super) fn new(terms: JobTerms) -> JobState {
        let selection = terms.is_incremental.then(Arc::default);
        JobState {
            terms,
            marks: Vec::new(),
            reader: None,
            known: Selection::default(),
            selection,
            since: None,
            read_bytes: 0,
        }
    }

    pub(super) fn selection(&self) -> Option<Arc<Selection>> {
        self.selection.clone()
    }

    /// Selects the changes that the driver sent last, and `additions`.
    pub(super) fn select(&mut self, additions: Selection) {
        let mut selection = self.known.clone();
        selection.unite(additions);
        self.selection = Some(Arc::new(selection));
    }

    pub(super) fn has_all_marks(&self, session: &Session) -> bool {
        self.marks.len() == session.plan.tables.len()
    }

    /// Marks the next table, which may flush it.
    pub(super) fn mark_next(&mut self, local: &Local<'_>, session: &Session) {
        let Some((table, _)) = session.plan.tables.get(self.marks.len()) else { return };
        let mark = local.store.mark_for_job(*table, self.terms.job, self.terms.started_at);
        if let Err(error) = &mark {
            tracing::warn!(%error, %table, "cannot flush a table for an audit; it is compared in full");
        }

        self.marks.push(mark.ok());
    }

    fn mark_of(&self, session: &Session, unit: Unit) -> Option<Mark> {
        *self.marks.get(session.plan.table_index(unit))?
    }

    /// Records the proofs of these ranges of units. Returns the bytes that the session has read, and its oldest base.
    pub(super) fn close(&self, local: &Local<'_>, session: &Session, proven: &[(Unit, Unit)]) -> (u64, Option<Stamp>) {
        let mut tables: BTreeMap<TableId, (Mark, VnodeSet)> = BTreeMap::new();
        let mut next = 0;
        for (start, end) in proven {
            for unit in next.max(*start)..(*end).min(session.plan.units() as Unit) {
                if let (Some(mark), Ok(scope)) = (self.mark_of(session, unit), session.scope(local, unit)) {
                    tables.entry(scope.table).or_insert((mark, VnodeSet::default())).1.insert(scope.slice.1);
                }
            }
            next = next.max(*end);
        }

        let proofs: Vec<_> = tables.into_iter().map(|(table, (mark, vnodes))| (table, mark, vnodes)).collect();
        if let Err(error) = local.store.changed_rows().record_proofs(&proofs) {
            tracing::warn!(%error, "cannot record the proofs of an audit; the next one compares these rows again");
        }
        (self.read_bytes, self.since)
    }
}

/// Collects one page of this replica's changed rows, in steps.
#[derive(Debug)]
pub(super) struct Listing {
    from: Key,
    known: Selection,
    page: Selection,
    next_unit: Unit,
}

impl Listing {
    /// The page begins at `from`, and ends no later than `known`.
    pub(super) fn new(from: Key, known: Selection) -> Listing {
        Listing { next_unit: from.unit, page: known.emptied(), from, known }
    }

    /// Lists further units. Once the page is complete, returns the changes that the driver does not know yet.
    pub(super) fn step(
        &mut self,
        local: &Local<'_>,
        (session, job): (&Session, &mut JobState),
        elapsed_us: u64,
        read_bytes: &mut u64,
    ) -> Option<Selection> {
        if elapsed_us >= WORK_MAX_US && self.next_unit > self.from.unit {
            self.page.end_before(Key::whole(self.next_unit));
        }

        while (self.next_unit as usize) < session.plan.units() && self.page.reaches(&Key::whole(self.next_unit)) {
            if *read_bytes >= local.sessions.limits.step_bytes {
                return None;
            }
            self.list_unit(local, (session, job), read_bytes);
            self.next_unit += 1;
        }

        job.known = std::mem::take(&mut self.known);
        Some(std::mem::take(&mut self.page).without(&job.known))
    }

    fn list_unit(&mut self, local: &Local<'_>, (session, job): (&Session, &mut JobState), read_bytes: &mut u64) {
        let unit = self.next_unit;
        let (table, vnode) = session.plan.locate(unit);
        let changed_rows = local.store.changed_rows();
        if job.reader.as_ref().is_none_or(|reader| reader.table() != table) {
            job.reader = job.mark_of(session, unit).map(|mark| changed_rows.reader(table, mark));
        }

        let bytes_max = local.sessions.limits.message_bytes / PAGES_PER_MESSAGE;
        let from = self.from.partition.as_ref().filter(|_| unit == self.from.unit);
        let page = &mut self.page;
        let mut take = |partition, slices| {
            let key = Key { unit, partition: Some(partition) };
            let is_wanted = page.reaches(&key);
            page.add(key, slices);
            page.limit(bytes_max);
            is_wanted
        };

        let reader = job.reader.as_mut();
        let base = reader.and_then(|reader| reader.read(changed_rows, vnode, from, read_bytes, &mut take));

        // A replica with an older proof than the others may have been rolled back, and have lost rows that it was
        // healed with. No replica lists those any more.
        let nearest_base = self.known.base_of(unit);
        match base.filter(|base| nearest_base.is_none_or(|nearest| nearest == *base)) {
            Some(base) => {
                job.since = Some(job.since.map_or(base, |since| since.min(base)));
                if nearest_base.is_none() {
                    page.set_base(unit, base);
                }
            }
            None => {
                page.add(Key::whole(unit), Slices::all());
                page.limit(bytes_max);
            }
        }
    }
}

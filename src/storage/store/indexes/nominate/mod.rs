//! Nomination: finds the keys at which some memtable or SSTable holds a cell that matches a predicate.
//!
//! Sources are tested one after another and never merged, because a newer cell on another replica decides anyway. Each
//! is read through its part of an index if it has one, and scanned otherwise. Both ways test the same entries' cells.
//!
//! The answer ends at a *horizon*, which only moves back: when there are too many candidates, or when a source has used
//! up `limit_work`. Every source is examined up to the horizon. It is always the position of an entry after the
//! command's `after`, so paging advances even if nothing matches.

use std::iter::once_with;
use std::sync::Arc;

use trefoil_model::{Error, PageEnd, ReadCost, Result, Slice, Type};

use crate::index::{
    CodeScorer, ColumnReader, Definition, HEADER, KeyRef, Lookup, NominateCommand, Nominations, ShortlistBuilder,
};
use crate::sstable::Access;
use crate::store::files::Files;
use crate::store::integrity::quarantine::Quarantines;
use crate::store::manifest::vnode_runs;
use crate::store::read::TableReader;
use crate::store::read::base::IfMissing;
use crate::store::tables::file_tree::{Query, SearchOrder};
use crate::store::tables::memory::Memory;
use crate::store::tables::view::View;
use crate::store::{Content, Store};
use collector::Collector;
pub use views::{VIEW_SCANNED_BYTES_MAX, ViewCommand};

mod codes;
mod collector;
mod memtables;
mod remote;
mod sstables;
mod views;

// The limits are small in this crate's tests, so that they cover both sides of each.

/// If more terms or keys than this match in a memtable or a segment, it is scanned: matches are then close together,
/// and listing them again for each page would cost more.
const MATCHES_MAX: usize = if cfg!(test) { 40 } else { 16_384 };

/// The number of keys of one term that are read at a time.
const TERM_KEYS_MAX: usize = if cfg!(test) { 6 } else { 1_024 };

/// A thread that must not block leaves a lookup to another thread after this many terms of one source, or this much
/// work in all SSTables together.
const CACHED_TERMS_MAX: usize = if cfg!(test) { 30 } else { 4_096 };

/// An answer ends at the next SSTable once those that start within it have taken this many times `limit_work`.
const WORK_FACTOR_MAX: u64 = 8;

/// The index that answers a predicate.
struct Plan<'a> {
    definition: &'a Definition,
    lookup: Lookup,
    /// Set for a vector search, whose lookup is empty.
    scorer: Option<CodeScorer>,
}

/// Answers a coordinator's commands to search an index or a materialized view.
pub struct Nominator<'a> {
    memory: &'a Memory,
    files: &'a Files,
    reader: TableReader<'a>,
    quarantines: Quarantines<'a>,
}

impl Store {
    /// The part of the store that finds candidate rows in indexes and views.
    pub fn nominator(&self) -> Nominator<'_> {
        Nominator { memory: &self.memory, files: &self.files, reader: self.reader(), quarantines: self.quarantines() }
    }

    /// The rows and partitions after the command's `after` in which any memtable or SSTable holds a matching cell, up
    /// to the end that the answer names. It needs `Indexer::set_indexes`, also for a table without indexes.
    ///
    /// # Errors
    /// Those of [`Store::read`], and [`Error::Withdrawn`] while the table is being loaded without a base. A damaged
    /// index file causes no error.
    pub fn nominate(&self, command: &NominateCommand, access: Access) -> Result<(Nominations, ReadCost)> {
        self.nominator().nominate_into(command, None, access)
    }
}

impl Nominator<'_> {
    /// Like `nominate`. If a shortlist is given, the vectors that the predicate scores are offered to it instead of
    /// being added to the answer. It may also get some from after the answer's end.
    pub fn nominate_into(
        &self,
        command: &NominateCommand,
        shortlist: Option<&mut ShortlistBuilder>,
        access: Access,
    ) -> Result<(Nominations, ReadCost)> {
        let tables = self.memory.tables.load();
        let unknown = || Error::UnknownTable { table: command.table };
        let table = tables.get(&command.table).ok_or_else(unknown)?;
        let indexes = table.indexes.load_full().ok_or_else(unknown)?;
        // The coordinator has another version of the table.
        let column = ColumnReader::of(&indexes.schema, command.predicate.column).ok_or_else(unknown)?;

        if column.ty == Type::Counter {
            return Err(Error::invalid("nomination", "counters cannot be matched on one replica"));
        }
        if command.vnode_bits != self.memory.vnode_bits {
            return Err(Error::invalid("nomination", "the number of vnodes differs from that of the cluster"));
        }

        let plan = Plan::choose(&indexes.definitions, command, shortlist.is_some());
        let whole = [Slice::all()];
        let slices = Slice::joined(if command.slices.is_empty() { &whole } else { &command.slices });
        let Some(mut collector) = Collector::new(command, &column, &slices, shortlist, access)? else {
            return Ok((Nominations { candidates: Vec::new(), end: PageEnd::Complete }, ReadCost::default()));
        };

        let view = table.view();
        let spec = table.spec();
        if spec.content == Content::Loading && view.base.is_none() {
            return Err(Error::Withdrawn { table: command.table, vnode: command.vnode_bits.vnode(collector.tokens.0) });
        }
        let runs = once_with(|| vnode_runs::collect(collector.vnodes())).flatten();
        let base = self.reader.admit_vnodes(spec.keyspace, command.table, &view, runs, IfMissing::Merge(access))?;

        let searched = self.search_sources(&view, plan.as_ref(), &mut collector);
        let plan = plan.filter(|plan| plan.scorer.is_none());
        let search_base = |()| base.map_or(Ok(()), |base| remote::search(base.as_ref(), plan.as_ref(), &mut collector));
        match searched.and_then(search_base) {
            Ok(()) => collector.finish(),
            Err(error) => Err(self.quarantines.on_failed_read(table, error, access)),
        }
    }

    fn search_sources(&self, view: &View, plan: Option<&Plan<'_>>, collector: &mut Collector<'_>) -> Result<()> {
        for memtable in view.memtables().filter(|memtable| !memtable.is_empty()) {
            collector.work = 0;
            memtables::search(memtable, plan, collector)?;
        }

        let column = collector.column;
        let slices = collector.slices;
        let slices = (!column.is_per_partition()).then_some(slices);
        // Files that start before the answer do not count, or thousands of overlapping ones would each take a page.
        let mut work_within = 0;
        let mut work_in_all = 0;
        let query = Query { tokens: collector.tokens, slices, wants_headers: false };
        for file in view.files.search(query, SearchOrder::Tokens) {
            let Some((first, last)) = &file.sstable.stats().keys else { continue };
            if collector.is_past(KeyRef::before(first.token())) {
                break;
            }
            if collector.next_token(first.token()).is_none_or(|token| token > last.token()) {
                continue;
            }
            if collector.access == Access::CachedOnly && work_in_all > CACHED_TERMS_MAX as u64 {
                return Err(Error::NotCached);
            }

            let start = column.position(KeyRef::new(first, HEADER));
            let starts_within = collector.refuse(start).is_none();
            if starts_within && work_within >= collector.work_max() * WORK_FACTOR_MAX {
                collector.end_at(start.to_key());
            }

            collector.work = 0;
            sstables::search(self.files, file, plan, collector)?;
            work_within += if starts_within { collector.work } else { 0 };
            work_in_all += collector.work;
        }
        Ok(())
    }
}

impl<'a> Plan<'a> {
    fn choose(definitions: &'a [Arc<Definition>], command: &NominateCommand, is_ranked: bool) -> Option<Plan<'a>> {
        definitions.iter().find_map(|definition| {
            Some(match is_ranked {
                true => {
                    Plan { definition, lookup: Lookup::default(), scorer: Some(definition.scorer(&command.predicate)?) }
                }
                false => Plan { definition, lookup: definition.lookup(&command.predicate)?, scorer: None },
            })
        })
    }
}

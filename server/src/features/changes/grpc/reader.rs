//! Produces the pages of events that a feed asks for: those of pulled mutations, and those of snapshots.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tonic::{Code, Status};
use trefoil_cluster::feed::pull::Change;
use trefoil_cluster::overload::SMALL_BYTES;
use trefoil_cluster::requests::{ReadTarget, TableView};
use trefoil_meta::metadata::{ClusterState, Epoch};
use trefoil_model::{PageEnd, Slice, TableId, Target};
use trefoil_proto::v1::{self, ChangeView, ValueForm};

use super::backlog::Backlog;
use super::encoder::{self, Encoder, schema_behind};
use super::pages::{self, Position};
use super::prepared::{Prepared, Unfinished};
use super::read_slots::ReadSlots;
use super::rereads::Reread;
use crate::clock;
use crate::coordinate::Shared;
use crate::coordinate::fragments::{FragmentPage, FragmentRead, FragmentReader};
use crate::features::changes::feed::{EventPage, EventRead, EventReader};
use crate::memory::ChangeMemory;

/// How many reads of a vnode run concurrently before the size of its rows is known, and at most afterwards.
const FIRST_WIDTH: usize = 4;
const WIDTH_MAX: usize = 32;

/// A page starts no further reads after this many microseconds.
const PAGE_US_MAX: u64 = 100_000;

/// Reads the pages of one call.
#[derive(Clone)]
pub(super) struct TableReader {
    fragments: FragmentReader,
    backlog: Arc<Mutex<Backlog>>,
    view: ChangeView,
    form: ValueForm,
    has_ordered_keys: bool,
    omits_large_values: bool,
    unfinished: Arc<Unfinished>,
    memory: ChangeMemory,
    slots: Arc<ReadSlots>,
}

impl EventReader for TableReader {
    fn schema(&self, state: &ClusterState, table: TableId) -> Result<v1::ChangeSchema, Status> {
        let table = state.schema().table(table).ok_or_else(schema_behind)?;
        Ok(encoder::schema(table))
    }

    fn changes(&self, read: EventRead, changes: Arc<[Change]>) -> BoxFuture<'static, Result<EventPage, Status>> {
        self.clone().page_of_changes(read, changes).boxed()
    }

    fn snapshot(&self, read: EventRead) -> BoxFuture<'static, Result<EventPage, Status>> {
        self.clone().page_of_snapshot(read).boxed()
    }
}

impl TableReader {
    pub(super) fn new(
        fragments: FragmentReader,
        backlog: Arc<Mutex<Backlog>>,
        memory: ChangeMemory,
        request: &v1::ChangesRequest,
    ) -> Self {
        let slots = Arc::new(ReadSlots::new(fragments.account.memory.change_reads.clone()));
        TableReader {
            fragments,
            backlog,
            view: request.view(),
            form: request.value_form(),
            has_ordered_keys: request.ordered_keys,
            omits_large_values: request.omit_large_values,
            unfinished: Arc::default(),
            memory,
            slots,
        }
    }

    /// Frees the decoded form of the changes that the feed has abandoned.
    pub(super) fn free_abandoned(&self) {
        self.unfinished.free_abandoned();
    }

    async fn page_of_changes(self, read: EventRead, changes: Arc<[Change]>) -> Result<EventPage, Status> {
        let table = TableView::of(&read.state, read.table).ok_or_else(schema_behind)?;
        let position = Position::decode(&read.position)?;
        let mut encoder = self.encoder(&table, &read);

        let prepared = match self.unfinished.take(&changes) {
            Some(prepared) => prepared,
            None => Prepared::new(&table.table, self.view, &changes)?,
        };
        let charge = self.memory.charge(prepared.bytes());

        let next = match &prepared {
            Prepared::Rows(plan) => self.reread(&table, &read, plan, position, &mut encoder).await?,
            Prepared::Mutations(mutations) => {
                let mut next = pages::add_mutations(&mut encoder, mutations, position.done, SMALL_BYTES)?;
                // The rest of a large page yields to other requests, as a scan does.
                if let Some(done) = next.as_ref().map(|next| next.done) {
                    let mut rest: Result<Option<Position>, Status> = Ok(None);
                    let convert = || rest = pages::add_mutations(&mut encoder, mutations, done, read.bytes_max);
                    self.fragments.lane.continue_scan(convert).await;
                    next = rest?;
                }
                next
            }
        };

        if next.is_some() {
            self.unfinished.keep(&changes, prepared, charge);
        }
        Ok(self.finish(encoder, next))
    }

    /// Follows `plan` from `position` until the page is full. Returns where to continue.
    async fn reread(
        &self,
        table: &TableView,
        read: &EventRead,
        plan: &[Reread],
        mut position: Position,
        encoder: &mut Encoder<'_>,
    ) -> Result<Option<Position>, Status> {
        let began = clock::now();
        let first = position.done;
        // An earlier page may have ended because the rows are large.
        let mut width = if read.position.is_empty() { FIRST_WIDTH } else { 1 };

        while position.done < plan.len() {
            let slots = self.slots.take(read.replica, width.min(plan.len() - position.done)).await;
            let group = &plan[position.done..position.done + slots.num_permits()];
            let share = (read.bytes_max.saturating_sub(encoder.bytes) / group.len()).max(SMALL_BYTES);
            let mut after = position.after.clone();
            let mut commands = Vec::with_capacity(group.len());
            for reread in group {
                commands.push(reread.command(after.take(), share / encoder.overhead_bytes(), share));
            }

            let answers = match self.read(table, read, commands).await {
                Ok(answers) => answers,
                // Under a tight quota, a page that needs several requests would never be finished.
                Err(_) if position.done > first => return Ok(Some(position)),
                Err(error) => return Err(error),
            };

            for (reread, mut page) in group.iter().zip(answers) {
                pages::shorten(&mut page.answer, encoder.overhead_bytes(), share);
                position.after = reread.add_events(encoder, position.after.as_ref(), &page)?;
                position.done += usize::from(position.after.is_none());
                if position.after.is_some() || encoder.bytes >= read.bytes_max {
                    return Ok((position.done < plan.len()).then_some(position));
                }
            }
            if clock::now().since_us(began) > PAGE_US_MAX {
                break;
            }

            let usual_bytes = encoder.bytes / (position.done - first) + 1;
            width = ((read.bytes_max - encoder.bytes) / (2 * usual_bytes)).clamp(1, WIDTH_MAX);
        }
        Ok((position.done < plan.len()).then_some(position))
    }

    async fn page_of_snapshot(self, read: EventRead) -> Result<EventPage, Status> {
        let table = TableView::of(&read.state, read.table).ok_or_else(schema_behind)?;
        let tokens = read.state.ring().vnode_bits().range(read.vnode);
        let after = Position::decode(&read.position)?.after;
        let continued = after.as_ref().map(|after| after.partition.clone());
        if continued.as_ref().is_some_and(|key| !tokens.contains(key.token())) {
            return Err(pages::damaged_position());
        }

        let mut encoder = self.encoder(&table, &read);
        let target = ReadTarget { target: Target::Scan(tokens), slices: vec![Slice::all()] };
        // Half of the page is for the stored bytes, and half for what events add to them.
        let bytes_max = read.bytes_max.div_ceil(2);
        let command = FragmentRead { target, after, rows_max: bytes_max / encoder.overhead_bytes(), bytes_max };

        let slot = self.slots.take(read.replica, 1).await;
        let mut page = self.read(&table, &read, vec![command]).await?.remove(0);
        drop(slot);

        // The conversion takes as long as the read, so it too yields to other requests.
        let mut converted: Result<(), Status> = Ok(());
        let convert = || {
            pages::shorten(&mut page.answer, encoder.overhead_bytes(), read.bytes_max);
            converted = match self.view {
                ChangeView::Rows => pages::add_visible(&mut encoder, &page, continued.as_ref()),
                ChangeView::Mutations => pages::add_stored(&mut encoder, &page.answer, continued.as_ref()),
            };
        };
        self.fragments.lane.continue_scan(convert).await;
        converted?;

        let next = match page.answer.end {
            PageEnd::At(end) => Some(Position { done: 0, after: Some(end) }),
            PageEnd::Complete => None,
        };
        for event in &mut encoder.events {
            event.snapshot = true;
        }
        Ok(self.finish(encoder, next))
    }

    fn finish(&self, encoder: Encoder<'_>, next: Option<Position>) -> EventPage {
        self.backlog.lock().add_page(encoder.bytes);
        EventPage { events: encoder.events, next: next.map(Position::encode) }
    }

    /// Reads one page for each command.
    async fn read(
        &self,
        table: &TableView,
        read: &EventRead,
        commands: Vec<FragmentRead>,
    ) -> Result<Vec<FragmentPage>, Status> {
        let answers = self.fragments.read(table, read.replica, commands).await;

        // A column that was dropped meanwhile would appear as null, which it may never have been.
        let state = self.fragments.lane.shared().cluster.load_full();
        if state.schema().table(read.table).is_none_or(|current| current.version != table.table.version) {
            return Err(schema_behind());
        }

        answers.map_err(|error| match error.status_code() {
            // A row is too large. In a stream, that code means an expired cursor.
            Code::OutOfRange => Status::failed_precondition(format!("{}: {}", table.name(), error.message)),
            _ => error.into_status(),
        })
    }

    fn encoder<'a>(&self, table: &'a TableView, read: &EventRead) -> Encoder<'a> {
        // After a forced recovery of the metadata, rows may have columns that no node will ever know.
        let epoch = read.state.epoch();
        let omits_unknown = epoch.generation > 0 && newest_epoch(self.fragments.lane.shared()) <= epoch;

        let next_column = read.state.schema().next_column(read.table).filter(|_| !omits_unknown);
        let mut encoder = Encoder::new(&table.table, next_column, self.form, read.vnode);
        encoder.has_ordered_keys = self.has_ordered_keys;
        encoder.omits_large_values = self.omits_large_values;
        encoder
    }
}

/// The latest epoch of this node and the live others.
pub(super) fn newest_epoch(shared: &Shared) -> Epoch {
    let own = shared.cluster.load().epoch();
    shared.peers.alive().iter().filter_map(|node| shared.peers.epoch_of(*node)).fold(own, Ord::max)
}

//! Applies a consumer's batches to its mirror, and checks the promise `streamed` at each event and watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use rand::RngExt;
use tonic::Code;
use trefoil_client::Error;
use trefoil_client::changes::{Change, ChangeBatch, ChangeEvent, ChangeView, ChangedCell, ResetReason};
use trefoil_cluster::feed::cursor::{Cursor, Stage};

use super::causes::Causes;
use super::mirror::{Mirror, integer, key_of};
use crate::ledger::{Key, Read, Replicas, SECOND_US, Selection, Sending, Span, now_us};
use crate::swarm::Random;
use crate::tables::Column;
use crate::trace::{elapsed, trace};

/// Outside snapshots, cursors are saved this often.
const SAVE_INTERVAL_US: i64 = 4 * SECOND_US;
const SAVES_MAX: usize = 4;
/// A vnode may be reset when its reconciled watermark resumes from this age.
const UNRECONCILED_US: i64 = 2_400 * SECOND_US;
const REPORTED_LINES_MAX: usize = 40;

pub struct Checker {
    causes: Rc<Causes>,
    view: ChangeView,
    replicas: Replicas,
    progress: Progress,
    /// Oldest first.
    saves: Vec<Progress>,
    run: Run,
    log: Vec<Line>,
}

/// What a consumer saves.
#[derive(Clone, Default)]
struct Progress {
    mirror: Mirror,
    /// One for each part.
    cursors: Vec<Option<Bytes>>,
    /// Each vnode's reconciled watermark, from the last cursor in which it awaited no reset.
    settled_us: BTreeMap<u32, i64>,
    first_watermark_us: Option<i64>,
    /// The latest watermark, or else the time of the start.
    position_us: i64,
    /// Since when there has been no snapshot.
    following_us: Option<i64>,
    /// Since when every mutation must arrive, whatever resets and snapshots there are.
    history_us: Option<i64>,
    /// The values of [`Column::A`] that mutations have brought. Each identifies a write.
    arrived: BTreeSet<(Key, i64)>,
}

/// What a consumer loses in a crash.
#[derive(Default)]
struct Run {
    began_us: i64,
    saved_us: i64,
    /// One for each part.
    watermarks_us: Vec<Option<i64>>,
    /// The same for the changes alone.
    followed_us: Vec<Option<i64>>,
    /// The lowest of those at the last check.
    history_checked_us: i64,
    waiting_for: Option<String>,
    /// The time of the last check, and the partitions that have had events since.
    checked_us: i64,
    touched: BTreeSet<i64>,
    /// When each value of [`Column::A`] arrived, by its key and timestamp.
    arrivals_us: BTreeMap<(Key, i64, i64), i64>,
}

struct Line {
    vnode: Option<u32>,
    partition: Option<i64>,
    text: String,
}

impl Checker {
    pub fn new(causes: Rc<Causes>, view: ChangeView, region: usize) -> Checker {
        let is_in_one_region = causes.cluster.shape.keyspaces[causes.table.keyspace()].len() == 1;
        let replicas = if is_in_one_region { Replicas::Quorum } else { Replicas::LocalQuorum(region) };
        Checker {
            causes,
            view,
            replicas,
            progress: Progress::default(),
            saves: Vec::new(),
            run: Run::default(),
            log: Vec::new(),
        }
    }

    /// Goes back to one of the saves, and returns its cursors. The mirror goes back too, or keeps the later events.
    pub fn restart(&mut self, parts: usize, random: &mut Random) -> Vec<Bytes> {
        self.saves.truncate(random.random_range(1..=SAVES_MAX));
        let keeps_mirror = random.random_ratio(1, 2);
        self.progress = match self.saves.last().cloned() {
            Some(save) if keeps_mirror => Progress { mirror: std::mem::take(&mut self.progress.mirror), ..save },
            Some(save) => save,
            None => Progress { position_us: now_us(), ..Progress::default() },
        };
        let unknown = vec![None; parts];
        self.run = Run { began_us: now_us(), watermarks_us: unknown.clone(), followed_us: unknown, ..Run::default() };

        let cursors = std::mem::replace(&mut self.progress.cursors, vec![None; parts]);
        let origin = format!("{} cursors of {}", cursors.len(), self.progress.position_us);
        let text =
            format!("follows {:?} in {parts} parts from {origin}; keeps later events: {keeps_mirror}", self.view);
        self.note(None, None, &text);
        cursors.into_iter().flatten().collect()
    }

    pub fn accept(&mut self, part: usize, batch: &ChangeBatch) {
        batch.events.iter().for_each(|event| self.apply(event));
        if let Some(reason) = &batch.waiting_for
            && batch.waiting_for != self.run.waiting_for
        {
            self.note(None, None, &format!("part {part} waits for: {reason}"));
            self.run.waiting_for = Some(reason.clone());
        }

        self.run.watermarks_us[part] = batch.complete_through_us;
        if let Some(watermark_us) = self.watermark_us() {
            self.check_watermark(watermark_us);
        }

        self.run.followed_us[part] = batch.followed_through_us;
        if let Some(followed_us) = self.run.followed_us.iter().copied().min().flatten() {
            self.check_history(followed_us);
        }

        if let Some(cursor) = &batch.cursor {
            for (vnode, progress) in Cursor::decode(cursor.clone()).unwrap().vnodes {
                if !matches!(progress.stage, Stage::Due { .. }) {
                    self.progress.settled_us.insert(vnode.0, progress.settled.0);
                }
            }
            self.progress.cursors[part] = Some(cursor.clone());
            self.save_if_due();
        }
    }

    /// The lowest one of all parts. A mirror that is ahead of its cursors may have an incomplete snapshot, which the
    /// stream repeats, so those from before the restart do not count.
    fn watermark_us(&self) -> Option<i64> {
        self.run.watermarks_us.iter().copied().min().flatten().filter(|lowest_us| *lowest_us >= self.run.began_us)
    }

    fn save_if_due(&mut self) {
        let is_due = self.progress.following_us.is_none() || now_us() >= self.run.saved_us + SAVE_INTERVAL_US;
        if is_due && self.progress.cursors.iter().all(Option::is_some) {
            self.run.saved_us = now_us();
            self.saves.push(self.progress.clone());
        }
        if self.saves.len() > SAVES_MAX {
            self.saves.remove(0);
        }
    }

    fn apply(&mut self, event: &ChangeEvent) {
        let key = key_of(event);
        let partition = key.map(|key| key.partition);
        let text = self.progress.mirror.apply(&self.causes.table, self.view, event);
        let kind = if event.snapshot { "snapshot" } else { "change" };
        self.note(Some(event.vnode), partition, &format!("{kind} of vnode {}: {text}", event.vnode));
        self.run.touched.extend(partition);

        match &event.change {
            Change::Reset { reason, .. } => {
                let Progress { first_watermark_us, position_us, .. } = self.progress;
                let settled_us = self.progress.settled_us.get(&event.vnode).copied().unwrap_or(0);
                let ends_outage = *reason == ResetReason::Gap && settled_us < now_us() - UNRECONCILED_US;
                if !ends_outage && !self.causes.explain_reset(self.view, *reason, first_watermark_us, position_us) {
                    self.fail(None, &format!("nothing explains the reset {reason:?} of vnode {}", event.vnode));
                }
                self.progress.following_us = None;
                self.run.checked_us = 0;
                self.run.arrivals_us.clear();
            }
            Change::Write { cells, .. } if !event.snapshot => {
                for cell in cells.iter().filter(|cell| cell.column.as_deref() == Some(Column::A.name())) {
                    self.check_arrival(key.unwrap(), cell);
                }
            }
            _ => {}
        }
    }

    fn check_arrival(&mut self, key: Key, cell: &ChangedCell) {
        let Some(value) = cell.value.as_ref().map(integer) else { return };
        self.progress.arrived.insert((key, value));
        let earlier_us = self.run.arrivals_us.insert((key, value, cell.timestamp_us), now_us());

        match self.causes.ledger.sending_of(&self.causes.table.name, key, value) {
            Sending::Never => self.fail(Some(key), &format!("a = {value} was not written, or not applied")),
            Sending::Once if earlier_us.is_some_and(|earlier_us| !self.causes.had_faults(earlier_us)) => {
                self.fail(Some(key), &format!("a = {value} has arrived twice without a fault"))
            }
            Sending::Once | Sending::PerhapsRepeated => {}
        }
    }

    /// The mirror must be a valid result of a scan that began at the watermark and ends now.
    fn check_watermark(&mut self, watermark_us: i64) {
        let span = Span { from: watermark_us - self.causes.ledger.clock_error_us(), to: now_us() };
        if span.from <= self.run.checked_us || self.causes.may_await_reset(span.from) {
            return;
        }
        if span.from > span.to {
            self.fail(None, &format!("the watermark {watermark_us} is in the future"));
        }
        trace!("consumer: {}: complete through {watermark_us}", self.causes.table.name);

        let read = self.as_read(span);
        if let Err((key, finding)) = self.causes.ledger.check_mirror(&read, self.run.checked_us, &self.run.touched) {
            self.fail(Some(key), &format!("as a read since the watermark, the mirror has a {finding}"));
        }

        self.progress.following_us.get_or_insert(span.to);
        self.progress.first_watermark_us.get_or_insert(watermark_us);
        self.progress.position_us = watermark_us;
        self.run.checked_us = span.from;
        self.run.touched.clear();
    }

    /// The mirror does not show whether an overwritten mutation has arrived.
    fn check_history(&mut self, followed_us: i64) {
        let span = Span { from: followed_us - self.causes.ledger.clock_error_us(), to: now_us() };
        if self.view != ChangeView::Mutations || span.from <= self.run.history_checked_us {
            return;
        }
        self.run.history_checked_us = span.from;

        // A consumer that has paused may still be reading the stream from before it was turned off. That gives it no
        // position in the next one.
        if !self.causes.is_on_since(span.from) {
            self.progress.history_us = None;
            return;
        }

        let since_us = match self.progress.history_us {
            Some(since_us) if !self.causes.may_have_lost_history(since_us) => since_us,
            _ => *self.progress.history_us.insert(span.to),
        };
        let due = self.causes.ledger.due_values(&self.as_read(span), since_us);
        if let Some((key, value)) = due.into_iter().find(|write| !self.progress.arrived.contains(write)) {
            self.fail(Some(key), &format!("a = {value} was acknowledged before the watermark, and has not arrived"));
        }
    }

    fn as_read(&self, span: Span) -> Read {
        Read {
            table: self.causes.table.name.clone(),
            description: format!("the mirror of {:?} at {:?}", self.view, self.replicas),
            selection: Selection::Table,
            columns: None,
            lacks_extra_since_us: None,
            replicas: self.replicas,
            span,
            rows: self.progress.mirror.rows(span.to),
        }
    }

    pub fn check_error(&mut self, error: &Error) {
        let code = error.code();
        self.note(None, None, &format!("ends with {code:?}: {error}"));
        if !self.causes.explain_error(code, self.progress.position_us) {
            self.fail(None, &format!("nothing explains the error {code:?}: {error}"));
        }

        if matches!(code, Code::NotFound | Code::InvalidArgument | Code::OutOfRange) {
            self.saves.clear();
        }
    }

    /// Whether the mirror has been checked at a watermark after `time_us`.
    pub fn check_passed(&self, time_us: i64) -> Result<(), String> {
        if self.run.checked_us > time_us {
            return Ok(());
        }
        Err(format!("waited for {time_us}; the parts are at {:?}\n{}", self.run.watermarks_us, self.recent_lines(None)))
    }

    /// Whether the mirror equals a scan of the table.
    pub fn compare(&self, scan: &Read) -> Result<(), String> {
        let mirror = self.as_read(scan.span).rows;
        for key in scan.rows.keys().chain(mirror.keys()) {
            let (stored, mirrored) = (scan.rows.get(key), mirror.get(key));
            if stored != mirrored && !self.causes.ledger.may_have_late_write(scan, *key) {
                return Err(self.report(Some(*key), &format!("the table has {stored:?}\nthe mirror has {mirrored:?}")));
            }
        }
        Ok(())
    }

    fn note(&mut self, vnode: Option<u32>, partition: Option<i64>, text: &str) {
        trace!("consumer: {}: {text}", self.causes.table.name);
        self.log.push(Line { vnode, partition, text: format!("{:9.3} {text}", elapsed().as_secs_f64()) });
    }

    #[track_caller]
    fn fail(&self, key: Option<Key>, finding: &str) -> ! {
        panic!("{}", self.report(key, finding));
    }

    fn report(&self, key: Option<Key>, finding: &str) -> String {
        let table = &self.causes.table.name;
        let place = key.map_or_else(|| table.clone(), |key| format!("{key:?} of {table}"));
        format!("broken promise `streamed` for {place}: {finding}\n{}", self.recent_lines(key))
    }

    /// The events of the key's partition, the resets of its vnode, and the consumer's restarts and errors.
    fn recent_lines(&self, key: Option<Key>) -> String {
        let partition = key.map(|key| key.partition);
        let own = self.log.iter().rfind(|line| key.is_some() && line.partition == partition);
        let vnode = own.and_then(|line| line.vnode);

        let is_relevant = |line: &&Line| match line.partition {
            Some(_) => line.partition == partition,
            None => line.vnode.zip(vnode).is_none_or(|(one, other)| one == other),
        };
        let lines: Vec<&str> = self.log.iter().filter(is_relevant).map(|line| line.text.as_str()).collect();
        format!("the consumer's last events:\n{}", lines[lines.len().saturating_sub(REPORTED_LINES_MAX)..].join("\n"))
    }
}

//! Walks the bucket's listing for a prune: marks unneeded objects for deletion, and deletes those whose mark is due.
//!
//! ```text
//!   a partition's listing, page by page ─► unneeded ─► on no list      ─► a new list
//!   its earlier lists, one after the other ──────────► on a due list   ─► a batch of deletions
//! ```
//!
//! Keys ascend in both, so a sweep holds one page, and one list of each earlier run. Lists without a partition are held
//! whole: those of manifests and parts, and those that earlier releases wrote.
//!
//! **Invariants:** a manifest is marked and deleted before the objects that it lists. A list is deleted only after all
//! of its unneeded objects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use parking_lot::Mutex;
use trefoil_backup::objects::DeletionList;
use trefoil_backup::objects::formats::list_id::{ListId, Partition};
use trefoil_backup::objects::mark::Seen;
use trefoil_backup::objects::needed::{FILE_PARTITIONS, Needed, Verdict};
use trefoil_model::{NodeId, Stamp};
use uuid::Uuid;

use super::lease::LeaseGuard;
use super::report::{Report, count};
use crate::concurrent::try_all;
use crate::repository::layout::{self, Key};
use crate::repository::{AT_ONCE, DELETION_DELAY_US, Repository};
use crate::store::KEYS_PER_DELETE;
use crate::{Class, Creation, Error, Listed, Result};

/// One run's sweep.
pub(in crate::repository) struct Sweep<'a> {
    repository: &'a Repository,
    /// `None` in a dry run.
    lease: Option<&'a LeaseGuard<'a>>,
    prune: Uuid,
    /// The start of the run.
    now: Stamp,
    /// Identifies the run in the IDs of its lists.
    run: u64,
    list_keys_max: usize,
    /// The lists without a partition.
    general: Vec<MarkList>,
    /// The other lists, by partition and run, in the order of their keys.
    partitioned: BTreeMap<Partition, BTreeMap<u64, VecDeque<Seen>>>,
    /// The keys of the due lists that have been read, each with the start of the run that published it.
    due_lists: Mutex<Vec<(Stamp, String)>>,
    /// The starts of the runs that have a list that is not due.
    waiting_runs: Mutex<BTreeSet<Stamp>>,
    report: Mutex<Report>,
}

/// The contents of a list.
#[derive(Default)]
struct MarkList {
    keys: BTreeSet<String>,
    is_due: bool,
}

/// The position in one run's lists of a partition.
struct Cursor {
    list: MarkList,
    rest: VecDeque<Seen>,
}

/// Unneeded objects that await a request.
#[derive(Default)]
struct Batch {
    unmarked: BTreeSet<String>,
    due: Vec<Seen>,
}

/// The keys below `prefix` that follow `after`, up to and including `until`.
struct KeyRange {
    prefix: &'static str,
    after: Option<String>,
    until: Option<String>,
}

impl KeyRange {
    fn reaches(&self, key: &str) -> bool {
        self.until.as_deref().is_none_or(|until| key <= until)
    }
}

pub(in crate::repository) fn seen(listed: Listed) -> Seen {
    Seen { key: listed.key, bytes: listed.bytes, modified_at: Stamp(listed.modified_at_s.saturating_mul(1_000_000)) }
}

impl<'a> Sweep<'a> {
    pub(in crate::repository) fn new(
        repository: &'a Repository,
        lease: Option<&'a LeaseGuard<'a>>,
        (prune, now): (Uuid, Stamp),
        list_keys_max: usize,
        report: Report,
    ) -> Sweep<'a> {
        Sweep {
            repository,
            lease,
            prune,
            now,
            run: 0,
            list_keys_max,
            general: Vec::new(),
            partitioned: BTreeMap::new(),
            due_lists: Mutex::default(),
            waiting_runs: Mutex::default(),
            report: Mutex::new(report),
        }
    }

    /// The first step: finds the lists among `objects`, which are in key order, and reads those without a partition.
    pub(super) async fn find_lists(&mut self, objects: &[Seen]) -> Result<()> {
        let mut lists = 0;
        for object in objects {
            let Some(Key::DeletionList(id)) = Key::parse(&object.key) else { continue };
            lists += 1;
            if let Some(ListId { partition, run, .. }) = ListId::parse(id) {
                self.partitioned.entry(partition).or_default().entry(run).or_default().push_back(object.clone());
            } else {
                let list = self.read_list(object).await?;
                self.general.push(list);
            }
        }
        self.run = ListId::run_of(self.prune, self.now, lists);
        Ok(())
    }

    /// Sweeps `objects`: all objects except log chunks and SSTables.
    pub(in crate::repository) async fn metadata(&self, needed: &Needed, objects: Vec<Seen>) -> Result<()> {
        let mut batch = Batch::default();
        for object in objects {
            if self.is_unneeded(needed, &object) {
                self.sort_into(&mut batch, object, &[]);
            }
        }

        let (manifests, others): (Vec<Seen>, Vec<Seen>) =
            batch.due.into_iter().partition(|object| object.key.starts_with(layout::BACKUPS));
        self.publish(self.prune, batch.unmarked).await?;
        self.delete(manifests).await?;
        self.delete(others).await
    }

    /// Sweeps all logs. Each partition extends to the next, over the logs of unknown nodes, which are all needed.
    pub(in crate::repository) async fn logs(&self, needed: &Needed) -> Result<()> {
        let mut nodes = needed.nodes();
        nodes.insert(NodeId(0));
        for partition in self.partitioned.keys() {
            if let Partition::Log(node) = partition {
                nodes.insert(*node);
            }
        }

        let sweeps = nodes.iter().map(|node| {
            let after = (node.0 > 0).then(|| layout::log_of(*node));
            let until = nodes.range(*node..).nth(1).map(|next| layout::log_of(*next));
            self.partition(needed, Partition::Log(*node), KeyRange { prefix: layout::LOGS, after, until })
        });
        let sweeps = try_all(AT_ONCE, sweeps);
        sweeps.await.map(drop)
    }

    /// Sweeps the SSTables of the current pass.
    pub(in crate::repository) async fn files(&self, needed: &Needed) -> Result<()> {
        self.report.lock().hold_files(needed.files_held());
        let sweeps = needed.pass().map(|digit| {
            let after = files_boundary(digit);
            let until = files_boundary(digit + 1);
            self.partition(needed, Partition::Files(digit), KeyRange { prefix: layout::OBJECTS, after, until })
        });
        let sweeps = try_all(AT_ONCE, sweeps);
        sweeps.await.map(drop)
    }

    /// The last step: deletes the due lists. Objects on them that are needed again thereby lose their mark.
    ///
    /// A run's lists stay until all are due, and its list of manifests is deleted last. A manifest that lost its mark
    /// before its objects did would outlive them if it expired again.
    pub(in crate::repository) async fn finish(self) -> Result<Report> {
        let (mut due, waiting) = (take(&mut *self.due_lists.lock()), take(&mut *self.waiting_runs.lock()));
        due.retain(|(run, _)| !waiting.contains(run));
        let lists: Vec<String> = due.into_iter().rev().map(|(_, key)| key).collect();

        if let Some(lease) = self.lease {
            for keys in lists.chunks(KEYS_PER_DELETE) {
                lease.check()?;
                self.repository.store.delete_many(keys).await?;
            }
        }

        let mut report = self.report.into_inner();
        report.counts.strangers.sort_unstable();
        tracing::debug!(keys = report.keys_held_max, sstables = report.files_held_max, "the most that the prune held");
        Ok(report)
    }

    async fn partition(&self, needed: &Needed, partition: Partition, range: KeyRange) -> Result<()> {
        let runs = self.partitioned.get(&partition).cloned().unwrap_or_default();
        let mut cursors: Vec<Cursor> =
            runs.into_values().map(|rest| Cursor { list: MarkList::default(), rest }).collect();
        let mut id = ListId { partition, sequence: 0, run: self.run };
        let mut batch = Batch::default();
        let mut after = range.after.clone();
        let mut has_more = true;

        while has_more {
            let mut page = self.repository.store.list(range.prefix, after.as_deref()).await?;
            after = page.objects.last().map(|last| last.key.clone());
            has_more = page.more && after.as_deref().is_some_and(|last| range.reaches(last));
            page.objects.retain(|listed| range.reaches(&listed.key));
            let listed_keys = page.objects.len();

            for listed in page.objects {
                let object = seen(listed);
                if !self.is_unneeded(needed, &object) {
                    continue;
                }

                for cursor in &mut cursors {
                    self.advance(cursor, &object.key).await?;
                }
                self.sort_into(&mut batch, object, &cursors);

                if batch.due.len() >= KEYS_PER_DELETE {
                    self.delete(take(&mut batch.due)).await?;
                }
                if batch.unmarked.len() >= self.list_keys_max {
                    self.publish(id.uuid(), take(&mut batch.unmarked)).await?;
                    id.sequence += 1;
                }
            }

            let marked_keys: usize = cursors.iter().map(|cursor| cursor.list.keys.len()).sum();
            self.report.lock().hold_keys(listed_keys + marked_keys + batch.due.len() + batch.unmarked.len());
        }

        self.publish(id.uuid(), batch.unmarked).await?;
        self.delete(batch.due).await?;

        // The remaining lists have no unneeded object, but may be due.
        for cursor in &cursors {
            for list in &cursor.rest {
                self.read_list(list).await?;
            }
        }
        Ok(())
    }

    fn is_unneeded(&self, needed: &Needed, object: &Seen) -> bool {
        let verdict = needed.judge(object);
        self.report.lock().add(object, verdict);
        verdict == Verdict::Unneeded
    }

    /// Moves on to the list that can hold `key`.
    async fn advance(&self, cursor: &mut Cursor, key: &str) -> Result<()> {
        while cursor.list.keys.last().is_none_or(|last| last.as_str() < key) {
            let Some(next) = cursor.rest.pop_front() else { break };
            cursor.list = self.read_list(&next).await?;
        }
        Ok(())
    }

    /// Decides on an unneeded object by the lists that hold it.
    fn sort_into(&self, batch: &mut Batch, object: Seen, cursors: &[Cursor]) {
        let lists = self.general.iter().chain(cursors.iter().map(|cursor| &cursor.list));
        let is_due = lists.filter(|list| list.keys.contains(&object.key)).map(|list| list.is_due).max();

        let mut report = self.report.lock();
        match is_due {
            Some(true) => {
                report.add_due(&object);
                batch.due.push(object);
            }
            Some(false) => count(&mut report.counts.waiting, &object),
            None if self.lease.is_some() => {
                count(&mut report.counts.waiting, &object);
                batch.unmarked.insert(object.key);
            }
            None => {}
        }
    }

    /// A list is due once it has waited long enough, both by the clock of the run that published it and by the bucket's.
    async fn read_list(&self, object: &Seen) -> Result<MarkList> {
        let found = self.repository.read_if_present(object.key.clone(), DeletionList::decode).await?;
        let Some(list) = found else { return Ok(MarkList::default()) };

        let is_due = self.now.0.saturating_sub(list.published_at.max(object.modified_at).0) >= DELETION_DELAY_US;
        if is_due {
            self.due_lists.lock().push((list.published_at, object.key.clone()));
        } else {
            self.waiting_runs.lock().insert(list.published_at);
        }
        Ok(MarkList { keys: list.keys, is_due })
    }

    /// Marks `keys` for deletion.
    async fn publish(&self, id: Uuid, keys: BTreeSet<String>) -> Result<()> {
        let Some(lease) = self.lease.filter(|_| !keys.is_empty()) else { return Ok(()) };
        lease.check()?;

        let list = DeletionList { cluster: self.repository.cluster, prune: id, published_at: self.now, keys };
        let key = list.key();
        let body = list.encode();
        let creation = self.repository.store.create(&key, body.clone()).await?;
        // An attempt whose response was lost has stored the same bytes.
        if creation == Creation::AlreadyThere && self.repository.get(&key).await? != body {
            return Err(Error::new(Class::Conflict, "PUT", key, "another prune run has the same ID"));
        }
        Ok(())
    }

    async fn delete(&self, objects: Vec<Seen>) -> Result<()> {
        let Some(lease) = self.lease else { return Ok(()) };
        for batch in objects.chunks(KEYS_PER_DELETE) {
            let keys: Vec<String> = batch.iter().map(|object| object.key.clone()).collect();
            lease.check()?;
            self.repository.store.delete_many(&keys).await?;
            for object in batch {
                count(&mut self.report.lock().counts.removed, object);
            }
        }
        Ok(())
    }
}

/// The key between the SSTables of partition `digit` and those of the one before; `None` at both ends.
fn files_boundary(digit: u8) -> Option<String> {
    (1..FILE_PARTITIONS).contains(&digit).then(|| format!("{}{digit:x}", layout::OBJECTS))
}

//! One node's restore task. It carries out the core's steps one at a time, in random order.

use std::collections::VecDeque;

use trefoil_backup::objects::LogChunkHead;
use trefoil_backup::restore::{
    Checkpoint, CheckpointFile, PointInTime, Replay, Step, TableLoad, TaskProgress, TaskState, both, chunks_to_replay,
    has_records_through, resume, vnodes_in,
};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{Direction, Fragment, Merge, Result, ScanRange, Slice, Stream, TokenRange, Vnode};
use trefoil_storage::sstable::{Access, FragmentStream, SstableMeta};
use trefoil_storage::store::Store;

use super::bucket::Bucket;
use crate::scheduler::Sim;

/// The log chunks that one step reads, at most.
const CHUNKS_PER_STEP: u64 = 30;

pub struct Task<'a> {
    pub progress: TaskProgress,
    point: PointInTime<'a>,
    checkpoint: Checkpoint,
    steps: Vec<(&'a TableLoad, Step)>,
    chunks: VecDeque<&'a LogChunkHead>,
    replay: Replay<'a>,
}

impl<'a> Task<'a> {
    pub fn start(sim: &mut Sim, point: PointInTime<'a>, loads: &'a [TableLoad], file: &CheckpointFile) -> Task<'a> {
        let stored = file.read().unwrap();
        (!stored.logs.is_empty() && !stored.is_done).then(|| sim.count("restore tasks resumed"));
        let checkpoint = resume(stored, [1; 32], true);
        let steps =
            loads.iter().flat_map(|load| load.steps(point, &checkpoint).into_iter().map(move |step| (load, step)));
        let state = if checkpoint.is_done { TaskState::Done } else { TaskState::Running };
        Task {
            progress: TaskProgress { state, bytes_loaded: 0 },
            point,
            steps: steps.collect(),
            chunks: chunks_to_replay(point, loads, &checkpoint).into(),
            replay: Replay::new(point, loads),
            checkpoint,
        }
    }

    /// Whether the checkpoint is in the middle of some log.
    pub fn is_replaying(&self) -> bool {
        self.chunks.front().is_some_and(|next| self.checkpoint.logs.contains_key(&next.node))
    }

    pub fn step(&mut self, sim: &mut Sim, store: &Store, file: &CheckpointFile) -> Result<()> {
        if !self.steps.is_empty() && (self.chunks.is_empty() || !sim.random.one_in(3)) {
            let (load, step) = self.steps.swap_remove(sim.random.below(self.steps.len() as u64) as usize);
            sim.count(if matches!(step, Step::Copy(_)) { "restored files copied" } else { "restored vnodes merged" });
            let files = Task::write(self.point, &sim.backups.bucket, store, load, &step)?;
            self.progress.bytes_loaded += files.iter().map(|file| file.bytes).sum::<u64>();
            store.load(load.table, files)?;
            load.record(&step, &mut self.checkpoint);
        } else if !self.chunks.is_empty() {
            let count = 1 + sim.random.below(CHUNKS_PER_STEP.min(self.chunks.len() as u64)) as usize;
            for head in self.chunks.drain(..count) {
                if has_records_through(head, self.point.at) {
                    self.replay.apply(&sim.backups.bucket.chunk(head.node, head.number), |_| Ok(()))?;
                }
                self.replay.pass(head);
            }
            // The memtables never fill here, so the seed decides when they are flushed.
            if !self.chunks.is_empty() && sim.random.one_in(2) {
                return Ok(());
            }
            self.replay.flush(store, |bytes| self.progress.bytes_loaded += bytes)?;
            self.replay.record(&mut self.checkpoint);
        } else {
            self.checkpoint.is_done = true;
        }
        file.write(&self.checkpoint)?;
        if self.checkpoint.is_done {
            self.progress.state = TaskState::Done;
        }
        Ok(())
    }

    pub fn write(
        point: PointInTime<'_>,
        bucket: &Bucket,
        store: &Store,
        load: &TableLoad,
        step: &Step,
    ) -> Result<Vec<SstableMeta>> {
        let loader = store.loader(load.table)?;
        match step {
            Step::Copy(extract) => {
                let object = &bucket.objects[&extract.file.key()];
                let copied = loader.copy(&bucket.sstable(&extract.file)?, &extract.tokens, |parts| {
                    Ok(parts.into_iter().map(|part| Ok(object.slice(part.start as usize..part.end as usize))))
                });
                Ok(copied?.into_iter().collect())
            }
            Step::Merge(group) => {
                loader.write(&mut Task::merged(point, bucket, load, group)?, &load.expected().unwrap())
            }
        }
    }

    pub fn merged(point: PointInTime<'_>, bucket: &Bucket, load: &TableLoad, group: &[Vnode]) -> Result<Concatenated> {
        let (bits, mut merges) = (point.state.ring().vnode_bits(), VecDeque::new());
        for range in load.ranges(group) {
            for vnode in vnodes_in(bits, range) {
                let scans = load.copies.files(point, vnode, TokenRange::ALL).map(|file| {
                    let scan = ScanRange { after: None, tokens: both(bits.range(vnode), range) };
                    bucket.sstable(file)?.scan(scan, &[Slice::all()], Direction::Forward, Access::Disk)
                });
                merges.push_back(Merge::new(scans.collect::<Result<Vec<_>>>()?, Direction::Forward));
            }
        }
        Ok(Concatenated(merges))
    }
}

pub struct Concatenated(VecDeque<Merge<EncodedRow, FragmentStream>>);

impl Stream<EncodedRow> for Concatenated {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        while let Some(first) = self.0.front_mut() {
            if let Some(fragment) = first.next()? {
                return Ok(Some(fragment));
            }
            self.0.pop_front();
        }
        Ok(None)
    }
}

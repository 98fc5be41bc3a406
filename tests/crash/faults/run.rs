//! One store that works through a script, meets its fault, and is held to what it has said.

use std::path::Path;

use trefoil_model::Vnode;
use trefoil_storage::snapshot::Cause;
use trefoil_storage::sstable::{BlockCache, Sstable};
use trefoil_storage::store::SnapshotScope;
use trefoil_storage::vfs::faulty::FaultyVfs;

use super::*;

/// After so many steps behind the fault everything is looked at.
const WATCHED: u32 = 4;

/// Takes the place of the second table.
const SUCCESSOR: TableId = TableId(Uuid::from_u128(3));

/// What is known of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It was refused; the log may hold it all the same.
    Unknown,
    /// Inserted, not known to be durable.
    Visible,
    Acknowledged,
    /// It must never be seen.
    Void,
}

/// A store and everything that must be true of it.
pub(super) struct Run {
    pub(super) memory: MemoryVfs,
    pub(super) vfs: FaultyVfs,
    store: Option<Store>,
    tables: [TableId; 2],
    writes: Vec<(Write, Fate)>,
    /// Selects the format of new files, and changes at each start.
    format_seed: u64,
    random: Random,
    fault: Option<(Operation, u64, Failure)>,
    then: Then,
    /// What is to happen with the fault has happened.
    is_settled: bool,
    /// Steps after which everything is looked at again.
    watched: u32,
    /// Snapshots that are there, with what was seen when they were made.
    snapshots: BTreeMap<String, Data>,
    snapshots_made: usize,
    /// The power goes at some call, not yet met.
    is_power_doomed: bool,
}

impl Run {
    pub(super) fn new(seed: u64, fault: Option<(Operation, u64, Failure)>, then: Then) -> Run {
        let memory = MemoryVfs::new();
        let vfs = FaultyVfs::new(Arc::new(memory.clone()));
        match fault {
            Some((operation, nth, Failure::Planned(fault))) => vfs.fail(operation, nth, fault),
            Some((_, nth, Failure::LostSync(seed))) => memory.fail_sync(nth, seed),
            None => {}
        }
        let (random, writes) = (Random(seed), Vec::new());
        let tables = TABLES;
        let (store, is_settled, watched) = (None, false, 0);
        let (snapshots, snapshots_made, is_power_doomed) = (BTreeMap::new(), 0, false);
        Run {
            memory,
            vfs,
            store,
            tables,
            writes,
            format_seed: seed,
            random,
            fault,
            then,
            is_settled,
            watched,
            snapshots,
            snapshots_made,
            is_power_doomed,
        }
    }

    /// One whose power goes at a call of the file system, counted from 1.
    pub(super) fn losing_power(seed: u64, at: u64) -> Run {
        let run = Run::new(seed, None, Then::GoesOn);
        run.memory.power_off_at(at);
        Run { is_power_doomed: true, ..run }
    }

    fn is_met(&self) -> bool {
        self.fault.is_some_and(|(operation, nth, _)| self.vfs.calls(operation) >= nth)
    }

    pub(super) fn work(&mut self, script: &[Step]) {
        self.step(Step::Restart);
        for step in script {
            self.step(*step);
        }
        self.lose_power();
        let report = Stopped::open(Arc::new(self.memory.clone()), Path::new("/node")).unwrap().check();
        assert!(report.findings.is_empty(), "{:?}", report.findings);
        self.step(Step::Restart);
        self.step(Step::Commit);
        self.step(Step::Flush);
        self.store().table_lifecycle().let_go(1).unwrap();
        self.check();
        self.check_snapshots();
        self.check_files();
    }

    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    /// Takes a step; if it meets the fault it may fail once, and once more if the log has failed.
    pub(super) fn step(&mut self, step: Step) {
        if let Err(error) = self.attempt(step) {
            if std::mem::replace(&mut self.is_power_doomed, false) {
                return self.recover(step);
            }
            assert!(self.is_met() && !self.is_settled, "{step:?} failed without a fault: {error}");
            self.settle(step);
            // The log says so itself if it needs a restart, and it needs none but for a failed sync.
            if let Some(Err(error)) = self.store.as_ref().map(Store::sync) {
                assert!(matches!(error, Error::LogFailed { .. }), "{error}");
                assert!(
                    matches!(self.fault, Some((Operation::Sync, ..))),
                    "the log has failed without a sync: {error}"
                );
                self.refuses_writes();
                self.restart();
            }
            if let Err(error) = self.attempt(step) {
                panic!("{step:?} does not succeed after the fault: {error}");
            }
        } else if self.is_met() && !self.is_settled {
            self.settle(step);
        }
        // Before the fault all is as in the run without one, and long after it the script reads now and then.
        if self.watched > 0 {
            self.watched -= 1;
            self.check();
            if self.watched == 0 && self.then == Then::LosesPowerLater {
                self.lose_power();
                self.restart();
            }
        }
    }

    /// What the device did not give once, a file or a snapshot, is out of use until a start reads it whole.
    fn take_back(&mut self) {
        let lacks =
            |store: &Store| !store.quarantines().quarantined().is_empty() || !store.snapshots().damaged.is_empty();
        if !self.store.as_ref().is_some_and(lacks) {
            return;
        }
        assert!(matches!(self.fault, Some((_, _, Failure::Planned(Fault::Device)))), "{:?}", self.fault);
        self.restart();
        assert!(!self.store.as_ref().is_some_and(lacks));
    }

    /// The power went in `step`.
    fn recover(&mut self, step: Step) {
        if matches!(step, Step::DropTable) {
            // The schema says so, whatever came of it here.
            self.tables = [TABLES[0], SUCCESSOR];
        }
        self.lose_power();
        let directory = Path::new("/node");
        if Stopped::is_at(&self.memory, directory).unwrap() {
            let report = Stopped::open(Arc::new(self.memory.clone()), directory).unwrap().check();
            assert!(report.findings.is_empty(), "{:?}", report.findings);
        }
        self.restart();
        self.check();
        self.attempt(step).unwrap();
    }

    /// The fault was met in `step`.
    fn settle(&mut self, step: Step) {
        self.is_settled = true;
        self.watched = WATCHED;
        self.take_back();
        if self.store.is_some() {
            self.check();
        }
        if matches!(step, Step::DropTable) && matches!(self.then, Then::Restarts | Then::LosesPower) {
            // The schema says so, whatever came of it here.
            self.tables = [TABLES[0], SUCCESSOR];
        }
        match self.then {
            Then::GoesOn | Then::LosesPowerLater => {}
            Then::Restarts => self.restart(),
            Then::LosesPower => {
                self.lose_power();
                self.restart();
            }
        }
    }

    pub(super) fn attempt(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Commit => self.write(Step::Commit),
            Step::Periodic => self.write(Step::Periodic),
            Step::Sync => self.store().sync().map(drop),
            Step::PrepareLog => self.store().log_writer().prepare_log(&mut || ()),
            Step::FlushNext => self.store().flusher().flush_next().map(drop),
            Step::Flush => self.store().flush(None),
            Step::Compact => self.store().compactor().compact_next(0, &Unpaced).map(drop),
            Step::Purge => self.purge(),
            Step::Snapshot => self.make_snapshot(),
            Step::RemoveSnapshot => self.remove_snapshot(),
            Step::DropTable => {
                let tables = [TABLES[0], SUCCESSOR];
                self.store().table_lifecycle().set_tables(&specs(tables))?;
                self.tables = tables;
                self.store().table_lifecycle().let_go(1)
            }
            Step::Read => {
                self.check();
                self.check_snapshots();
                Ok(())
            }
            Step::Close => self.store().close(),
            Step::Restart => self.try_open(),
        }
    }

    fn write(&mut self, mode: Step) -> Result<()> {
        let first = self.writes.len();
        for _ in 0..3 {
            self.writes.push((Write::any(&mut self.random, self.tables), Fate::Unknown));
        }
        let records: Vec<_> = self.writes[first..]
            .iter()
            .zip(first as u64 + 1..)
            .map(|((write, _), number)| write.record(number))
            .collect();
        let mut ends = Vec::new();
        let store = self.store.as_ref().unwrap();
        store.append(&records, &mut ends)?;
        // Now that others stand where they might have stood, those that were refused are gone for good.
        for (_, fate) in self.writes[..first].iter_mut().filter(|(_, fate)| *fate == Fate::Unknown) {
            *fate = Fate::Void;
        }
        if matches!(mode, Step::Commit) {
            store.sync()?;
        }
        for (record, end) in records.iter().zip(&ends) {
            store.insert(record, *end)?;
        }
        let fate = if matches!(mode, Step::Commit) { Fate::Acknowledged } else { Fate::Visible };
        self.writes[first..].iter_mut().for_each(|(_, present)| *present = fate);
        Ok(())
    }

    /// What comes later has later timestamps: so nothing can arrive that one of the deletions would have covered.
    fn purge(&self) -> Result<()> {
        let store = self.store();
        store.flush(None)?;
        let through = Stamp(i64::from(specs(self.tables)[0].lateness_s) * 1_000_000 + self.writes.len() as i64 + 1);
        store.purge_rules().raise_purged_through(&[0, 1].map(|vnode| (KeyspaceId(1), Vnode(vnode), through)))?;
        self.tables.iter().try_for_each(|table| store.merger().compact_table(*table, 0, &Unpaced))
    }

    /// Deletions in files.
    pub(super) fn tombstones(&self) -> u64 {
        let data = Path::new("/node/data");
        let open = |name: &String| Sstable::open(&self.memory, &data.join(name), Arc::new(BlockCache::new(0))).unwrap();
        self.memory.list(data).unwrap().iter().map(|name| open(name).stats().tombstones).sum()
    }

    fn make_snapshot(&mut self) -> Result<()> {
        let name = format!("snapshot {}", self.snapshots_made);
        let seen = self.seen_in(&self.tables);
        // One that failed may be there after a restart; it is whole then.
        if !self.store().snapshots().whole.values().any(|snapshot| snapshot.name == name) {
            self.store().snapshotter().create_snapshot(&name, SnapshotScope::All, 1)?;
        }
        self.snapshots_made += 1;
        self.snapshots.insert(name, seen);
        Ok(())
    }

    fn remove_snapshot(&mut self) -> Result<()> {
        let Some(name) = self.snapshots.keys().next().cloned() else { return Ok(()) };
        self.store().snapshotter().remove_snapshot(&name)?;
        self.snapshots.remove(&name);
        Ok(())
    }

    /// What was inserted into these tables.
    fn seen_in(&self, tables: &[TableId]) -> Data {
        let mut data = Data::new();
        for ((write, fate), number) in self.writes.iter().zip(1..) {
            if matches!(fate, Fate::Acknowledged | Fate::Visible) && tables.contains(&write.place.0) {
                write.apply(number, &mut data);
            }
        }
        data
    }

    /// Each snapshot holds what it must, and there is none that nobody made.
    fn check_snapshots(&self) {
        let list = self.store().snapshots();
        assert!(list.damaged.is_empty(), "{:?}", list.damaged);
        let (asked, own): (Vec<_>, Vec<_>) =
            list.whole.values().partition(|snapshot| snapshot.cause == Cause::Operator);
        let names: Vec<&String> = asked.iter().map(|snapshot| &snapshot.name).collect();
        assert!(names.len() == self.snapshots.len(), "{names:?}");
        for snapshot in asked {
            assert_eq!(kept::read(&self.memory, snapshot), self.snapshots[&snapshot.name], "{}", snapshot.name);
        }
        let dropped = self.seen_in(&TABLES[1..]);
        if self.tables == TABLES || self.store().has_leaving() {
            assert!(own.is_empty() || self.store().has_leaving(), "{own:?}");
        } else if !dropped.is_empty() {
            let [snapshot] = own[..] else { panic!("the dropped table is kept {} times", own.len()) };
            assert_eq!(kept::read(&self.memory, snapshot), dropped);
        }
    }

    fn refuses_writes(&self) {
        let record = Write::any(&mut Random(1), self.tables).record(1);
        let writes = self.vfs.calls(Operation::Write);
        let refused = self.store().append(&[record], &mut Vec::new());
        assert!(matches!(refused, Err(Error::LogFailed { .. })), "{refused:?}");
        assert_eq!(self.vfs.calls(Operation::Write), writes);
    }

    fn lose_power(&mut self) {
        self.store = None;
        self.memory.crash(self.random.below(u64::MAX));
    }

    /// Stops without closing anything, as a killed process does, and starts again, where the fault may be met.
    fn restart(&mut self) {
        self.step_open().unwrap();
    }

    fn step_open(&mut self) -> Result<()> {
        let was_met = self.is_met();
        match self.try_open() {
            Err(_) if !was_met && self.is_met() => self.try_open(),
            outcome => outcome,
        }
    }

    fn try_open(&mut self) -> Result<()> {
        self.store = None;
        let store = in_format_of(self.format_seed, open_on(Arc::new(self.vfs.clone()), self.tables)?);
        self.format_seed += 1;
        self.resolve(&store);
        self.store = Some(store);
        Ok(())
    }

    /// What an open store has found: all that was acknowledged, nothing that is void, and of the rest what it says.
    fn resolve(&mut self, store: &Store) {
        let names = received_names(store);
        for ((_, fate), number) in self.writes.iter_mut().zip(1..) {
            *fate = match (*fate, names.binary_search(&number).is_ok()) {
                (Fate::Acknowledged, false) => panic!("write {number} was acknowledged and is lost"),
                (Fate::Void, true) => panic!("write {number} was refused and has come back"),
                (_, true) => Fate::Acknowledged,
                (_, false) => Fate::Void,
            };
        }
        assert!(names.last().is_none_or(|last| *last <= self.writes.len() as u64), "names were invented: {names:?}");
    }

    /// Reads answer what was inserted, and what is told is durable.
    pub(super) fn check(&mut self) {
        let was_met = self.is_met();
        let read = match read_tables(self.store(), self.tables) {
            Err(error) => {
                assert!(!was_met && self.is_met(), "a read failed without a fault: {error}");
                self.take_back();
                read_tables(self.store(), self.tables).unwrap()
            }
            Ok(read) => read,
        };
        let names = received_names(self.store());
        let mut data = Data::new();
        for ((write, fate), number) in self.writes.iter_mut().zip(1..) {
            let is_reported = names.binary_search(&number).is_ok();
            match fate {
                Fate::Acknowledged => assert!(is_reported, "write {number} is not told any more"),
                Fate::Visible if is_reported => *fate = Fate::Acknowledged,
                Fate::Visible => {}
                Fate::Unknown | Fate::Void => assert!(!is_reported, "write {number} is told and was refused"),
            }
            let is_seen = matches!(fate, Fate::Acknowledged | Fate::Visible);
            if is_seen && self.tables.contains(&write.place.0) {
                write.apply(number, &mut data);
            }
        }
        assert_eq!(read, data);
    }

    pub(super) fn files(&self) -> Vec<String> {
        ["/node", "/node/data", "/node/log"]
            .iter()
            .flat_map(|path| self.memory.list(Path::new(path)).unwrap())
            .collect()
    }

    /// Nothing is left lying about.
    fn check_files(&self) {
        let data = self.memory.list(Path::new("/node/data")).unwrap();
        assert_eq!(data.len() as u64, self.store().status().sstables, "{data:?}");
        let log = self.memory.list(Path::new("/node/log")).unwrap();
        assert!(!log.iter().any(|name| name.ends_with(".new")), "{log:?}");
        let snapshots = Path::new("/node/snapshots");
        let kept =
            if self.memory.exists(snapshots).unwrap() { self.memory.list(snapshots).unwrap() } else { Vec::new() };
        assert_eq!(kept.len() as u64, self.store().status().snapshots, "{kept:?}");
    }
}

//! A node's disk and system clock, controlled through a file that `machine.c` maps into the node.
//!
//! For power loss, that library journals what each write replaces, and each sync. Changes of directories count as
//! durable at once; `tests/crash` covers their loss.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::{Buf, Bytes};
use rand::RngExt;

use crate::simulator;
use crate::swarm::{Random, Swarm, Switch};

const KNOB_BYTES: u64 = 8;
const SECTOR_BYTES: u64 = 512;

/// All are 0 on a healthy machine.
#[derive(Debug, Clone, Copy)]
pub enum Knob {
    /// Delays each read and sync.
    SlowMs,
    IsHung,
    StallsSyncs,
    /// No file can grow.
    IsFull,
    SkewUs,
    StepUs,
    IsJournaled,
    JournalBytes,
}

pub struct Machine {
    directory: PathBuf,
    knobs: File,
}

/// A write in the journal.
struct Write {
    position: u64,
    inode: u64,
    offset: u64,
    length: u64,
    old_size: u64,
    replaced: Bytes,
}

/// Builds the library in `directory`, and returns its path.
pub fn compile_preload(directory: &Path) -> PathBuf {
    let source = directory.join("machine.c");
    let library = directory.join("machine.so");
    fs::write(&source, include_str!("machine.c")).unwrap();

    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-U_FORTIFY_SOURCE", "-o"])
        .args([&library, &source])
        .args(["-ldl", "-pthread"]);
    let compiled = cc.output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    library
}

impl Machine {
    pub(super) fn new(node_directory: &Path, swarm: &Swarm) -> Machine {
        let directory = node_directory.join("machine");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("journal"), "").unwrap();

        let machine = Machine { knobs: File::create_new(directory.join("knobs")).unwrap(), directory };
        machine.set(Knob::IsJournaled, swarm.is_on(Switch::PowerLoss).into());
        machine.set(Knob::JournalBytes, 0);
        machine
    }

    pub(super) fn variables(&self, preload: &Path) -> [(&'static str, String); 2] {
        [("LD_PRELOAD", simulator::preload(&[preload])), ("WORLD_MACHINE", self.directory.display().to_string())]
    }

    pub fn set(&self, knob: Knob, value: i64) {
        self.knobs.write_all_at(&value.to_ne_bytes(), knob as u64 * KNOB_BYTES).unwrap();
    }

    /// Call it after a kill. Each file keeps some of its first unsynced writes, or none, and the next may be torn.
    /// Returns the number of writes that were lost.
    pub fn lose_unsynced_writes(&self, random: &mut Random) -> usize {
        let mut lost_count = 0;
        for writes in self.unsynced_writes() {
            let path = self.directory.join(format!("{:020}", writes[0].inode));
            let file = File::options().write(true).open(path).unwrap();
            let kept_count = if random.random() { 0 } else { random.random_range(0..writes.len()) };

            let (torn, later) = writes[kept_count..].split_first().unwrap();
            later.iter().rev().for_each(|write| write.undo(&file, 0));
            let boundary = (torn.offset + random.random_range(0..=torn.length)) / SECTOR_BYTES * SECTOR_BYTES;
            torn.undo(&file, boundary.saturating_sub(torn.offset));
            lost_count += 1 + later.len();
        }

        self.set(Knob::JournalBytes, 0);
        lost_count
    }

    /// For each file that has any, oldest first.
    fn unsynced_writes(&self) -> Vec<Vec<Write>> {
        let mut end = [0; KNOB_BYTES as usize];
        self.knobs.read_exact_at(&mut end, Knob::JournalBytes as u64 * KNOB_BYTES).unwrap();
        let end = u64::from_ne_bytes(end);
        let mut journal = Bytes::from(fs::read(self.directory.join("journal")).unwrap()).slice(..end as usize);

        let mut files = BTreeMap::<u64, Vec<Write>>::new();
        let mut numbers = BTreeMap::new();
        while journal.has_remaining() {
            let position = end - journal.len() as u64;
            let [is_sync, inode, offset, length, old_size, replaced] = std::array::from_fn(|_| journal.get_u64_ne());
            let replaced = journal.split_to(replaced as usize);

            // Inode numbers differ between runs, so a file is numbered by the position of its first write.
            if is_sync == 0 {
                let writes = files.entry(*numbers.entry(inode).or_insert(position)).or_default();
                writes.push(Write { position, inode, offset, length, old_size, replaced });
            } else if let Some(writes) = numbers.get(&inode).and_then(|number| files.get_mut(number)) {
                writes.retain(|write| write.position >= offset);
            }
        }
        files.into_values().filter(|writes| !writes.is_empty()).collect()
    }
}

impl Write {
    fn undo(&self, file: &File, kept_bytes: u64) {
        let from = self.offset + kept_bytes;
        file.write_all_at(self.replaced.get(kept_bytes as usize..).unwrap_or_default(), from).unwrap();
        file.set_len(if kept_bytes == 0 { self.old_size } else { self.old_size.max(from) }).unwrap();
    }
}

/// It runs itself a second time, under the library, to make the writes.
#[test]
fn a_power_loss_takes_unsynced_writes_and_no_others() {
    if std::env::var_os("WORLD_MACHINE").is_some() {
        let file = File::create_new("before").unwrap();
        file.write_all_at(b"synced", 0).unwrap();
        file.sync_data().unwrap();
        file.write_all_at(b"overwritten and longer", 2).unwrap();
        return fs::rename("before", "after").unwrap();
    }

    let directory = tempfile::tempdir().unwrap();
    let swarm = Swarm { on: "PowerLoss".parse().unwrap(), ..Swarm::draw(1) };
    let machine = Machine::new(directory.path(), &swarm);

    let mut writer = Command::new(std::env::current_exe().unwrap());
    writer
        .arg("a_power_loss_takes")
        .current_dir(&directory)
        .envs(machine.variables(&compile_preload(directory.path())));
    assert!(writer.output().unwrap().status.success());

    assert_eq!(machine.lose_unsynced_writes(&mut swarm.random("loss")), 1);
    assert_eq!(fs::read(directory.path().join("after")).unwrap(), b"synced");
}

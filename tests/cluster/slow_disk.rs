//! A disk that is slow when a test wants it to be: its calls of the C library are made to wait, in a process that does not
//! know of it. And what a node with such a disk is to the others: slow, and not dead.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use trefoil_proto::v1::Consistency::{All, Quorum};
use trefoil_proto::v1::MutateRequest;

use crate::backpressure::alarm;
use crate::cluster::Cluster;
use crate::door::options;
use crate::process::Settings;
use crate::replication::delete_request;
use crate::topology::no_alarms;
use crate::wait::until;

const SOURCE: &str = include_str!("slow_disk.c");

/// What makes the disk of one process slow.
pub struct SlowDisk {
    library: PathBuf,
    /// How much longer each call takes: milliseconds, four bytes.
    longer: PathBuf,
}

impl SlowDisk {
    /// Compiles the library into `directory` with `cc`, which the build needs anyway.
    pub fn make(directory: &Path) -> SlowDisk {
        let (source, library) = (directory.join("slow_disk.c"), directory.join("slow_disk.so"));
        let disk = SlowDisk { library, longer: directory.join("slow_disk") };
        fs::write(&source, SOURCE).unwrap();
        fs::write(&disk.longer, 0u32.to_ne_bytes()).unwrap();
        let compiler = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&disk.library, &source])
            .arg("-ldl")
            .output()
            .expect("a C compiler named cc");
        assert!(compiler.status.success(), "{}", String::from_utf8_lossy(&compiler.stderr));
        disk
    }

    /// What a process needs in its environment to have it.
    pub fn variables(&self) -> [(String, String); 2] {
        let text = |path: &Path| path.to_str().unwrap().to_owned();
        [("LD_PRELOAD".to_owned(), text(&self.library)), ("TREFOIL_SLOW_DISK".to_owned(), text(&self.longer))]
    }

    /// Sets the delay of each call, in whole milliseconds. It also applies to the calls that are waiting.
    pub fn takes(&self, longer: Duration) {
        let ms = longer.as_millis() as u32;
        OpenOptions::new().write(true).open(&self.longer).unwrap().write_all_at(&ms.to_ne_bytes(), 0).unwrap();
    }

    /// No call returns until the next [`SlowDisk::takes`]. Unlike a paused node, this one stays alive to its peers.
    pub fn hang(&self) {
        self.takes(Duration::from_millis(u32::MAX.into()));
    }
}

const LONGER: Duration = Duration::from_millis(200);

/// Requests at QUORUM succeed while its disk hangs. A write at ALL waits for it, so it is not taken for dead.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_with_a_slow_disk_is_waited_for_by_nobody_who_need_not() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(3).use_slow_disk();
    cluster.begin().await;
    cluster.door(1).write(0, 0, All).await.unwrap();
    cluster.node(3).slow_disk().hang();
    let rounds = 40_i64;
    for round in 1..=rounds {
        let by = cluster.door(1 + round as u32 % 2);
        by.write(round, round, Quorum).await.unwrap();
        assert_eq!(by.read(round, Quorum).await.unwrap(), Some(round));
    }
    cluster.node(3).slow_disk().takes(LONGER);
    let begun = Instant::now();
    cluster.door(1).write(0, 1, All).await.unwrap();
    assert!(begun.elapsed() >= LONGER, "its disk is slow: {:?}", begun.elapsed());
    cluster.settled().await;
    cluster.node(3).slow_disk().takes(Duration::ZERO);
    for round in 1..=rounds {
        assert_eq!(cluster.door(3).read(round, All).await.unwrap(), Some(round));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_node_with_a_hung_disk_answers_and_names_the_cause() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(3).use_slow_disk();
    cluster.begin().await;
    // An SSTable with only a tombstone, for which compaction consults the log.
    cluster.door(1).mutate(MutateRequest { options: options(All), ..delete_request(1) }).await.unwrap();
    cluster.door(3).flush(3).await;
    cluster.node(3).slow_disk().hang();
    cluster.door(1).write(0, 0, Quorum).await.unwrap();
    let message = until("the alarm is raised", async || alarm(&cluster, 3, "storage_stalled").await).await;
    assert!(message.contains("s for the disk; check the disk"), "{message}");
    assert!(cluster.node(3).get("/metrics").await.unwrap().contains("\ntrefoil_log_bytes "));
    cluster.node(3).slow_disk().takes(Duration::ZERO);
    no_alarms(&cluster).await;
}

/// Whether the file system of the nodes' directories supports `RWF_NOWAIT`. ext4 and XFS do, and tmpfs does not.
#[cfg(target_os = "linux")]
fn reads_without_waiting() -> bool {
    let (file, mut byte) = (tempfile::tempfile().unwrap(), [0]);
    file.write_all_at(b"x", 0).unwrap();
    rustix::io::preadv2(&file, &mut [std::io::IoSliceMut::new(&mut byte)], 0, rustix::io::ReadWriteFlags::NOWAIT)
        .is_ok()
}

#[cfg(not(target_os = "linux"))]
fn reads_without_waiting() -> bool {
    false
}

/// A reader thread would hang. Without `RWF_NOWAIT` one must serve the reads, so the disk stays as it is.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn rows_in_the_page_cache_need_no_reader_thread() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    cluster.node_mut(2).use_slow_disk();
    cluster.node_mut(3).use_slow_disk();
    cluster.node_mut(3).set_variable("TREFOIL_STORAGE_DISK_ACCESS_MODE", "mmap");
    cluster.begin().await;
    let door = cluster.door(1);
    for first in (0..2_000).step_by(100) {
        try_join_all((first..first + 100).map(|key| door.write(key, key, All))).await.unwrap();
    }
    let check = async |node: u32, hangs: bool| {
        door.flush(node).await;
        if hangs {
            cluster.node(node).slow_disk().hang();
        }
        for key in (0..2_000).step_by(50) {
            assert_eq!(door.read(key, All).await.unwrap(), Some(key), "node {node}");
        }
        cluster.node(node).slow_disk().takes(Duration::ZERO);
    };
    check(2, reads_without_waiting()).await;
    check(3, true).await;
}

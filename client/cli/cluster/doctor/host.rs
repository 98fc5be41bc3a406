//! Checks of the host that the command runs on. None of them needs a running node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};
use trefoil_driver::Tls;
use trefoil_driver::certs::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, format_time, now_s, read_certificates};

use super::finding::{self, Finding, Severity, Verdict};

const SUBJECT: &str = "this host";
/// The number of fsync calls whose median is reported.
const SYNCS: usize = 9;
/// A slower fsync is a warning: every durable write waits for one.
const SYNC_WARN: Duration = Duration::from_millis(20);

/// Whether the kernel's clock is synchronized, according to systemd.
pub(super) fn clock() -> Finding {
    let asked = Command::new("timedatectl").args(["show", "--value", "--property=NTPSynchronized"]).output();
    let (severity, message) = match asked.as_ref().map(|output| output.stdout.trim_ascii()) {
        Ok(b"yes") => (Severity::Ok, "the clock is synchronized"),
        Ok(b"no") => (Severity::Warning, "the clock is not synchronized; run an NTP client such as chrony"),
        _ => (Severity::Skipped, "timedatectl cannot say whether the clock is synchronized"),
    };
    Finding::new("clock", SUBJECT, (severity, message.to_owned()))
}

/// The limit that a node would get if it were started from this shell.
pub(super) fn descriptors() -> Finding {
    let (severity, message) = finding::descriptors(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX));
    Finding::new("descriptors", SUBJECT, (severity, format!("a node started from this shell {message}")))
}

/// The free space, the kind of file system and the fsync latency of a data directory.
pub(super) fn disk(directory: &Path) -> Vec<Finding> {
    let verdicts = match rustix::fs::statvfs(directory) {
        Ok(space) => {
            // As in `df`, reserved blocks count as neither used nor free.
            let usable = space.f_blocks.saturating_sub(space.f_bfree).saturating_add(space.f_bavail);
            let [free, total] = [space.f_bavail, usable].map(|blocks| blocks.saturating_mul(space.f_frsize));
            vec![finding::disk_space(free, total), volatility(directory).unwrap_or_else(|| sync_latency(directory))]
        }
        Err(error) => vec![(Severity::Failed, format!("{error}; create it, or pass --data-dir"))],
    };
    let named = |(severity, message)| (severity, format!("{}: {message}", directory.display()));
    verdicts.into_iter().map(|verdict| Finding::new("disk", SUBJECT, named(verdict))).collect()
}

/// A failure if the file system is in memory.
#[cfg(target_os = "linux")]
fn volatility(directory: &Path) -> Option<Verdict> {
    const TMPFS_AND_RAMFS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    let magic = rustix::fs::statfs(directory).ok()?.f_type as u32;
    let message = "is in memory, so a reboot would lose the data; use a disk";
    TMPFS_AND_RAMFS.contains(&magic).then(|| (Severity::Failed, message.to_owned()))
}

#[cfg(not(target_os = "linux"))]
fn volatility(_: &Path) -> Option<Verdict> {
    None
}

fn sync_latency(directory: &Path) -> Verdict {
    match median_sync(directory) {
        Ok(median) if median > SYNC_WARN => {
            (Severity::Warning, format!("an fsync takes {median:.1?}, and so will each durable write; use an SSD"))
        }
        Ok(median) => (Severity::Ok, format!("an fsync takes {median:.1?}")),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            (Severity::Skipped, "no permission to time an fsync; run this as the node's user".to_owned())
        }
        Err(error) => (Severity::Failed, format!("cannot write and sync a file: {error}")),
    }
}

fn median_sync(directory: &Path) -> io::Result<Duration> {
    let path = directory.join(format!(".doctor-{}", uuid::Uuid::new_v4()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;

    let mut times = [Duration::ZERO; SYNCS];
    for time in &mut times {
        file.write_all(&[0; 4_096])?;
        let started = Instant::now();
        file.sync_data()?;
        *time = started.elapsed();
    }

    times.sort_unstable();
    Ok(times[SYNCS / 2])
}

/// Whether the files of a TLS directory fit together, are valid now, and keep their key private.
pub(super) fn certificates(directory: &Path) -> Vec<Finding> {
    let found = |verdict| Finding::new("certificate", SUBJECT, verdict);
    if let Err(error) = Tls::from_directory(directory) {
        return vec![found((Severity::Failed, error.to_string()))];
    }

    let files = [CA_FILE, CERTIFICATE_FILE].map(|name| directory.join(name));
    let mut verdicts: Vec<Verdict> = files.iter().filter_map(|file| validity(file)).collect();
    let key = directory.join(KEY_FILE);
    if fs::metadata(&key).is_ok_and(|key| key.permissions().mode() & 0o007 != 0) {
        verdicts.push((Severity::Warning, format!("{} is open to all users; run chmod o= on it", key.display())));
    }
    verdicts.into_iter().map(found).collect()
}

/// Judges the certificates in a file by the one that expires first; `None` if there is no such file.
fn validity(file: &Path) -> Option<Verdict> {
    let name = file.display().to_string();
    let now_s = now_s();
    let certificates = match read_certificates(&fs::read(file).ok()?) {
        Ok(certificates) => certificates,
        Err(reason) => return Some((Severity::Failed, format!("{name}: {reason}"))),
    };
    let periods = || certificates.iter().map(|(_, description)| description.validity);
    Some(match periods().map(|period| period.from_s).max()? {
        from_s if from_s > now_s => {
            (Severity::Failed, format!("{name} is not valid before {}; check this host's clock", format_time(from_s)))
        }
        _ => finding::expiry(&name, periods().map(|period| period.until_s).min()?, now_s),
    })
}

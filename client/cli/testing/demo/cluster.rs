//! The `trefoild dev` cluster of the demo, as a child process in a new directory.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::terminal::error::{Error, Result};
use crate::terminal::output;

const SERVER: &str = "trefoild";

/// Three nodes and three spares. They stop when this process ends, however it does.
pub struct LocalCluster {
    process: Child,
    directory: PathBuf,
    is_temporary: bool,
    has_served: bool,
    port: u16,
}

impl LocalCluster {
    /// Starts the cluster. Its directory must be new, so that no existing cluster is changed.
    pub fn start(named: Option<&Path>, port: u16, vnodes: u32) -> Result<LocalCluster> {
        let temporary = || std::env::temp_dir().join(format!("trefoil-demo-{:08x}", rand::random::<u32>()));
        let directory = named.map_or_else(temporary, Path::to_owned);
        DirBuilder::new().mode(0o700).create(&directory).map_err(|source| match source.kind() {
            ErrorKind::AlreadyExists => {
                Error::Arguments(format!("{} exists; the demo needs a new --dir", directory.display()))
            }
            _ => Error::file("create", &directory, source),
        })?;

        // The server beside this program has the same version.
        let beside = std::env::current_exe().ok().map(|own| own.with_file_name(SERVER)).filter(|path| path.is_file());
        let mut command = Command::new(beside.unwrap_or_else(|| SERVER.into()));
        command.args(["dev", "--spares", "3", "--exit-with-stdin", "--port", &port.to_string()]);
        command.args(["--vnodes", &vnodes.to_string(), "--dir"]);
        command.arg(&directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);

        let process = command.spawn().map_err(|source| {
            let _ = fs::remove_dir(&directory);
            Error::io("start", "trefoild, which must be beside trefoil or on the PATH", source)
        })?;
        Ok(LocalCluster { process, directory, is_temporary: named.is_none(), has_served: false, port })
    }

    /// The directory of the cluster.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Waits until all nodes serve, and returns the first endpoint. Until then its port may be another cluster's.
    pub async fn until_ready(&mut self) -> Result<String> {
        let mut lines = BufReader::new(self.process.stdout.take().expect("it is piped, and read once")).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if line == "ready" {
                self.has_served = true;
                return Ok(format!("127.0.0.1:{}", self.port));
            }
        }

        let mut reason = Vec::new();
        if let Some(mut stderr) = self.process.stderr.take() {
            let _ = tokio::io::copy(&mut stderr, &mut reason).await;
        }
        Err(Error::Chaos(format!("the cluster did not start: {}", String::from_utf8_lossy(&reason).trim())))
    }

    /// Stops the nodes. A temporary directory is removed, unless its logs may explain a failure.
    pub async fn stop(self, has_failed: bool) -> Result<()> {
        let LocalCluster { process, directory, is_temporary, has_served, .. } = self;
        // Waiting closes the standard input.
        let ended = process.wait_with_output().await.map_err(|source| Error::io("stop", SERVER, source))?;

        let stopped = match ended.status.success() {
            true => Ok(()),
            false => Err(Error::Chaos(String::from_utf8_lossy(&ended.stderr).trim().to_owned())),
        };

        if is_temporary && !(has_served && (has_failed || stopped.is_err())) {
            return stopped
                .and(fs::remove_dir_all(&directory).map_err(|source| Error::file("remove", &directory, source)));
        }
        output::note(&format!("the logs and data of the nodes are in {}", directory.display()));
        stopped
    }
}

//! The command line of `trefoild serve`, and the steps from it to the settings of a node, which may join first.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::Args;

use super::ServeError;
use super::rejoin::{self, Rejoin, Unconfirmed};
use crate::bootstrap::token::{self, TOKEN_BYTES_MAX};
use crate::config::{Environment, JOINED_FILE, Sources};
use crate::join;
use crate::net::address::Address;

/// The options of `trefoild serve`. Flags override environment variables, which override the file.
#[derive(Clone, Default, Args)]
pub struct ServeOptions {
    /// The settings file (TOML); see docs/settings.md.
    ///
    /// Variables such as TREFOIL_NODE_PEER_ADDRESS override it. A node that joins needs neither.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Like --config, but the file may be missing.
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    pub config_if_present: Option<PathBuf>,
    /// The directory for the node's data. A node that has joined needs no other option to start again.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Join a running cluster as a spare, through the client address of a member; several are separated by commas.
    /// Ignored once the node has joined.
    #[arg(long, env = "TREFOIL_JOIN", value_name = "ADDRESS", value_delimiter = ',', value_parser = seed)]
    #[arg(help_heading = JOINING)]
    pub join: Vec<String>,
    /// With --join: if the cluster has retired the directory's node, erase its data and join as a new node. A directory
    /// that may have a last copy is refused instead.
    #[arg(long, env = "TREFOIL_REJOIN", help_heading = JOINING)]
    pub rejoin: bool,
    /// The output of `trefoil token create`. Other users can see arguments, so prefer the variable or --token-file.
    #[arg(long, env = "TREFOIL_JOIN_TOKEN", hide_env_values = true, help_heading = JOINING)]
    pub token: Option<String>,
    /// Read the token from this file.
    #[arg(long, value_name = "FILE", help_heading = JOINING)]
    pub token_file: Option<PathBuf>,
    /// The node's availability zone, as ZONE or REGION/ZONE.
    #[arg(long, help_heading = JOINING)]
    pub zone: Option<String>,
    /// The node's region [default: the cluster's, if it has only one]
    #[arg(long, help_heading = JOINING)]
    pub region: Option<String>,
    /// Where clients reach the node [default: port 9440 of the IP address from which it reaches the cluster; on
    /// loopback, the first free one of 9440, 9450, ...]
    #[arg(long, value_name = "HOST:PORT", help_heading = JOINING)]
    pub client_address: Option<String>,
    /// Where other nodes reach it [default: likewise, 9441]
    #[arg(long, value_name = "HOST:PORT", help_heading = JOINING)]
    pub peer_address: Option<String>,
    /// Where it serves metrics and health [default: likewise, 9442]
    #[arg(long, value_name = "HOST:PORT", help_heading = JOINING)]
    pub http_address: Option<String>,
    /// Where Cassandra drivers reach it, or `none` [default: if the cluster serves CQL, that port on the host of the
    /// client address; on loopback, the client port plus 3]
    #[arg(long, value_name = "HOST:PORT", help_heading = JOINING)]
    pub cql_address: Option<String>,
}

const JOINING: &str = "Joining";

/// For a start without any settings, which is the first thing that a new user of the image sees.
const WAYS_TO_START: &str = "\
To try Trefoil:         trefoild dev, or in a container the arguments `dev --expose`
To form a cluster:      trefoild serve --config FILE, or set TREFOIL_CLUSTER_NAME and the other variables
To join a cluster:      trefoild serve --join ADDRESS --token-file FILE --zone ZONE --data-dir DIR
docs/install.md has examples, and docs/commands.md lists all options.";

fn seed(text: &str) -> Result<String, &'static str> {
    let address = ["http://", "https://"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
    let address = Address::parse(address.trim_end_matches('/')).filter(|address| !address.is_wildcard());
    address.map(|address| address.to_string()).ok_or("expected a host and a port, such as 10.0.0.1:9440")
}

/// Runs a step for which the node's threads and log settings do not exist yet.
fn before_start<T>(step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let log = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(io::stderr().is_terminal()).finish();
    let outcome = tracing::subscriber::with_default(log, || runtime.block_on(step));

    // A name lookup that hangs must not delay the start.
    runtime.shutdown_background();
    outcome
}

impl ServeOptions {
    /// The sources of the node's settings. Joins the cluster first, if that is asked for and has not been done.
    /// Also returns a node that `--rejoin` could not ask about.
    pub(super) fn prepare(&self) -> Result<(Sources, Option<Unconfirmed>), ServeError> {
        // A file that cannot be checked, or a broken link, is reported by reading it.
        let is_missing = |file: &Path| file.symlink_metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        let optional = self.config_if_present.as_deref().filter(|file| !is_missing(file));
        let mut sources = Sources::read(self.config.as_deref().or(optional), self.environment()?)?;

        let failed = |what, reason| ServeError::Process { what, source: io::Error::other(reason) };
        let unconfirmed = self.erase_if_retired(&sources).map_err(|reason| failed("rejoin the cluster", reason))?;

        let joined = match sources.data_dir() {
            Some(directory) if join::has_identity(&directory) => self.check_can_restart(&directory),
            Some(directory) if rejoin::is_interrupted(&directory) => Err(format!(
                "{} holds the remains of a retired node; run the command with --join and --rejoin again",
                directory.display()
            )),
            Some(directory) if !self.join.is_empty() => self.join_cluster(&sources, &directory),
            Some(directory) if directory.join(JOINED_FILE).exists() => Err(format!(
                "{} holds an unfinished join, or has lost its metadata; run the command with --join again",
                directory.display()
            )),
            None if !self.join.is_empty() => Err("the data directory is missing; pass --data-dir".to_owned()),
            _ => Ok(()),
        };

        joined.map_err(|reason| failed("join the cluster", reason))?;

        if sources.name_no_cluster() {
            let absent = |file: &PathBuf| format!("{} does not exist", file.display());
            let cause = self.config_if_present.as_ref().map_or_else(|| "no --config was given".to_owned(), absent);
            return Err(failed("start a node", format!("cluster.name is missing, and {cause}\n\n{WAYS_TO_START}")));
        }
        // The settings may still name the certificate of the retired node.
        if self.rejoin {
            sources.prefer_issued_certificate();
        }
        Ok((sources, unconfirmed))
    }

    fn erase_if_retired(&self, sources: &Sources) -> Result<Option<Unconfirmed>, String> {
        if self.rejoin && self.join.is_empty() {
            return Err("--rejoin needs --join".to_owned());
        }
        let Some(directory) = sources.data_dir().filter(|_| self.rejoin) else { return Ok(None) };

        let token = self.read_token().and_then(|text| token::parse(&text));
        before_start(Rejoin { directory, seeds: self.join.clone(), token }.prepare(sources))
    }

    /// The variables of this process, overridden by the flags.
    fn environment(&self) -> Result<Environment, ServeError> {
        let failed = |what, source| ServeError::Process { what, source };
        let mut environment = Environment::of_process();
        if let Some(directory) = &self.data_dir {
            let directory = std::path::absolute(directory).map_err(|source| failed("resolve --data-dir", source))?;
            environment.set_flag("node", "data_dir", directory.into());
        }

        let mut region = self.region.as_deref();
        let mut zone = self.zone.as_deref();
        if let Some((first, second)) = zone.and_then(|zone| zone.split_once('/')) {
            if region.is_some_and(|region| region != first) {
                return Err(failed("use --zone", io::Error::other("it names another region than --region")));
            }
            (region, zone) = (Some(first), Some(second));
        }

        for (key, value) in [
            ("region", region),
            ("zone", zone),
            ("client_address", self.client_address.as_deref()),
            ("peer_address", self.peer_address.as_deref()),
            ("http_address", self.http_address.as_deref()),
            ("cql_address", self.cql_address.as_deref()),
        ] {
            if let Some(value) = value {
                environment.set_flag("node", key, value.into());
            }
        }
        Ok(environment)
    }

    fn check_can_restart(&self, directory: &Path) -> Result<(), String> {
        if self.join.is_empty() || self.rejoin || directory.join(JOINED_FILE).exists() {
            return Ok(());
        }
        Err(format!(
            "{} belongs to an initial member of a cluster; start it with its settings and without --join, or use an \
             empty directory",
            directory.display()
        ))
    }

    fn join_cluster(&self, sources: &Sources, directory: &Path) -> Result<(), String> {
        let token = self.read_token()?;
        before_start(join::join(sources, directory, &self.join, &token))
    }

    fn read_token(&self) -> Result<String, String> {
        let Some(file) = &self.token_file else {
            let missing = "the token is missing; pass --token-file or --token, or set TREFOIL_JOIN_TOKEN";
            return self.token.clone().ok_or_else(|| missing.to_owned());
        };
        let mut text = String::new();
        let read = File::open(file).and_then(|file| file.take(TOKEN_BYTES_MAX as u64 + 1).read_to_string(&mut text));
        read.map(|_| text).map_err(|error| format!("cannot read the token in {}: {error}", file.display()))
    }
}

//! The options that the subcommands share.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::{Args, value_parser};
use trefoil_driver::Consistency;

use crate::args::consistency;
use crate::args::part::PartOf;
use crate::data::schema::apply::region_pair;
use crate::terminal::error::{Error, Result};

const PASSWORD_VARIABLE: &str = "TREFOIL_SOURCE_PASSWORD";

/// The source cluster, and what to take from it.
#[derive(Debug, Args)]
pub struct SourceOptions {
    /// Keyspaces and tables [default: all but the system's]
    #[arg(value_name = "KEYSPACE[.TABLE]")]
    pub names: Vec<String>,
    /// CQL addresses of the source cluster, separated by commas; the default port is 9042
    #[arg(long, required = true, env = "TREFOIL_SOURCE", value_delimiter = ',', value_name = "HOST[:PORT]")]
    pub source: Vec<String>,
    /// The datacenter to read from, if the source has several
    #[arg(long, value_name = "NAME")]
    pub source_datacenter: Option<String>,
    /// The consistency level of reads from the source
    #[arg(long, default_value = "LOCAL_QUORUM", value_parser = consistency::parse, value_name = "LEVEL")]
    pub source_consistency: Consistency,
    /// Log in to the source, with the password from --source-password-file, TREFOIL_SOURCE_PASSWORD or a prompt
    #[arg(long, value_name = "ROLE")]
    source_user: Option<String>,
    /// A file whose first line is the password of --source-user
    #[arg(long, requires = "source_user", value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// Connect to the source with TLS, using ca.crt and, if present, tls.crt and tls.key in this directory
    #[arg(long, value_name = "DIR")]
    pub source_tls_dir: Option<PathBuf>,
    /// Accept any certificate that this CA has issued, even one that lacks the node's IP address
    #[arg(long, requires = "source_tls_dir")]
    pub source_tls_any_name: bool,
    /// Connect with TLS, and trust exactly the node certificates in this PEM file instead of a CA, whatever their
    /// X.509 version, names and dates
    #[arg(long, value_name = "FILE")]
    pub source_tls_pin: Option<PathBuf>,
}

impl SourceOptions {
    /// The role and its password.
    pub fn login(&self) -> Result<Option<(String, String)>> {
        let Some(user) = &self.source_user else { return Ok(None) };

        let password = if let Some(file) = &self.source_password_file {
            let text = std::fs::read_to_string(file).map_err(|source| Error::file("read", file, source))?;
            text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().to_owned()
        } else if let Some(password) = std::env::var_os(PASSWORD_VARIABLE) {
            password.into_string().map_err(|_| Error::Usage("TREFOIL_SOURCE_PASSWORD is not valid UTF-8"))?
        } else if std::io::stderr().is_terminal() {
            rpassword::prompt_password(format!("Password of {} in the source: ", user.escape_debug()))
                .map_err(|source| Error::io("read", "the password from the terminal", source))?
        } else {
            return Err(Error::Usage(
                "--source-user needs a password; set TREFOIL_SOURCE_PASSWORD or pass --source-password-file",
            ));
        };

        Ok(Some((user.clone(), password)))
    }
}

/// How the schema is translated.
#[derive(Debug, Args)]
pub struct SchemaOptions {
    /// Read a datacenter's name as a region of this cluster; may be repeated
    #[arg(long, value_name = "DATACENTER=REGION", value_parser = region_pair)]
    pub map_region: Vec<(String, String)>,
    /// Create masked columns without their masks. The source's role needs UNMASK
    #[arg(long)]
    pub drop_masks: bool,
}

/// Which tokens are read, and how fast.
#[derive(Debug, Args)]
pub struct ScanOptions {
    /// Read only the I-th of N equal token ranges, so that several machines can share the work
    #[arg(long, value_name = "I/N")]
    pub part: Option<PartOf>,
    /// Token ranges that are read at once
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=256), value_name = "N")]
    pub parallel: u32,
    /// Rows per second to read from the source, at most
    #[arg(long, value_parser = value_parser!(u32).range(1..), value_name = "ROWS")]
    pub rate: Option<u32>,
    /// Rows per page, at most; pages of large rows have fewer
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=10_000), value_name = "ROWS")]
    pub page_rows: u32,
}

//! `trefoil certs`: a private CA and the certificates of nodes and clients. Only revocations need a cluster.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, value_parser};
use serde_json::json;
use trefoil_driver::certs::{
    ADMIN, CA_FILE, CERTIFICATE_FILE, Description, Directory, Holder, Host, Validity, format_time, now_s,
    read_certificates,
};
use trefoil_proto::v1::certificate_name::Name;

use super::revoke::{self, Which};
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, Align};

/// A certificate file is read up to this size.
const FILE_BYTES_MAX: u64 = 4 << 20;

pub const EXAMPLES: &str = "\
docs/security.md explains where the files belong.

Examples:
  trefoil certs init --cluster prod --nodes 3 --host 1=db1.example.com --host 2=10.0.0.2
  trefoil certs client reporting --days 90
  trefoil certs issuer
  trefoil certs renew
  trefoil certs show certs/node-1
  trefoil certs list";

#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create a CA, a certificate for each node, and one for the client `admin`
    Init {
        /// The cluster's name, as in the setting cluster.name
        #[arg(long, value_name = "NAME")]
        cluster: String,
        /// The number of nodes; they have the IDs 1 to N, in the order of cluster.initial_members
        #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
        nodes: u32,
        /// A further DNS name or IP address for all nodes, or for one as ID=HOST; for tools that verify host names
        #[arg(long, value_name = "[ID=]HOST", value_delimiter = ',')]
        host: Vec<Host>,
        #[command(flatten)]
        issuing: Issuing,
    },
    /// Issue a client certificate
    Client {
        /// The role that the client acts as
        name: String,
        #[command(flatten)]
        issuing: Issuing,
    },
    /// Issue a node certificate, with a new key
    Node {
        /// The node's ID
        #[arg(value_parser = value_parser!(u32).range(1..))]
        id: u32,
        /// A further DNS name or IP address
        #[arg(long, value_delimiter = ',')]
        host: Vec<String>,
        #[command(flatten)]
        issuing: Issuing,
    },
    /// Create the intermediate CA with which the cluster issues certificates to joining nodes
    Issuer {
        /// The directory of the CA and its certificates
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
    },
    /// Issue certificates again, with the same names and keys
    Renew {
        /// Subdirectories, such as node-1 or admin [default: all]
        names: Vec<String>,
        #[command(flatten)]
        issuing: Issuing,
    },
    /// Show whom certificates identify and when they expire
    Show {
        /// PEM files, or directories that hold tls.crt or ca.crt
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// List the certificates that the nodes have seen since they started, and the revoked ones
    List,
    /// Make all nodes refuse a certificate, and close its connections
    Revoke {
        #[command(flatten)]
        which: Which,
        /// Also if a member may be using it, or if the nodes do not know the serial number or role
        #[arg(long)]
        force: bool,
    },
    /// Take back a revocation; with --role, also that by dropping the role
    Reinstate(Which),
}

#[derive(Debug, Args)]
pub struct Issuing {
    /// The directory of the CA and its certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// How long the certificates are valid
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=36_500))]
    days: u32,
}

impl CertsCommand {
    pub async fn run(self, global: &Global) -> Result<()> {
        let paths = match self {
            CertsCommand::Init { cluster, nodes, host, issuing: Issuing { dir, days } } => {
                let directory = Directory::init(&dir, &cluster, nodes, &host, Validity::days(days))?;
                let nodes = (1..=nodes).map(|id| directory.node_path(id));
                let paths: Vec<PathBuf> = [dir.join("ca")].into_iter().chain(nodes).chain([dir.join(ADMIN)]).collect();
                show(&paths, global)?;

                if !global.json {
                    output::note(&format!(
                        "Copy each node's directory to its host, and name the files in [tls]. Connect with \
                         `--tls-dir {}`.\nKeep {} off the nodes: its key can issue any certificate.",
                        dir.join(ADMIN).display(),
                        paths[0].display()
                    ));
                }
                return Ok(());
            }
            CertsCommand::Client { name, issuing: Issuing { dir, days } } => {
                vec![Directory::open(&dir)?.add_client(&name, Validity::days(days))?]
            }
            CertsCommand::Node { id, host, issuing: Issuing { dir, days } } => {
                vec![Directory::open(&dir)?.add_node(id, &host, Validity::days(days))?]
            }
            CertsCommand::Issuer { dir } => {
                let file = Directory::open(&dir)?.add_issuer()?;
                if !global.json {
                    output::note(&format!("Copy {} next to tls.key on one node.", file.display()));
                }
                vec![file]
            }
            CertsCommand::Renew { names, issuing: Issuing { dir, days } } => {
                let directory = Directory::open(&dir)?;
                let names = if names.is_empty() { directory.holders()? } else { names };
                directory.renew(&names, Validity::days(days))?
            }
            CertsCommand::Show { paths } => paths,
            CertsCommand::List => return revoke::list(global).await,
            CertsCommand::Revoke { which, force } => {
                let name = name_of(which)?;
                let changed = global.connect().await?.revoke_certificate(name, force).await?;
                return revoke::report(global, "revoked", changed);
            }
            CertsCommand::Reinstate(which) => {
                let name = name_of(which)?;
                let changed = global.connect().await?.reinstate_certificate(name).await?;
                return revoke::report(global, "reinstated", changed);
            }
        };
        show(&paths, global)
    }
}

fn show(paths: &[PathBuf], global: &Global) -> Result<()> {
    let mut found = Vec::new();
    for path in paths {
        let file = file_of(path);
        found.extend(read(&file)?.into_iter().map(|(_, description)| (file.display().to_string(), description)));
    }

    if global.json {
        let certificates: Vec<_> = found.iter().map(|(file, description)| as_json(file, description)).collect();
        return output::line(&json!({ "certificates": certificates }).to_string());
    }

    let columns = ["file", "holder", "expires", "issuer", "names", "serial"].map(|name| (name, Align::Left));
    output::line(&output::table(&columns, found.iter().map(|(file, description)| as_row(file, description)).collect()))
}

/// Identifies the certificate to revoke or reinstate. Of a file, the first certificate is used, which is its holder's.
fn name_of(which: Which) -> Result<Name> {
    let name = match which.path.as_deref().map(file_of) {
        Some(file) => read(&file)?.into_iter().next().map(|(der, _)| Name::Der(der.into())),
        None => which.name(),
    };
    name.ok_or(Error::Usage("name a file, or pass --serial, --fingerprint or --role"))
}

fn file_of(path: &Path) -> PathBuf {
    let inside = [CERTIFICATE_FILE, CA_FILE].iter().map(|name| path.join(name)).find(|file| file.exists());
    inside.unwrap_or_else(|| path.to_owned())
}

/// The certificates of a PEM file, each in DER and described.
fn read(file: &Path) -> Result<Vec<(Vec<u8>, Description)>> {
    let mut pem = Vec::new();
    let read = File::open(file).and_then(|opened| opened.take(FILE_BYTES_MAX).read_to_end(&mut pem));
    read.map_err(|source| Error::file("read", file, source))?;
    let certificates = read_certificates(&pem)
        .map_err(|reason| trefoil_driver::certs::Error::File { path: file.to_owned(), reason: reason.to_owned() })?;
    Ok(certificates.into_iter().map(|(der, description)| (der.to_vec(), description)).collect())
}

fn as_row(file: &str, description: &Description) -> Vec<String> {
    let holder = match &description.holder {
        Holder::Authority => "CA".to_owned(),
        Holder::Node { id, domain } => format!("node {id} of {domain}"),
        Holder::Client(name) => format!("client {name}"),
        Holder::Nobody => "nobody".to_owned(),
    };

    let until_s = description.validity.until_s;
    let expires = format_time(until_s) + if until_s < now_s() { " (expired)" } else { "" };
    let issuer = description.issuer.clone();
    let serial = description.serial.clone();
    let cells = [file.to_owned(), holder, expires, issuer, description.hosts.join(", "), serial];
    cells.iter().map(|cell| cell.escape_debug().to_string()).collect()
}

fn as_json(file: &str, description: &Description) -> serde_json::Value {
    let (kind, node, client) = match &description.holder {
        Holder::Authority => ("ca", None, None),
        Holder::Node { id, .. } => ("node", Some(id), None),
        Holder::Client(name) => ("client", None, Some(name)),
        Holder::Nobody => ("nobody", None, None),
    };

    json!({
        "file": file,
        "kind": kind,
        "node": node,
        "client": client,
        "subject": description.subject,
        "issuer": description.issuer,
        "serial": description.serial,
        "fingerprint": description.fingerprint,
        "names": description.hosts,
        "valid_from": format_time(description.validity.from_s),
        "expires": format_time(description.validity.until_s),
    })
}

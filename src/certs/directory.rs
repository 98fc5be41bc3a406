//! A CA and the certificates that it has issued, as files. Keys get the mode 0600 and are never overwritten.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::Error;
use super::authority::{Authority, Issued, Validity};
use super::issuer::ISSUER_FILE;
use super::names::{nodes_name, parse_node_label};

/// The file with the trusted CAs.
pub const CA_FILE: &str = "ca.crt";
/// The file with the holder's certificate, followed by any intermediate CAs.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with the holder's private key.
pub const KEY_FILE: &str = "tls.key";
/// The file with the name that a client expects in every node's certificate.
pub const SERVER_NAME_FILE: &str = "server-name";
/// The name of the client that [`Directory::init`] creates.
pub const ADMIN: &str = "admin";

const CA_DIRECTORY: &str = "ca";
const CA_KEY_FILE: &str = "ca.key";
const CLUSTER_FILE: &str = "cluster";

/// A CA is valid for ten years, or as long as its first certificates if that is longer.
const CA_DAYS: u32 = 3_653;

/// A directory with a CA in `ca/`, and a subdirectory for each node and client.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    authority: Authority,
}

/// A further DNS name or IP address for node certificates, written `HOST` or `ID=HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The node whose certificate gets it; `None` for all nodes.
    pub node: Option<u32>,
    /// The name or address.
    pub name: String,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Host, String> {
        let Some((id, name)) = text.split_once('=') else { return Ok(Host { node: None, name: text.to_owned() }) };
        let id = id.parse().map_err(|_| "expected HOST, or ID=HOST with the ID of a node".to_owned())?;
        Ok(Host { node: Some(id), name: name.to_owned() })
    }
}

impl Directory {
    /// Creates a CA, certificates for the nodes 1 to `nodes`, and one for the client [`ADMIN`].
    ///
    /// Nothing is written if an argument is invalid or one of the subdirectories exists.
    pub fn init(
        path: &Path,
        cluster: &str,
        nodes: u32,
        hosts: &[Host],
        validity: Validity,
    ) -> Result<Directory, Error> {
        if let Some(id) = hosts.iter().filter_map(|host| host.node).find(|id| !(1..=nodes).contains(id)) {
            return Err(Error::Invalid(format!("a host is given for node {id}, but the nodes are 1 to {nodes}")));
        }

        let until_s = validity.until_s.max(Validity::days(CA_DAYS).until_s);
        let authority = Authority::generate(cluster, Validity { until_s, ..validity })?;
        let directory = Directory { path: path.to_owned(), authority };
        let mut issued = Vec::new();
        for id in 1..=nodes {
            let own = hosts.iter().filter(|host| host.node.is_none_or(|node| node == id));
            let own: Vec<String> = own.map(|host| host.name.clone()).collect();
            issued.push((directory.node_path(id), directory.authority.node(id, &own, validity)?));
        }

        let ca = path.join(CA_DIRECTORY);
        let mut targets =
            [ca.clone(), path.join(ADMIN)].into_iter().chain((1..=nodes).map(|id| directory.node_path(id)));
        if let Some(taken) = targets.find(|target| target.symlink_metadata().is_ok()) {
            return Err(Error::Exists(taken));
        }

        fs::create_dir_all(path).map_err(io_error("create", path))?;
        create_directory(&ca)?;
        create_file(&ca.join(CA_KEY_FILE), &directory.authority.key(), Access::Owner)?;
        create_file(&ca.join(CA_FILE), directory.authority.certificate(), Access::All)?;
        create_file(&ca.join(CLUSTER_FILE), &format!("{cluster}\n"), Access::All)?;
        issued.iter().try_for_each(|(target, issued)| directory.write(target, issued))?;
        directory.add_client(ADMIN, validity)?;
        Ok(directory)
    }

    /// Opens a directory that [`Directory::init`] has created.
    pub fn open(path: &Path) -> Result<Directory, Error> {
        let ca = path.join(CA_DIRECTORY);
        if !ca.exists() {
            let reason = "there is no CA in this directory; create one with `trefoil certs init`".to_owned();
            return Err(Error::File { path: path.to_owned(), reason });
        }

        let pem = Issued { certificate: read(&ca.join(CA_FILE))?, key: read(&ca.join(CA_KEY_FILE))? };
        let authority = Authority::from_pem(read(&ca.join(CLUSTER_FILE))?.trim(), &pem);
        Ok(Directory { path: path.to_owned(), authority: authority.map_err(in_file(&ca.join(CA_FILE)))? })
    }

    /// The directory's CA.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The subdirectory of node `id`.
    pub fn node_path(&self, id: u32) -> PathBuf {
        self.path.join(format!("node-{id}"))
    }

    /// Issues a certificate for node `id`, and returns its subdirectory.
    pub fn add_node(&self, id: u32, hosts: &[String], validity: Validity) -> Result<PathBuf, Error> {
        let target = self.node_path(id);
        self.write(&target, &self.authority.node(id, hosts, validity)?)?;
        Ok(target)
    }

    /// Issues a certificate for the client `name`, and returns its subdirectory.
    pub fn add_client(&self, name: &str, validity: Validity) -> Result<PathBuf, Error> {
        let issued = self.authority.client(name, validity)?;
        if name == CA_DIRECTORY || name.starts_with('.') || parse_node_label(name).is_some() {
            return Err(Error::Invalid(format!("the name {name:?} is reserved; choose another for the client")));
        }

        let target = self.path.join(name);
        self.write(&target, &issued)?;
        let server_name = format!("{}\n", nodes_name(self.authority.cluster()));
        create_file(&target.join(SERVER_NAME_FILE), &server_name, Access::All)?;
        Ok(target)
    }

    /// Issues the intermediate CA for joining nodes, and returns its file.
    pub fn add_issuer(&self) -> Result<PathBuf, Error> {
        let file = self.path.join(ISSUER_FILE);
        if file.symlink_metadata().is_ok() {
            return Err(Error::Exists(file));
        }
        let Issued { certificate, key } = self.authority.node_issuer()?;
        create_file(&file, &(certificate + &key), Access::Owner)?;
        Ok(file)
    }

    /// The names of the subdirectories that hold the certificate of a node or a client, sorted.
    pub fn holders(&self) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(io_error("list", &self.path))? {
            let entry = entry.map_err(io_error("list", &self.path))?;
            if entry.path().join(CERTIFICATE_FILE).exists() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    /// Replaces the certificates in the subdirectories `holders`, each atomically, and returns their files. The keys
    /// stay. Nothing is written unless all can be issued.
    pub fn renew(&self, holders: &[String], validity: Validity) -> Result<Vec<PathBuf>, Error> {
        let mut renewed = Vec::new();
        for holder in holders {
            let file = self.path.join(holder).join(CERTIFICATE_FILE);
            let old = Issued { certificate: read(&file)?, key: read(&file.with_file_name(KEY_FILE))? };
            renewed.push((self.authority.renew(&old, validity).map_err(in_file(&file))?, file));
        }

        for (issued, file) in &renewed {
            let temporary = file.with_extension(format!("{:08x}.tmp", rand::random::<u32>()));
            create_file(&temporary, &issued.certificate, Access::All)?;
            fs::rename(&temporary, file).map_err(io_error("replace", file))?;
        }
        Ok(renewed.into_iter().map(|(_, file)| file).collect())
    }

    fn write(&self, target: &Path, issued: &Issued) -> Result<(), Error> {
        create_directory(target)?;
        create_file(&target.join(KEY_FILE), &issued.key, Access::Owner)?;
        create_file(&target.join(CERTIFICATE_FILE), &issued.certificate, Access::All)?;
        create_file(&target.join(CA_FILE), self.authority.certificate(), Access::All)
    }
}

/// The users who may read a file, as its Unix mode.
#[derive(Clone, Copy)]
enum Access {
    Owner = 0o600,
    All = 0o644,
}

fn create_directory(path: &Path) -> Result<(), Error> {
    fs::create_dir(path).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => Error::Exists(path.to_owned()),
        _ => io_error("create", path)(source),
    })
}

fn create_file(path: &Path, text: &str, access: Access) -> Result<(), Error> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, access as u32);
    let mut file = options.open(path).map_err(io_error("create", path))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(io_error("write", path))
}

fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(io_error("read", path))
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { operation, path: path.to_owned(), source }
}

fn in_file(path: &Path) -> impl FnOnce(Error) -> Error {
    move |error| Error::File { path: path.to_owned(), reason: error.to_string() }
}

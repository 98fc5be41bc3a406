//! The layout of a development cluster: its nodes, their zones and ports, and their settings.

use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::thread::available_parallelism;

use serde::{Deserialize, Serialize};
use trefoil_meta::ring::Zone;
use trefoil_model::VnodeBits;

use super::cql::CqlPort;
use super::{DevError, DevOptions, io_error};
use crate::config::{ClusterConfig, Config, CqlAddresses, MemberConfig, NodeConfig};
use crate::{join, serve};

/// The name of every development cluster.
pub(super) const CLUSTER: &str = "dev";

/// The file of the [`Shape`].
pub(super) const FILE: &str = "dev.toml";

/// A node's data directory, within its own.
const DATA: &str = "data";

/// The region of all nodes, unless `--region` names another.
const REGION: &str = "local";

/// The commit log that each node retains for the others. It is small, because all nodes share one disk.
const LOG_KEPT_MIB: u64 = 256;

/// The offset from the client port of a cluster's or region's first node to the port of its bucket.
pub(super) const BUCKET_OFFSET: u16 = 9;

/// The distance between the client ports of two consecutive nodes.
pub(super) const PORT_STEP: u32 = 10;

/// The layout of a cluster. It is saved in the cluster's directory, because the members cannot change after bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shape {
    zones: u16,
    nodes_per_zone: u16,
    port: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    tls: bool,
    /// `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vnode_bits: Option<u8>,
}

/// One node of a development cluster.
#[derive(Debug, Clone)]
pub(super) struct Place {
    /// The node ID, counted from 1 as in the metadata log.
    pub number: u32,
    /// The name of its zone.
    pub zone: String,
    pub region: String,
    /// Whether it joins the running cluster.
    pub is_spare: bool,
    /// Its client port.
    pub port: u16,
    pub cql: CqlPort,
    /// The port of its region's store, with `--bucket-per-region`.
    pub region_store_port: Option<u16>,
    /// Further variables that override its settings in this run.
    pub variables: Vec<(String, String)>,
    directory: PathBuf,
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shape { zones, nodes_per_zone, port, tls, vnode_bits } = self;
        let tls = if *tls { " --tls" } else { "" };
        let vnodes = vnode_bits.map(|_| format!(" --vnodes {}", self.vnodes().count())).unwrap_or_default();
        write!(f, "--zones {zones} --nodes-per-zone {nodes_per_zone} --port {port}{tls}{vnodes}")
    }
}

impl Shape {
    /// The shape that the command line asks for. Fails if its ports would exceed 65535.
    pub(super) fn new(options: &DevOptions) -> Result<Shape, DevError> {
        let DevOptions { zones, nodes_per_zone, port, .. } = *options;
        let shape = Shape { zones, nodes_per_zone, port, tls: false, vnode_bits: None };
        shape.check_ports(shape.nodes()).map(|()| shape)
    }

    /// Fails if the ports of this many nodes would exceed 65535.
    pub(super) fn check_ports(self, nodes: u32) -> Result<(), DevError> {
        let port = self.port;
        let last = u32::from(port) + ((nodes - 1) * PORT_STEP + 2).max(u32::from(BUCKET_OFFSET));
        u16::try_from(last).map(drop).map_err(|_| DevError::Ports { nodes, port, last })
    }

    pub(super) fn with_tls(self, tls: bool) -> Shape {
        Shape { tls, ..self }
    }

    pub(super) fn with_vnodes(self, vnodes: Option<VnodeBits>) -> Shape {
        Shape { vnode_bits: vnodes.filter(|vnodes| *vnodes != VnodeBits::DEFAULT).map(VnodeBits::bits), ..self }
    }

    fn vnodes(self) -> VnodeBits {
        self.vnode_bits.and_then(VnodeBits::new).unwrap_or(VnodeBits::DEFAULT)
    }

    /// The number of nodes in one region.
    pub(super) fn nodes(self) -> u32 {
        u32::from(self.zones) * u32::from(self.nodes_per_zone)
    }

    /// The client port of the first node.
    pub(super) fn port(self) -> u16 {
        self.port
    }

    /// The shape of an earlier start.
    pub(super) fn load(directory: &Path) -> Result<Option<Shape>, DevError> {
        let file = directory.join(FILE);
        let parse = |text: String| {
            toml::from_str::<Shape>(&text)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error.message().to_owned()))
        };
        match fs::read_to_string(&file).and_then(parse) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            loaded => loaded.map(Some).map_err(io_error("read", &file)),
        }
    }

    /// Fails if the directory holds another shape.
    pub(super) fn check(self, directory: &Path) -> Result<(), DevError> {
        match Shape::load(directory)? {
            Some(found) if found != self => {
                Err(DevError::Shape { directory: directory.to_owned(), found, asked: self })
            }
            _ => Ok(()),
        }
    }

    /// Writes the shape into an empty directory; another shape in it is an error.
    pub(super) fn settle(self, directory: &Path) -> Result<(), DevError> {
        let file = directory.join(FILE);
        if file.exists() {
            return self.check(directory);
        }

        fs::create_dir_all(directory).map_err(io_error("create", directory))?;
        let text = toml::to_string(&self).map_err(io::Error::other);
        text.and_then(|text| fs::write(&file, text)).map_err(io_error("write", &file))
    }

    /// The nodes of a cluster in one region.
    pub(super) fn places(self, directory: &Path) -> Vec<Place> {
        self.places_in(directory, &[REGION.to_owned()])
    }

    /// The nodes, by region and then by zone.
    pub(super) fn places_in(self, directory: &Path, regions: &[String]) -> Vec<Place> {
        let place = |index: u32| {
            // There are at most 26 zones.
            let zone = char::from(b'a' + (index % self.nodes() / u32::from(self.nodes_per_zone)) as u8).to_string();
            let region = regions[(index / self.nodes()) as usize].clone();
            Place { is_spare: false, ..self.place(directory, index, region, zone) }
        };
        (0..self.nodes() * regions.len() as u32).map(place).collect()
    }

    /// A spare that follows `index` other nodes.
    pub(super) fn place(self, directory: &Path, index: u32, region: String, zone: String) -> Place {
        Place {
            number: index + 1,
            zone,
            region,
            is_spare: true,
            directory: directory.join(format!("node-{}", index + 1)),
            // `check_ports` has ruled out an overflow.
            port: self.port + (index * PORT_STEP) as u16,
            cql: CqlPort::default(),
            region_store_port: None,
            variables: Vec::new(),
        }
    }
}

/// Puts the nodes into the requested region, or into the one that existing settings name. The two must not differ.
pub(super) fn settle_region(directory: &Path, places: &mut [Place], asked: Option<&str>) -> Result<(), DevError> {
    // A node reports its own unreadable settings when it starts.
    let found = places.iter().find_map(|place| Config::load(&place.settings()).ok());
    let found = found.map(|config| config.node.zone.region);
    if let (Some(found), Some(asked)) = (&found, asked)
        && found != asked
    {
        return Err(DevError::Region { directory: directory.to_owned(), found: found.clone(), asked: asked.into() });
    }

    let region = found.as_deref().or(asked).unwrap_or(REGION);
    for place in places.iter_mut() {
        region.clone_into(&mut place.region);
    }
    Ok(())
}

impl Place {
    /// The address for clients.
    pub(super) fn client_address(&self) -> String {
        self.address(0).to_string()
    }

    /// The address for other nodes.
    pub(super) fn peer_address(&self) -> SocketAddr {
        self.address(1)
    }

    /// The address for metrics and health checks.
    pub(super) fn http_address(&self) -> SocketAddr {
        self.address(2)
    }

    /// Its client, peer and HTTP address.
    pub(super) fn addresses(&self) -> [SocketAddr; 3] {
        [0, 1, 2].map(|offset| self.address(offset))
    }

    fn address(&self, offset: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port + offset))
    }

    /// The file of its settings.
    pub(super) fn settings(&self) -> PathBuf {
        self.directory.join("node.toml")
    }

    /// The file that it logs to.
    pub(super) fn log(&self) -> PathBuf {
        self.directory.join("node.log")
    }

    /// Whether its data directory is that of a member.
    pub(super) fn has_identity(&self) -> bool {
        join::has_identity(&self.directory.join(DATA))
    }

    /// Whether it is a spare that has never run, or was stopped while it joined.
    pub(super) fn has_to_join(&self) -> bool {
        !self.has_identity() && (!self.log().exists() || join::has_begun(&self.directory.join(DATA)))
    }

    /// Whether it has learned that it was removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        serve::is_removed(&self.directory.join(DATA))
    }

    /// Fails if another program listens on one of this node's ports.
    pub(super) fn ports_are_free(&self) -> Result<(), DevError> {
        for (address, what) in self.addresses().into_iter().zip(["client port", "peer port", "HTTP port"]) {
            let port = address.port();
            TcpListener::bind(address).map_err(|source| DevError::Taken { port, what, node: self.number, source })?;
        }
        Ok(())
    }

    /// Writes the settings of this node unless the file exists, so that the user's edits are kept.
    pub(super) fn write_settings(&self, shape: &Shape, places: &[Place]) -> Result<(), DevError> {
        let file = self.settings();
        if file.exists() {
            return Ok(());
        }

        fs::create_dir_all(&self.directory).map_err(io_error("create", &self.directory))?;
        let config = self.config(shape, places);
        let text = if self.is_spare { self.settings_of_spare(&config) } else { config.to_toml() };
        fs::write(&file, text).map_err(io_error("write", &file))
    }

    fn settings_of_spare(&self, config: &Config) -> String {
        #[cfg(feature = "dev-s3")]
        if let Some(port) = self.region_store_port {
            return config.to_local_toml() + &super::bucket::section_of_spare(port);
        }
        config.to_local_toml()
    }

    fn config(&self, shape: &Shape, places: &[Place]) -> Config {
        let zone = |place: &Place| Zone { region: place.region.clone(), name: place.zone.clone() };
        let member = |place: &Place| MemberConfig { address: place.peer_address(), zone: zone(place) };

        // All nodes share this machine's cores.
        let cores = available_parallelism().map_or(1, usize::from);
        let runtimes = (cores / 2 / places.len()).max(1);

        let cluster = ClusterConfig {
            name: CLUSTER.to_owned(),
            vnodes: shape.vnodes(),
            initial_members: places.iter().map(member).collect(),
        };
        let node = NodeConfig {
            data_dir: PathBuf::from(DATA),
            zone: zone(self),
            client_address: self.address(0),
            peer_address: self.peer_address(),
            http_address: self.address(2),
            runtimes,
        };

        // Its fixed sizes are written as settings: the nodes share this machine's memory too.
        let mut config = Config::of_member(cluster, node);
        config.network.cql = self.cql.saved.map(|at| CqlAddresses { is_optional: true, ..CqlAddresses::new(at) });
        config.storage.log_kept_mib = LOG_KEPT_MIB;
        // A workstation's disk is often nearly full of other files.
        config.topology.disk_percent_max = 100;
        if shape.tls {
            super::tls::configure(&mut config, self.number);
        }
        #[cfg(feature = "dev-s3")]
        {
            let mut backup = super::bucket::settings(self.region_store_port.unwrap_or(shape.port + BUCKET_OFFSET));
            backup.per_region = self.region_store_port.is_some();
            config.backup = Some(backup);
        }
        config
    }
}

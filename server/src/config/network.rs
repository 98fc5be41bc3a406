//! The address settings of `[node]` and `[cluster]`: the addresses that a node listens on, advertises and contacts.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use toml::Value;

use super::section::Section;
use super::{ClusterConfig, Config, NodeConfig, Problem};
use crate::net::address::Address;

const ADDRESS: &str = "a host and a port, such as \"10.0.0.1:9441\", \"[fd00::1]:9441\" or \"db-1.example.com:9441\"";
const LISTEN: &str = "an IP address and a port, such as \"0.0.0.0:9441\" or \"[::]:9441\"";
const SEEDS: &str = "a list of peer addresses, such as [\"10.0.0.1:9441\", \"db-2.example.com:9441\"]";

/// The value of `cql_address` that opens no CQL port, as if the setting were absent.
pub(crate) const NO_CQL: &str = "none";

/// The addresses of the CQL port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CqlAddresses {
    /// Where the node listens.
    pub listen: SocketAddr,
    /// The `host:port` that drivers are given.
    pub advertised: String,
    /// Whether the node starts without the port if it cannot listen there.
    pub is_optional: bool,
}

impl CqlAddresses {
    /// A port that is advertised as it is listened on, and that the node cannot start without.
    pub fn new(listen: SocketAddr) -> CqlAddresses {
        CqlAddresses { listen, advertised: listen.to_string(), is_optional: false }
    }
}

/// The addresses that [`NodeConfig`] and [`ClusterConfig`] cannot hold. Those of [`NodeConfig`] are listened on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkConfig {
    /// The `host:port` advertised to clients, if it is not the listen address.
    pub client_address: Option<String>,
    /// The `host:port` advertised to other nodes, if it is not the listen address.
    pub peer_address: Option<String>,
    /// The `host:port` of the HTTP port, if it is not the listen address.
    pub http_address: Option<String>,
    /// The CQL port; `None` if the node has none.
    pub cql: Option<CqlAddresses>,
    /// The `name:port` of the initial members that are listed by DNS name, by index. It applies as long as the member's
    /// own `address` is the wildcard.
    pub member_names: BTreeMap<usize, String>,
    /// The index of the initial member that is the witness.
    pub witness: Option<usize>,
    /// Further peer addresses at which to ask for the addresses of nodes that have moved.
    pub seeds: Vec<String>,
    /// Whether the node may run beyond loopback without TLS or authentication.
    pub allow_insecure: bool,
    /// Whether the HTTP port has no web console.
    pub is_console_off: bool,
}

impl NetworkConfig {
    /// Whether every address that the node listens on, advertises or is configured to contact is on this machine.
    pub fn is_loopback_only(&self, cluster: &ClusterConfig, node: &NodeConfig) -> bool {
        let members = self.member_addresses(cluster);
        let cql: Vec<_> = self.cql.iter().flat_map(|cql| [cql.listen.to_string(), cql.advertised.clone()]).collect();
        let listened = [node.client_address, node.peer_address, node.http_address].map(|address| address.to_string());
        let advertised = [&self.client_address, &self.peer_address, &self.http_address].into_iter().flatten();
        let mut all = listened.iter().chain(advertised).chain(&cql).chain(&members).chain(&self.seeds);
        all.all(|address| Address::parse(address).is_some_and(|address| address.is_loopback()))
    }

    /// The `host:port` of each initial member.
    pub(crate) fn member_addresses(&self, cluster: &ClusterConfig) -> Vec<String> {
        let members = cluster.initial_members.iter().enumerate();
        members
            .map(|(index, member)| match self.member_names.get(&index) {
                Some(name) if member.address.ip().is_unspecified() => name.clone(),
                _ => member.address.to_string(),
            })
            .collect()
    }
}

impl Config {
    /// See [`NetworkConfig::is_loopback_only`].
    pub fn is_loopback_only(&self) -> bool {
        self.network.is_loopback_only(&self.cluster, &self.node)
    }

    /// Whether this node is the witness, which is alone in its region.
    pub(crate) fn is_witness(&self) -> bool {
        let witness = self.network.witness.and_then(|index| self.cluster.initial_members.get(index));
        witness.is_some_and(|witness| witness.zone == self.node.zone)
    }

    /// The `host:port` at which clients reach this node.
    pub fn advertised_client_address(&self) -> String {
        self.network.client_address.clone().unwrap_or_else(|| self.node.client_address.to_string())
    }

    /// The `host:port` at which other nodes reach this node.
    pub fn advertised_peer_address(&self) -> String {
        self.network.peer_address.clone().unwrap_or_else(|| self.node.peer_address.to_string())
    }
}

/// The two settings of a port.
struct Port {
    address_key: &'static str,
    listen_key: &'static str,
    default: u16,
    /// Whether the cluster needs an address that others can dial.
    is_advertised: bool,
}

const CLIENT: Port =
    Port { address_key: "client_address", listen_key: "client_listen", default: 9440, is_advertised: true };
const PEER: Port = Port { address_key: "peer_address", listen_key: "peer_listen", default: 9441, is_advertised: true };
const HTTP: Port = Port { address_key: "http_address", listen_key: "http_listen", default: 9442, is_advertised: false };
const CQL: Port = Port { address_key: "cql_address", listen_key: "cql_listen", default: 9042, is_advertised: true };

/// The addresses of a port, and the setting that decided where it listens.
struct Bound {
    address: Address,
    listen: SocketAddr,
    listen_key: &'static str,
}

impl Port {
    fn read(&self, section: &mut Section) -> Result<Bound, Problem> {
        let hint = format!("; to listen on all interfaces, set {}", self.listen_key);
        let address = address(section, self.address_key, &hint)?;
        let listen = section.text_or_none(self.listen_key, LISTEN, |text| listen_address(text).is_some())?;
        let Some(listen) = listen.as_deref().and_then(listen_address) else {
            let address = address.unwrap_or(Address::Ip((Ipv4Addr::LOCALHOST, self.default).into()));
            return Ok(Bound { listen: address.default_listen(), address, listen_key: self.address_key });
        };

        let address = address.unwrap_or(Address::Ip(listen));
        if self.is_advertised && address.is_wildcard() {
            let right = format!("the address at which others reach this node, since {} is a wildcard", self.listen_key);
            return Err(section.missing(self.address_key, &right));
        }
        Ok(Bound { address, listen, listen_key: self.listen_key })
    }

    /// The lines that [`Port::read`] turns into these addresses.
    fn text(&self, listen: SocketAddr, advertised: Option<&String>) -> String {
        let listen_line = format!("{} = \"{listen}\"\n", self.listen_key);
        let address = advertised.cloned().unwrap_or_else(|| listen.to_string());
        let address_line = format!("{} = \"{address}\"\n", self.address_key);
        match Address::parse(&address) {
            Some(address) if address.is_wildcard() => listen_line,
            Some(address) if address.default_listen() != listen => address_line + &listen_line,
            _ => address_line,
        }
    }
}

impl Bound {
    fn advertised(&self) -> Option<String> {
        (self.address != Address::Ip(self.listen)).then(|| self.address.to_string())
    }

    /// Fails if `other` listens at the same address.
    fn check_apart(&self, address_key: &str, other: &Bound, section: &Section) -> Result<(), Problem> {
        if self.listen != other.listen {
            return Ok(());
        }
        let value = if self.listen_key == address_key { self.address.to_string() } else { self.listen.to_string() };
        let reason = format!("{} listens on {} too; choose another port", other.listen_key, other.listen);
        Err(section.wrong(self.listen_key, &Value::String(value), reason))
    }
}

/// The CQL port, which is open only if one of its settings is given.
fn cql_port(section: &mut Section) -> Result<Option<Bound>, Problem> {
    if section.is(CQL.address_key, NO_CQL) {
        section.take(CQL.address_key);
        section.take(CQL.listen_key);
        return Ok(None);
    }
    (section.has(CQL.address_key) || section.has(CQL.listen_key)).then(|| CQL.read(section)).transpose()
}

fn listen_address(text: &str) -> Option<SocketAddr> {
    text.parse().ok().filter(|address: &SocketAddr| address.port() != 0)
}

/// An optional address that others can dial. `hint` continues the error for a wildcard.
fn address(section: &mut Section, key: &'static str, hint: &str) -> Result<Option<Address>, Problem> {
    let text = section.text_or_none(key, ADDRESS, |text| Address::parse(text).is_some())?;
    match text.as_deref().and_then(Address::parse) {
        Some(address) if address.is_wildcard() => {
            let reason = format!("a wildcard cannot be advertised{hint}");
            Err(section.wrong(key, &Value::String(address.to_string()), reason))
        }
        address => Ok(address),
    }
}

/// Reads the address settings of `[node]` into `network`. Returns the client, peer and HTTP listen addresses.
pub(super) fn ports(section: &mut Section, network: &mut NetworkConfig) -> Result<[SocketAddr; 3], Problem> {
    let client = CLIENT.read(section)?;
    let peer = PEER.read(section)?;
    let http = HTTP.read(section)?;
    for (key, port, other) in
        [(PEER.address_key, &peer, &client), (HTTP.address_key, &http, &client), (HTTP.address_key, &http, &peer)]
    {
        if port.address == other.address && !port.address.is_wildcard() {
            let reason = "client_address, peer_address and http_address must all differ".to_owned();
            return Err(section.wrong(key, &Value::String(port.address.to_string()), reason));
        }
        port.check_apart(key, other, section)?;
    }

    let is_optional = section.flag("cql_optional", false)?;
    if let Some(cql) = cql_port(section)? {
        [&client, &peer, &http].into_iter().try_for_each(|other| cql.check_apart(CQL.address_key, other, section))?;
        network.cql = Some(CqlAddresses { listen: cql.listen, advertised: cql.address.to_string(), is_optional });
    }

    network.client_address = client.advertised();
    network.peer_address = peer.advertised();
    network.http_address = http.advertised();
    network.is_console_off = !section.flag("console", true)?;
    network.allow_insecure = section.flag("allow_insecure", false)?;
    Ok([client.listen, peer.listen, http.listen])
}

/// Reads the address of the initial member after `earlier`, and returns it as `MemberConfig` holds it.
pub(super) fn member(
    item: &mut Section,
    earlier: &ClusterConfig,
    network: &mut NetworkConfig,
) -> Result<SocketAddr, Problem> {
    let address = address(item, "address", "")?.ok_or_else(|| item.missing("address", ADDRESS))?;
    let text = address.to_string();
    if network.member_addresses(earlier).contains(&text) {
        return Err(item.wrong("address", &Value::String(text), "is listed twice".to_owned()));
    }

    match address {
        Address::Ip(address) => Ok(address),
        Address::Name(_, port) => {
            network.member_names.insert(earlier.initial_members.len(), text);
            Ok((Ipv4Addr::UNSPECIFIED, port).into())
        }
    }
}

/// Reads `cluster.seeds`.
pub(super) fn seeds(section: &mut Section) -> Result<Vec<String>, Problem> {
    let parse = |text: &str| Address::parse(text).filter(|address| !address.is_wildcard());
    let seeds = section.texts("seeds", SEEDS, |text| parse(text).is_some())?;
    Ok(seeds.iter().filter_map(|text| parse(text)).map(|address| address.to_string()).collect())
}

/// The address settings of `[node]` as text.
pub(super) fn text(node: &NodeConfig, network: &NetworkConfig) -> String {
    let example = "# cql_address = \"127.0.0.1:9042\"\n".to_owned();
    format!(
        "# Where others reach this node: an IP address or a DNS name, and a port (default 9440, 9441 and 9442 on 127.0.0.1).\n\
         # The node listens there, or on 0.0.0.0 for a DNS name, unless client_listen, peer_listen or http_listen gives\n\
         # another IP address and port, such as \"[::]:9440\".\n\
         {}{}{}\
         # The port for Cassandra drivers and cqlsh, likewise with cql_listen (default \"none\": no such port).\n\
         {}\
         # Start without that port if another program has it (default false).\n\
         {}cql_optional = true\n\
         # Serve the web console, which can also run CQL, on the HTTP port (default true).\n\
         {}console = false\n\
         # Allow addresses beyond loopback without TLS or authentication; only for a private network (default false).\n\
         allow_insecure = {}\n",
        CLIENT.text(node.client_address, network.client_address.as_ref()),
        PEER.text(node.peer_address, network.peer_address.as_ref()),
        HTTP.text(node.http_address, network.http_address.as_ref()),
        network.cql.as_ref().map_or(example, |cql| CQL.text(cql.listen, Some(&cql.advertised))),
        if network.cql.as_ref().is_some_and(|cql| cql.is_optional) { "" } else { "# " },
        if network.is_console_off { "" } else { "# " },
        network.allow_insecure
    )
}

//! Listen and advertised addresses.

use super::{LEAST, message, parse};
use crate::node::NodeSettings;

#[test]
fn listen_and_advertised_addresses_derive_from_each_other_and_read_back() {
    for (lines, listen, advertised, is_loopback) in [
        ("", "127.0.0.1:9441", "127.0.0.1:9441", true),
        ("peer_address = '10.0.0.1:7'", "10.0.0.1:7", "10.0.0.1:7", false),
        ("peer_address = '[0:0::1]:7'", "[::1]:7", "[::1]:7", true),
        ("peer_address = 'localhost:7'", "127.0.0.1:7", "localhost:7", true),
        ("peer_address = 'DB-1.invalid:7'", "0.0.0.0:7", "db-1.invalid:7", false),
        ("peer_address = 'db.invalid.:7'\npeer_listen = '[::]:8'", "[::]:8", "db.invalid.:7", false),
        ("peer_address = 'db.invalid:7'\npeer_listen = '127.0.0.1:8'", "127.0.0.1:8", "db.invalid:7", false),
        ("peer_address = '127.0.0.1:7'\npeer_listen = '0.0.0.0:7'", "0.0.0.0:7", "127.0.0.1:7", false),
        ("peer_listen = '127.0.0.2:8'", "127.0.0.2:8", "127.0.0.2:8", true),
        ("http_listen = '0.0.0.0:8'", "127.0.0.1:9441", "127.0.0.1:9441", false),
    ] {
        let mut config = parse(&format!("{LEAST}allow_insecure = true\n{lines}\n")).unwrap();
        let settings = NodeSettings::new(&config);
        assert_eq!((settings.peer_address.as_str(), settings.bootstrap.peer_address.as_str()), (listen, advertised));
        assert_eq!(config.is_loopback_only(), is_loopback, "{lines}");
        config.network.seeds = vec!["localhost:1".to_owned(), "[::1]:2".to_owned()];
        assert_eq!(parse(&config.to_toml()).unwrap(), config, "{lines}");
    }
}

#[test]
fn a_program_can_change_the_addresses_through_the_node_and_its_members() {
    let text = LEAST.replace("127.0.0.1:9441", "db.invalid:9441") + "allow_insecure = true\n";
    let mut config = parse(&text).unwrap();
    assert_eq!(NodeSettings::new(&config).bootstrap.initial_members[0].address, "db.invalid:9441");
    assert_eq!(parse(&config.to_toml()).unwrap(), config);
    assert!(!config.is_loopback_only());

    config.node.peer_address = ([127, 0, 0, 9], 7).into();
    config.cluster.initial_members[0].address = config.node.peer_address;
    let settings = NodeSettings::new(&config);
    for address in
        [&settings.peer_address, &settings.bootstrap.peer_address, &settings.bootstrap.initial_members[0].address]
    {
        assert_eq!(address, "127.0.0.9:7");
    }
    assert!(config.is_loopback_only());
    config.node.client_address = ([10, 0, 0, 1], 7).into();
    assert!(!config.is_loopback_only());
}

#[test]
fn the_cql_port_exists_only_if_it_is_set() {
    for (lines, expected, is_loopback) in [
        ("", None, true),
        ("cql_address = 'none'\ncql_listen = '0.0.0.0:7'", None, true),
        ("cql_address = '127.0.0.2:9042'", Some(("127.0.0.2:9042", "127.0.0.2:9042")), true),
        ("cql_address = 'db.invalid:7'\ncql_optional = true", Some(("0.0.0.0:7", "db.invalid:7")), false),
        ("cql_address = '127.0.0.1:7'\ncql_listen = '[::]:8'", Some(("[::]:8", "127.0.0.1:7")), false),
    ] {
        let config = parse(&format!("{LEAST}allow_insecure = true\n{lines}\n")).unwrap();
        let found = NodeSettings::new(&config).cql.map(|cql| (cql.listen.to_string(), cql.advertised));
        assert_eq!(found.as_ref().map(|(listen, advertised)| (&listen[..], &advertised[..])), expected, "{lines}");
        assert_eq!(config.is_loopback_only(), is_loopback, "{lines}");
        assert_eq!(parse(&config.to_toml()).unwrap(), config, "{lines}");
    }
}

#[test]
fn a_wrong_address_is_named() {
    for address in ["db", "db:", "db:0", "db:65536", "db:+1", ":1", "::1:7", "1.2.3.256:7", "a b:7", "a/b:7", "a..b:7"]
    {
        let found = message(&format!("{LEAST}peer_address = \"{address}\"\n"));
        assert!(found.starts_with(&format!("node.peer_address = \"{address}\": must be a host and a port")), "{found}");
    }
    for (lines, expected) in [
        ("cql_address = \"127.0.0.1:9440\"", "node.cql_address = \"127.0.0.1:9440\": client_address listens on"),
        ("cql_listen = \"[::]:7\"", "node.cql_address is missing"),
        ("peer_listen = \"db:7\"", "node.peer_listen = \"db:7\": must be an IP address and a port"),
        ("peer_listen = \"[::]:7\"", "node.peer_address is missing: it must be the address at which others reach"),
        ("client_address = \"a:7\"\npeer_address = \"b:7\"", "node.peer_address = \"b:7\": client_address listens on"),
    ] {
        let found = message(&format!("{LEAST}{lines}\n"));
        assert!(found.starts_with(expected), "{found}");
    }
    let found = message(&LEAST.replace("[node]", "seeds = [\"0.0.0.0:1\"]\n[node]"));
    assert!(found.starts_with("cluster.seeds = [\"0.0.0.0:1\"]: must be a list of peer addresses"), "{found}");
}

#[test]
fn one_member_alone_in_its_region_can_be_the_witness() {
    let with = |members: &[(&str, bool)]| {
        let member = |(at, (region, witness)): (usize, &(&str, bool))| {
            format!(
                "{{ address = \"127.0.0.1:{}\", region = \"{region}\", zone = \"a\", witness = {witness} }},",
                at + 1
            )
        };
        let members: String = members.iter().enumerate().map(member).collect();
        format!(
            "[cluster]\nname = \"c\"\ninitial_members = [{members}]\n[node]\ndata_dir = \"d\"\nregion = \"third\"\nzone = \"a\"\n"
        )
    };
    let config = parse(&with(&[("us", false), ("third", true), ("eu", false)])).unwrap();
    assert_eq!((NodeSettings::new(&config).witness.map(|id| id.0), config.is_witness()), (Some(2), true));
    assert_eq!(parse(&config.to_toml()).unwrap(), config);
    for (members, expected) in [
        (&[("us", false), ("third", true), ("fourth", true)][..], "only one member can be the witness"),
        (&[("us", false), ("us", true)], "must be alone in its region"),
        (&[("third", true)], "must be alone in its region"),
    ] {
        let found = message(&with(members));
        assert!(found.contains(expected), "{found}");
    }
}

//! Names, issuing and renewal.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;

use proptest::{prop_assert, prop_assert_eq, proptest};
use rustls::pki_types::DnsName;

use super::{Authority, Description, Directory, Holder, Host, Validity, domain, node_name, read_certificates};

fn describe(pem: &str) -> Description {
    read_certificates(pem.as_bytes()).unwrap().remove(0).1
}

fn describe_file(file: &Path) -> Description {
    describe(&fs::read_to_string(file).unwrap())
}

proptest! {
    #[test]
    fn every_cluster_name_gives_valid_dns_names(cluster in "[a-bA-B0-1x._-]{1,6}|[a-zA-Z0-9._-]{60,64}") {
        let name = node_name(&cluster, u32::MAX);
        prop_assert!(DnsName::try_from(name.as_str()).is_ok() && !name.ends_with('.'), "{name}");
    }

    #[test]
    fn only_case_is_lost_in_a_domain(one in "[aA1._-]{1,3}", other in "[aA1._-]{1,3}") {
        prop_assert_eq!(domain(&one) == domain(&other), one.eq_ignore_ascii_case(&other));
    }
}

#[test]
fn names_are_stable() {
    assert_eq!(node_name("Prod_EU.west", 12), "node-12.prod_eu.west");
    assert_eq!(node_name("2026", 1), "node-1.x32303236");
}

#[test]
fn a_host_does_not_change_whom_a_certificate_identifies() {
    let authority = Authority::generate("Prod", Validity::days(9)).unwrap();
    let node = |host: &str| authority.node(2, &[host.to_owned()], Validity::days(1));
    for host in ["node-7.example.com", "NODE-2.prod", "*.example.com", "[::1]", "10.0.0.1"] {
        let holder = describe(&node(host).unwrap().certificate).holder;
        assert_eq!(holder, Holder::Node { id: 2, domain: "prod".to_owned() }, "{host}");
    }
    assert!(node("node-3.prod").unwrap_err().to_string().contains("identifies node 3"));
    assert!(node("db:9440").unwrap_err().to_string().contains("without a port"));
}

#[test]
fn a_damaged_certificate_never_panics() {
    let authority = Authority::generate("prod", Validity::days(9)).unwrap();
    let pem = authority.node(1, &["::1".to_owned()], Validity::days(1)).unwrap().certificate;
    let der = read_certificates(pem.as_bytes()).unwrap().remove(0).0.to_vec();
    for at in 0..der.len() {
        assert_eq!(Description::of(&der[..at]), None);
        let mut flipped = der.clone();
        flipped[at] ^= 0x81;
        Description::of(&flipped);
    }
}

#[test]
fn init_protects_keys_and_overwrites_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path();
    let hosts: Vec<Host> = ["db.example.com", "2=10.0.0.2"].iter().map(|host| host.parse().unwrap()).collect();
    let init = |nodes| Directory::init(path, "prod", nodes, &hosts, Validity::days(1));
    assert!(init(1).unwrap_err().to_string().contains("given for node 2"));
    assert_eq!(fs::read_dir(path).unwrap().count(), 0);

    let directory = init(2).unwrap();
    assert_eq!(describe_file(&path.join("node-1/tls.crt")).hosts, ["node-1.prod", "nodes.prod", "db.example.com"]);
    assert_eq!(describe_file(&path.join("node-2/tls.crt")).hosts[3], "10.0.0.2");
    assert_eq!(describe_file(&path.join("admin/tls.crt")).holder, Holder::Client("admin".to_owned()));
    assert_eq!(fs::read_to_string(path.join("admin/server-name")).unwrap(), "nodes.prod\n");
    #[cfg(unix)]
    for key in ["ca/ca.key", "node-1/tls.key", "admin/tls.key"] {
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&path.join(key).metadata().unwrap()) & 0o777, 0o600);
    }

    let key = fs::read_to_string(path.join("ca/ca.key")).unwrap();
    assert!(init(3).unwrap_err().to_string().contains("never overwritten"));
    assert!(!path.join("node-3").exists());
    for name in ["admin", "ca", "node-9", "..", "a/b", ""] {
        directory.add_client(name, Validity::days(1)).unwrap_err();
    }
    assert_eq!(fs::read_to_string(path.join("ca/ca.key")).unwrap(), key);
    let issued = directory.authority().client("app", Validity::days(1)).unwrap();
    let shown = format!("{directory:?} {issued:?}");
    assert!([key, issued.key].iter().all(|key| !shown.contains(key.lines().nth(2).unwrap())), "{shown}");
}

#[test]
fn renewal_keeps_names_and_keys_and_ends_with_the_ca() {
    let (own, foreign) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for path in [own.path(), foreign.path()] {
        Directory::init(path, "prod", 1, &["::1".parse().unwrap()], Validity::days(1)).unwrap();
    }
    let (file, key) = (own.path().join("node-1/tls.crt"), own.path().join("node-1/tls.key"));
    let (old, old_key) = (describe_file(&file), fs::read(&key).unwrap());
    let directory = Directory::open(own.path()).unwrap();
    assert_eq!(directory.renew(&directory.holders().unwrap(), Validity::days(9_000)).unwrap().len(), 2);
    let new = describe_file(&file);
    assert_eq!((&new.hosts, &new.subject, fs::read(&key).unwrap()), (&old.hosts, &old.subject, old_key));
    assert_ne!(new.serial, old.serial);
    assert_eq!(new.validity.until_s, describe(directory.authority().certificate()).validity.until_s);

    fs::rename(foreign.path().join("admin"), own.path().join("stranger")).unwrap();
    let error = directory.renew(&directory.holders().unwrap(), Validity::days(1)).unwrap_err().to_string();
    assert!(error.contains("stranger") && error.contains("another CA"), "{error}");
    assert_eq!(describe_file(&file), new);
}

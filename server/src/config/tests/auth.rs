//! The section `[auth]`.

use std::path::Path;

use super::{LEAST, message, parse};

const BEYOND: &str =
    "client_address = \"10.0.0.1:9440\"\n[tls]\nca_file = \"ca\"\ncert_file = \"crt\"\nkey_file = \"key\"\n";

#[test]
fn authentication_is_required_beyond_loopback_unless_the_node_opts_out() {
    let opted_out = format!("allow_insecure = true\n{BEYOND}");
    for (node, auth, is_required) in [
        ("", "", false),
        ("", "required = true", true),
        (BEYOND, "", true),
        (opted_out.as_str(), "", false),
        (opted_out.as_str(), "required = false", false),
        (opted_out.as_str(), "required = true", true),
    ] {
        let settings = parse(&format!("{LEAST}{node}[auth]\n{auth}")).unwrap().auth_settings();
        assert_eq!(settings.is_required, is_required, "{node} {auth}");
        assert_eq!(settings.audit, is_required.then(|| ("/base/data/audit".into(), 256 << 20)));
    }
    let refusal = message(&format!("{LEAST}{BEYOND}[auth]\nrequired = false"));
    assert!(refusal.contains("auth.required") && refusal.contains("node.allow_insecure"), "{refusal}");
}

#[test]
fn the_section_is_written_as_it_was_read() {
    let section = "[auth]\nrequired = false\nsuperusers = [\"a\", \"b c\"]\naudit_dir = \"log\"\naudit_mib = 3";
    let config = parse(&format!("{LEAST}{section}")).unwrap();
    assert_eq!(config.auth_settings().audit.unwrap().0, Path::new("/base/log"));
    assert_eq!(parse(&config.to_toml()).unwrap(), config);
    assert!(message(&format!("{LEAST}[auth]\nsuperusers = \"admin\"")).contains("must be a list"));
}

#[test]
fn the_cql_port_asks_for_a_password_unless_that_is_turned_off() {
    for (line, asks) in [("", true), ("cql_requires_password = true", true), ("cql_requires_password = false", false)] {
        let config = parse(&format!("{LEAST}[auth]\nrequired = true\n{line}")).unwrap();
        assert_eq!(config.auth_settings().cql_requires_password, asks);
        assert_eq!(parse(&config.to_toml()).unwrap(), config);
        assert!(config.shared_settings().contains(&format!("cql_requires_password = {asks}")));
    }
}

#[test]
fn cassandra_rights_reach_joining_nodes() {
    for is_on in [false, true] {
        let config = parse(&format!("{LEAST}[auth]\nrequired = true\ncassandra_rights = {is_on}")).unwrap();
        assert_eq!(config.auth_settings().cassandra_rights, is_on);
        assert!(config.shared_settings().contains(&format!("cassandra_rights = {is_on}")));
    }
}

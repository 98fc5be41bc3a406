//! Overrides by environment variables.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use super::{LEAST, parse};
use crate::config::{Config, Environment, Problem};

fn with(text: &str, variables: &[(&str, &str)]) -> Result<(Config, Vec<String>), Problem> {
    let environment = Environment::new(variables.iter().map(|(name, value)| (name.into(), value.into())));
    Config::parse_with(text, Path::new("/base"), &environment)
}

#[test]
fn every_setting_of_a_file_can_come_from_a_variable_instead() {
    let lines = "peer_address = 'localhost:7'\npeer_listen = '[::1]:8'\n[backup]\nregion = 'r'\nbucket = '123'\n";
    let mut config = parse(&format!("{LEAST}{lines}")).unwrap();
    config.cluster.name = "true".to_owned();
    config.network.seeds = vec!["[::1]:1".to_owned()];
    let mut variables = Vec::new();
    for (section, settings) in config.to_toml().parse::<toml::Table>().unwrap() {
        for (key, value) in settings.as_table().unwrap() {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            variables.push((format!("TREFOILD_{section}_{key}").to_uppercase(), value));
        }
    }
    let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let (read, used) = with("", &variables).unwrap();
    assert_eq!((read, used.len()), (config, variables.len()));
}

#[test]
fn a_variable_overrides_the_file() {
    let variables = [
        ("TREFOILD_NODE_REGION", "first"),
        ("TREFOIL_NODE_REGION", "second"),
        ("TREFOIL_NODE_ZONE", "1"),
        ("TREFOIL_CLUSTER_SEEDS", "[::1]:1, localhost:2"),
    ];
    let (config, used) = with(LEAST, &variables).unwrap();
    assert_eq!(config.node.zone.to_string(), "first/1");
    assert_eq!(config.network.seeds, ["[::1]:1", "localhost:2"]);
    assert_eq!(used, ["TREFOIL_CLUSTER_SEEDS", "TREFOILD_NODE_REGION", "TREFOIL_NODE_ZONE"]);
}

#[test]
fn variables_of_other_programs_change_nothing() {
    let names = "ENDPOINT SOAK PEER_ROUTES CLOCK_OFFSET_MS TLS_DIR USER PASSWORD BACKUP_BUCKET BACKUP_REGION \
                 BACKUP_ENDPOINT BACKUP_PREFIX BACKUP_PATH_STYLE BACKUP_CLUSTER PORT SERVICE_HOST PORT_9440_TCP_ADDR \
                 NODE_PORT NODE_PORT_9440_TCP CLUSTER_SERVICE_HOST CLUSTER_SERVICE_PORT_GRPC";
    let names: Vec<String> = names.split(' ').map(|name| format!("TREFOIL_{name}")).collect();
    let variables: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "other")).collect();
    for text in [LEAST.to_owned(), format!("{LEAST}[backup]\nregion = 'r'\nbucket = 'backups'\n")] {
        assert_eq!(with(&text, &variables).unwrap(), (parse(&text).unwrap(), Vec::new()));
    }
}

#[test]
fn a_wrong_variable_is_named() {
    for (name, value, expected) in [
        ("TREFOIL_STORAGE_CACHE_MIB", "1", " = 1: must be a whole number from 8"),
        ("TREFOIL_STORAGE_CACHE_MIB", "", " = \"\": must be a whole number from 8"),
        ("TREFOIL_STORAGE_HUGE_PAGES", "yes", " = \"yes\": must be true or false"),
        ("TREFOIL_NODE_PEER_ADRESS", "a:1", " is not a setting; node accepts data_dir"),
        ("TREFOIL_NODE_PEER_ADDRESS", "0.0.0.0:1", " = \"0.0.0.0:1\": a wildcard"),
        ("TREFOIL_CLUSTER_SEEDS", "a:1,b", " = [\"a:1\", \"b\"]: must be a list"),
        ("TREFOIL_CLUSTER_INITIAL_MEMBERS", "a:1", " = \"a:1\": must be a list of { address"),
        ("TREFOIL_CLUSTER_INITIAL_MEMBERS", "[{ address = \"a:1\" }]", "[0].region is missing"),
    ] {
        let found = with(LEAST, &[(name, value)]).unwrap_err().to_string();
        assert!(found.starts_with(&format!("{name}{expected}")), "{found}");
    }
    let environment = Environment::new([("TREFOIL_NODE_DATA_DIR".into(), OsString::from_vec(vec![0xff]))]);
    let found = Config::parse_with(LEAST, Path::new(""), &environment).unwrap_err().to_string();
    assert_eq!(found, "TREFOIL_NODE_DATA_DIR = \"\\xFF\": must be valid UTF-8");
}

//! Parses `--consistency`.

use trefoil_driver::Consistency;

/// Parses a level name, ignoring case.
pub fn parse(name: &str) -> Result<Consistency, String> {
    match Consistency::from_str_name(&format!("CONSISTENCY_{}", name.to_ascii_uppercase())) {
        Some(Consistency::Unspecified) | None => {
            Err("expected ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM or EACH_QUORUM".to_owned())
        }
        Some(level) => Ok(level),
    }
}

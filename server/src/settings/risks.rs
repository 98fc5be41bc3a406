//! Warnings about values that are accepted, but turn a brief fault into a lasting one.

/// A reboot can silence a node for this long, in seconds.
const REBOOT_S: u64 = 300;

/// A restart of the process, or a pause of its machine, can take this long, in seconds.
const RESTART_S: u64 = 30;

/// The warning for a setting with this value, if it needs one.
pub(crate) fn risk(name: &str, value: &str) -> Option<String> {
    let (least_s, effect) = match name {
        "topology.replace_after_s" => (REBOOT_S, "a spare replace a node, which can then never return"),
        "topology.abort_after_s" => (RESTART_S, "the moves to a node start over"),
        _ => return None,
    };
    let seconds: u64 = value.parse().ok()?;
    (1..least_s)
        .contains(&seconds)
        .then(|| format!("{name} = {seconds}: a pause or a restart can make {effect}; use at least {least_s}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_topology_delays_are_risky() {
        let warned = |name: &str| ["0", "1", "299", "300"].map(|value| risk(name, value).is_some());
        assert_eq!(warned("topology.replace_after_s"), [false, true, true, false]);
        assert_eq!(warned("topology.abort_after_s"), [false, true, false, false]);
        assert_eq!(warned("log.slow_ms"), [false; 4]);
    }
}

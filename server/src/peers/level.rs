//! Keeps builds that do not support the cluster level out of links and calls.

use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_meta::metadata::Level;

use crate::clock;

/// The shortest time between two log lines about a refused node, in microseconds. Such a node retries continuously.
const LOG_INTERVAL_US: u64 = 10_000_000;

/// When the next refusal may be logged.
static NEXT_LOG_US: AtomicU64 = AtomicU64::new(0);

/// Refuses `node` if the highest level that it announced is below the cluster's `level`. Both are raw values from
/// messages.
pub(super) fn check(node: u32, level_max: u32, level: u32) -> Result<(), String> {
    let level_max = Level::announced(level_max);
    let level = Level::announced(level);
    if level_max >= level {
        return Ok(());
    }

    let node = if node == 0 { "a node that is bootstrapping".to_owned() } else { format!("node {node}") };
    let reason = format!(
        "{node} runs a build that supports cluster level {level_max} at most, but the cluster is at level {level}; \
         upgrade that node"
    );

    let now_us = clock::now().0;
    let due = |next_us| (now_us >= next_us).then_some(now_us + LOG_INTERVAL_US);
    if NEXT_LOG_US.try_update(Ordering::Relaxed, Ordering::Relaxed, due).is_ok() {
        tracing::warn!("refusing a peer: {reason}");
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn only_a_build_below_the_level_is_refused_and_no_level_means_the_first() {
        for (level_max, level) in [(0, 0), (0, 1), (2, 0), (2, 2), (3, 2)] {
            assert_eq!(check(3, level_max, level), Ok(()));
        }
        let expected = "node 3 runs a build that supports cluster level 1 at most, but the cluster is at level 2";
        assert!(check(3, 0, 2).is_err_and(|reason| reason.starts_with(expected)));
        assert!(check(0, 2, 3).is_err_and(|reason| reason.starts_with("a node that is bootstrapping")));
    }
}

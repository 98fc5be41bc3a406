//! Shrinks a failing seed by switching things off.

use crate::swarm::{Swarm, Switch, Switches};

/// Switches off ever smaller groups, for as long as the failure remains.
///
/// Any change alters the order of all threads. A failure that needs a narrow race therefore keeps some switches that
/// have nothing to do with its cause.
pub fn shrink(mut swarm: Swarm, mut still_fails: impl FnMut(&Swarm) -> bool) -> Swarm {
    let mut group_size = swarm.on.0.len().max(2);
    while group_size > 1 {
        group_size = group_size.div_ceil(2);

        let switches: Vec<Switch> = swarm.on.0.iter().rev().copied().collect();
        for group in switches.chunks(group_size) {
            let rest = swarm.on.0.iter().copied().filter(|switch| !group.contains(switch));
            let smaller = Swarm { on: Switches(rest.collect()), ..swarm.clone() };
            if still_fails(&smaller) {
                swarm = smaller;
            }
        }
    }
    swarm
}

#[test]
fn only_the_switches_that_a_failure_needs_remain() {
    let needed: Switches = "ConditionalWrites,Undo,SlowLinks".parse().unwrap();
    let all = Swarm { on: "Feature,Operation,Fault".parse().unwrap(), ..Swarm::draw(1) };
    assert_eq!(shrink(all, |swarm| swarm.on.0.is_superset(&needed.0)).on, needed);
}

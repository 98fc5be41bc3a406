//! Faults of the links between nodes.

use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::watch;

use super::injector::Injector;
use crate::cluster::{Direction, Extent, Node};

#[derive(Debug, Clone, Copy)]
pub enum Scope {
    Node,
    Pair,
    OneWay,
    Region,
    All,
}

struct Chosen {
    name: String,
    extent: Extent,
    directions: Vec<Arc<Direction>>,
}

fn choose(injector: &mut Injector, scopes: &[Scope]) -> Option<Chosen> {
    let nodes = injector.cluster.nodes();
    let [one, other] = &nodes.sample_array(&mut injector.random)?;
    let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to)));
    let select = |name: String, extent: Extent, includes: &dyn Fn(&Node, &Node) -> bool| {
        let pairs = pairs.filter(|(from, to)| from.id != to.id && includes(from, to));
        let directions = pairs.map(|(from, to)| injector.cluster.links.direction(from, to)).collect();
        Chosen { name, extent, directions }
    };
    let is_in_pair = |node: &Node| node.id == one.id || node.id == other.id;
    let node = Extent::node(one);
    let link = Extent::Link(one.place.clone(), other.place.clone());

    Some(match scopes.choose(&mut injector.random)? {
        Scope::Node => select(format!("from and to {one}"), node, &|from, to| from.id == one.id || to.id == one.id),
        Scope::Pair => {
            select(format!("between {one} and {other}"), link, &|from, to| is_in_pair(from) && is_in_pair(to))
        }
        Scope::OneWay => match injector.random.random_range(0..3) {
            0 => select(format!("from {one}"), node, &|from, _| from.id == one.id),
            1 => select(format!("to {one}"), node, &|_, to| to.id == one.id),
            _ => select(format!("from {one} to {other}"), link, &|from, to| from.id == one.id && to.id == other.id),
        },
        Scope::Region => {
            select("between the regions".to_owned(), Extent::Wan, &|from, to| from.place.region != to.place.region)
        }
        Scope::All => select("between all nodes".to_owned(), Extent::Everything, &|_, _| true),
    })
}

pub async fn cut(injector: &mut Injector, scope: Scope) -> Option<()> {
    let Chosen { name, extent, directions } = choose(injector, &[scope])?;
    let _fault = injector.begin(extent, name);

    directions.iter().for_each(|direction| direction.cut());
    injector.hold().await;

    // What was sent meanwhile arrives late, or never.
    if injector.random.random() {
        directions.iter().for_each(|direction| direction.break_connections());
    }
    directions.iter().for_each(|direction| direction.mend());
    Some(())
}

pub async fn break_connections(injector: &mut Injector) -> Option<()> {
    let Chosen { name, extent, directions } = choose(injector, &[Scope::Node, Scope::Pair, Scope::OneWay, Scope::All])?;
    let _fault = injector.begin(extent, name);

    for _ in 0..injector.random.random_range(1..10) {
        directions.iter().for_each(|direction| direction.break_connections());
        if !injector.hold_ms(&[10..300, 300..2_000]).await {
            break;
        }
    }
    Some(())
}

/// Links that work only for some messages, for one side, or for some of the time.
pub async fn flap(injector: &mut Injector) -> Option<()> {
    match injector.random.random_range(0..4) {
        0 => impair(injector, "large packets", |direction| &direction.mtu_faults).await,
        1 => impair(injector, "connections", |direction| &direction.port_faults).await,
        _ => cut_repeatedly(injector).await,
    }
}

async fn impair(injector: &mut Injector, dropped: &str, faults: fn(&Direction) -> &watch::Sender<u32>) -> Option<()> {
    let Chosen { name, extent, directions } = choose(injector, &[Scope::OneWay])?;
    let _fault = injector.begin(extent, format!("no {dropped} {name}"));

    for direction in &directions {
        faults(direction).send_modify(|count| *count += 1);
        direction.break_connections();
    }
    injector.hold_ms(&[3_000..10_000, 10_000..30_000]).await;
    directions.iter().for_each(|direction| faults(direction).send_modify(|count| *count -= 1));
    Some(())
}

async fn cut_repeatedly(injector: &mut Injector) -> Option<()> {
    let Chosen { name, extent, directions } = choose(injector, &[Scope::Node, Scope::Pair, Scope::OneWay])?;
    let _fault = injector.begin(extent, name);

    for _ in 0..injector.random.random_range(2..8) {
        directions.iter().for_each(|direction| direction.cut());
        injector.hold_ms(&[100..1_000, 1_000..5_000]).await;

        directions.iter().for_each(|direction| direction.mend());
        injector.hold_ms(&[10..300, 300..3_000]).await;
    }
    Some(())
}

pub async fn slow(injector: &mut Injector) -> Option<()> {
    // The manual promises schema changes for round trips of up to half a second, so only such delays last long.
    let (scopes, delays_ms, durations_ms) = match injector.random.random_ratio(2, 3) {
        true => ([Scope::All, Scope::All, Scope::Node], [5..30, 30..80], [10_000..40_000, 40_000..120_000]),
        false => ([Scope::Node, Scope::Pair, Scope::OneWay], [80..400, 400..1_500], [1_000..5_000, 5_000..30_000]),
    };
    let Chosen { name, extent, directions } = choose(injector, &scopes)?;
    let delay = injector.draw_ms(&delays_ms);
    let extent = if matches!(extent, Extent::Everything) { Extent::Latency } else { extent };
    let _fault = injector.begin(extent, format!("{delay:?} {name}"));

    directions.iter().for_each(|direction| *direction.delay.lock() += delay);
    injector.hold_ms(&durations_ms).await;
    directions.iter().for_each(|direction| *direction.delay.lock() -= delay);
    Some(())
}

//! Shapes, ports and settings of developers' clusters; the processes are tested as a whole elsewhere.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::TcpListener;
use std::path::Path;

use tokio::task::JoinSet;

use super::child::Ended;
use super::children::{STOP_TIMEOUT, first_unclean};
use super::*;
use crate::config::Config;

fn options(zones: u16, nodes_per_zone: u16, port: u16) -> DevOptions {
    DevOptions { zones, nodes_per_zone, port, ..DevOptions::default() }
}

#[test]
fn another_shape_is_refused_and_the_same_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("new");
    let shape = Shape::new(&options(3, 1, 9440)).unwrap();
    shape.settle(&directory).unwrap();
    shape.settle(&directory).unwrap();
    let other = Shape::new(&options(3, 2, 9440)).unwrap().settle(&directory).unwrap_err().to_string();
    let expected = "holds a cluster created with --zones 3 --nodes-per-zone 1 --port 9440, not --zones 3 \
                    --nodes-per-zone 2 --port 9440; use the same options, or choose another --dir";
    assert!(other.ends_with(expected), "{other}");
    std::fs::write(directory.join("dev.toml"), "zones = 3\nnodes = 1\n").unwrap();
    let broken = shape.settle(&directory).unwrap_err().to_string();
    assert!(broken.contains("dev.toml") && broken.contains("nodes"), "{broken}");
}

#[test]
fn each_node_has_settings_that_hold_and_keep_what_somebody_changed() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::new(&options(3, 2, 9440)).unwrap();
    let places = shape.places(directory.path());
    let zones: Vec<&str> = places.iter().map(|place| place.zone.as_str()).collect();
    assert_eq!(zones, ["a", "a", "b", "b", "c", "c"]);
    for place in &places {
        place.write_settings(&shape, &places).unwrap();
    }
    let last = Config::load(&places[5].settings()).unwrap();
    assert_eq!(last.node.peer_address.to_string(), "127.0.0.1:9491");
    assert_eq!(last.node.data_dir, directory.path().join("node-6/data"));
    assert_eq!(last.cluster.initial_members.len(), 6);
    assert_eq!(last.topology.disk_percent_max, 100, "other files on the disk must not prevent a move");
    let endpoint = last.backup.and_then(|backup| backup.endpoint);
    assert_eq!(endpoint.as_deref(), cfg!(feature = "dev-s3").then_some("http://127.0.0.1:9449"));
    assert_eq!(last.cluster.initial_members[5].address, last.node.peer_address);
    assert_eq!(last.cluster.initial_members[5].zone, last.node.zone);

    let text = std::fs::read_to_string(places[0].settings()).unwrap();
    std::fs::write(places[0].settings(), text.replace("level = \"info\"", "level = \"debug\"")).unwrap();
    places[0].write_settings(&shape, &places).unwrap();
    assert_eq!(Config::load(&places[0].settings()).unwrap().log.level, tracing::Level::DEBUG);
}

#[test]
fn a_port_that_is_taken_or_does_not_exist_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port();
    // The client's port, since it is looked at first: a port beside this one may be anybody's.
    let place = &Shape::new(&options(1, 1, taken)).unwrap().places(Path::new("."))[0];
    let error = place.ports_are_free().unwrap_err().to_string();
    assert!(error.contains(&format!("port {taken} is in use (client port of node 1)")), "{error}");
    Shape::new(&options(1, 1, 65_526)).unwrap();
    assert!(Shape::new(&options(1, 1, 65_527)).unwrap_err().to_string().contains("up to 65536"));
    let error = Shape::new(&options(3, 2, 65_500)).unwrap_err().to_string();
    assert_eq!(
        error,
        "with --port 65500 the cluster needs ports up to 65552, but the highest is 65535; choose a lower --port"
    );
}

#[cfg(feature = "dev-s3")]
#[tokio::test]
async fn the_port_of_the_bucket_is_named_if_it_is_taken() {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port();
    let Err(error) = bucket::serve(directory.path(), taken).await else { panic!("port {taken} is taken") };
    assert!(error.to_string().contains(&format!("port {taken} is in use (S3 for backups)")), "{error}");
}

#[test]
fn picked_ports_stay_reserved_while_no_node_listens() {
    let reservation = Reservation::anywhere(11).unwrap();
    drop(TcpListener::bind(("127.0.0.1", reservation.first)).unwrap());

    for first in [reservation.first, reservation.first + 100] {
        assert!(Reservation::at(first, 1).is_err(), "another cluster could pick port {first}");
    }
    let Err(error) = Reservation::anywhere(2_600) else { panic!("the range has fewer ports") };
    assert!(error.to_string().starts_with("no 26000 consecutive ports"), "{error}");
}

#[test]
fn the_region_is_fixed_at_the_first_start() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::new(&options(2, 1, 9440)).unwrap();
    let start = |region: Option<&str>| {
        let mut places = shape.places(directory.path());
        shape::settle_region(directory.path(), &mut places, region)?;
        places.iter().try_for_each(|place| place.write_settings(&shape, &places))?;
        let region = Config::load(&places[1].settings()).unwrap().node.zone.region;
        std::fs::remove_file(places[1].settings()).unwrap();
        Ok::<String, DevError>(region)
    };
    assert_eq!(start(Some("dc1")).unwrap(), "dc1");
    assert_eq!(start(None).unwrap(), "dc1");
    let error = start(Some("dc2")).unwrap_err().to_string();
    assert!(error.contains("holds a cluster in region dc1, not dc2; omit --region"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_node_that_exceeds_the_stop_timeout_is_named() {
    let stop = async |failing: u32, hanging: &[u32]| {
        let mut ends = JoinSet::new();
        for number in 1..=3 {
            let takes = if hanging.contains(&number) { 2 * STOP_TIMEOUT } else { Duration::ZERO };
            ends.spawn(async move {
                tokio::time::sleep(takes).await;
                Ended { number, status: "failed".to_owned(), clean: number != failing }
            });
        }
        first_unclean(ends, [1, 2, 3].into()).await
    };
    assert_eq!(stop(0, &[]).await, None);
    assert_eq!(stop(2, &[]).await, Some((2, "failed".to_owned())));
    assert_eq!(stop(1, &[3]).await, Some((3, "it is still running after 60 s".to_owned())));
    assert_eq!(stop(0, &[2, 3]).await, Some((2, "it is still running after 60 s, as is node 3".to_owned())));
}

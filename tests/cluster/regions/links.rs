//! The simulated WAN itself, between plain sockets: the other tests trust its delay, its counts and its cuts.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use trefoil_server::dev::Wan;

use super::ROUND_TRIP;
use crate::wait::PATIENCE;

/// A link from node 1 in `us` to node 2 in `eu`: the dialler's socket, then the target's.
async fn connect(round_trip: Duration) -> (Wan, TcpStream, TcpStream) {
    let (us, eu) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let nodes = [("us".to_owned(), us.local_addr().unwrap()), ("eu".to_owned(), eu.local_addr().unwrap())];
    let wan = Wan::start(&nodes, round_trip, false).unwrap();
    let dialler = TcpStream::connect(wan.routes(1).1.split_once('=').unwrap().1).await.unwrap();
    (wan, dialler, eu.accept().await.unwrap().0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_delays_and_counts_each_direction_without_limiting_throughput() {
    // With one 64 KiB read per delay, these bytes would take over two minutes.
    let (round_trip, sent) = (Duration::from_secs(1), (0..16 << 20).map(|at| (at % 251) as u8).collect::<Vec<u8>>());
    let (wan, mut us, mut eu) = connect(round_trip).await;
    let (started, mut received) = (Instant::now(), vec![0; sent.len()]);
    let transfer = async { tokio::try_join!(us.write_all(&sent), eu.read_exact(&mut received)) };
    timeout(PATIENCE, transfer).await.unwrap().unwrap();
    assert!(received == sent && started.elapsed() >= round_trip / 2);

    let (started, mut answer) = (Instant::now(), String::new());
    eu.write_all(b"done").await.unwrap();
    drop(eu);
    us.read_to_string(&mut answer).await.unwrap();
    assert!(answer == "done" && started.elapsed() >= round_trip / 2);
    assert_eq!((wan.bytes("us", "eu"), wan.bytes("eu", "us")), (16 << 20, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_holds_bytes_back_until_it_is_mended() {
    let (wan, mut us, mut eu) = connect(Duration::ZERO).await;
    wan.cut_one_way(1, 2);
    us.write_u8(1).await.unwrap();
    eu.write_u8(2).await.unwrap();
    assert_eq!(us.read_u8().await.unwrap(), 2);
    wan.cut("eu");
    eu.write_u8(3).await.unwrap();
    let either = async {
        tokio::select! { byte = us.read_u8() => byte, byte = eu.read_u8() => byte }
    };
    timeout(ROUND_TRIP, either).await.unwrap_err();
    assert_eq!((wan.bytes("us", "eu"), wan.bytes("eu", "us")), (0, 1));
    wan.mend();
    assert_eq!((eu.read_u8().await.unwrap(), us.read_u8().await.unwrap()), (1, 3));
}

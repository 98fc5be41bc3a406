//! Gives out TCP ports that no other test uses, in this process or in another.
//!
//! A port must stay reserved while its node is down, so a probe is not enough. A process reserves a block of TCP ports
//! by binding the UDP port with the block's first number. The kernel releases that lock however the process ends.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use tokio::net::TcpSocket;

use crate::wait::{SOAK_PATIENCE, until_within};

/// Below the ephemeral range, so that no outgoing connection takes the port of a node that is down.
const PORTS: Range<u16> = 12_000..32_000;

const BLOCK_PORTS: u16 = 100;

/// Ports that belong to this process until it exits.
struct Block {
    unused: Range<u16>,
    _lock: UdpSocket,
}

impl Block {
    fn reserve() -> Block {
        let mut firsts: Vec<u16> = PORTS.step_by(BLOCK_PORTS.into()).collect();
        // Consecutive tests should get different blocks, because nodes can outlive their test for a moment.
        let start = std::process::id() as usize % firsts.len();
        firsts.rotate_left(start);

        let reserve = |first| Some(Block { _lock: try_lock(first).ok()?, unused: first..first + BLOCK_PORTS });
        firsts.into_iter().find_map(reserve).expect("all blocks of test ports are reserved")
    }

    fn take(&mut self, count: u16) -> Option<u16> {
        let mut candidates = self.unused.start..=self.unused.end - count;
        let first = candidates.find(|&first| (first..first + count).all(can_bind))?;
        self.unused.start = first + count;
        Some(first)
    }
}

/// The first of `count` consecutive free ports.
pub fn free_run(count: u16) -> u16 {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    assert!(count <= BLOCK_PORTS, "{count} ports do not fit into one block");

    let mut blocks = BLOCKS.lock().unwrap();
    loop {
        if let Some(first) = blocks.iter_mut().find_map(|block| block.take(count)) {
            return first;
        }
        blocks.push(Block::reserve());
    }
}

/// Waits for the fixed ports that start at `first`, and reserves them until the result is dropped.
pub async fn lock_fixed(first: u16) -> UdpSocket {
    until_within(SOAK_PATIENCE, &format!("no other test uses port {first}"), async || try_lock(first)).await
}

fn try_lock(first: u16) -> std::io::Result<UdpSocket> {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, first))
}

/// The probe does not listen. A process that another thread starts meanwhile holds a copy of the socket until its
/// `exec`, and a listening copy would keep the port from its node.
fn can_bind(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

#[test]
fn ports_stay_reserved_while_nothing_listens_on_them() {
    let first = free_run(BLOCK_PORTS);

    assert!(try_lock(first).is_err(), "another process could reserve the same block");
    assert!(!(first..first + BLOCK_PORTS).contains(&free_run(1)));
}

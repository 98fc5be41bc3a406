//! The simulator alone, on threads that race over a socket for hours.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::{IS_AVAILABLE, Simulator, is_active};

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn the_seed_decides_every_race() {
    if is_active() {
        return race();
    }
    if !IS_AVAILABLE {
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let simulator = Simulator::compile(directory.path());
    let order = |seed| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        simulator.prepare(command.args(["the_seed_decides_every_race", "--nocapture"]), seed);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap().lines().next().unwrap().to_owned()
    };

    assert_eq!(order(1), order(1));
    assert_ne!(order(1), order(2));
}

fn race() {
    let (began, listener) = (Instant::now(), TcpListener::bind("127.0.0.1:0").unwrap());
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (mut receiver, _) = listener.accept().unwrap();

    for letter in b'a'..=b'd' {
        let mut stream = stream.try_clone().unwrap();
        thread::spawn(move || {
            for hours in 1..=10 {
                thread::sleep(HOUR * hours - began.elapsed());
                stream.write_all(&[letter]).unwrap();
            }
        });
    }

    let mut order = [b'\n'; 41];
    receiver.read_exact(&mut order[..40]).unwrap();
    assert_eq!(began.elapsed().as_secs(), 36_000);
    std::io::stderr().write_all(&order).unwrap();
}

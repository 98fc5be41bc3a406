//! The decoders of repair jobs: the driver's calls, their answers, and a worker's file.

use trefoil_cluster::repair::job::{Answer, Call, Ledgers};

use super::{bytes, framed};

pub fn repair_job(data: &[u8]) {
    if let Ok(call) = Call::decode(bytes(data)) {
        assert_eq!(call.encode(), data, "accepted, and not as it is written");
    }
    if let Ok(answer) = Answer::decode(bytes(data)) {
        assert_eq!(answer.encode(), data, "accepted, and not as it is written");
    }
    for file in [data, &framed(b"TRFLRPR1", 3, data)] {
        if let Ok(ledgers) = Ledgers::decode(bytes(file)) {
            assert_eq!(ledgers.encode(), file, "accepted, and not as it is written");
        }
    }
}

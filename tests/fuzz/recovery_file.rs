//! The files that `trefoild recover` passes between hosts.

use trefoil_meta::metadata::{ForcedRecovery, Survivor};

use super::{bytes, framed};

pub fn recovery_file(data: &[u8]) {
    let sealed = |magic: &[u8; 8]| framed(magic, u64::from_le_bytes(*magic), data);
    for file in [data, &sealed(b"TRFLSRV1"), &sealed(b"TRFLRCV1")] {
        if let Ok(survivor) = Survivor::decode(bytes(file)) {
            assert_eq!(survivor.encode(), file, "accepted, and not as it is written");
            let _ = ForcedRecovery::plan(&[survivor]);
        }
        if let Ok(recovery) = ForcedRecovery::decode(bytes(file)) {
            assert_eq!(recovery.encode(), file, "accepted, and not as it is written");
        }
    }
}

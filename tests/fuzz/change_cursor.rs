//! The decoder of the cursors that consumers of a change stream send.

use trefoil_cluster::feed::cursor::Cursor;

use super::{bytes, framed};

pub fn change_cursor(data: &[u8]) {
    for saved in [data, &framed(b"TRFLCUR1", 0, data)] {
        if let Ok(cursor) = Cursor::decode(bytes(saved)) {
            assert_eq!(cursor.encode(), bytes(saved), "accepted, and not as it is written");
        }
    }
}

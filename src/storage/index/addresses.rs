//! The encoding of an ascending list of addresses, which an index file stores for each term.
//!
//! ```text
//! list    group ...                                      of 128 addresses each, but for the last group
//! group   last address varint | length varint | the others varint ...      the first, then differences
//! ```
//!
//! A reader skips the groups before the position at which its page starts.

use trefoil_model::Result;
use trefoil_model::codec::varint::{Cursor, put_prefixed, put_varint};

const GROUP_ADDRESSES: usize = 128;
const WHAT: &str = "index address list";

/// Appends a list. The addresses strictly ascend.
pub fn put_addresses(out: &mut Vec<u8>, addresses: &[u64]) {
    for (last, others) in addresses.chunks(GROUP_ADDRESSES).filter_map(<[u64]>::split_last) {
        put_varint(out, *last);
        put_prefixed(out, |out| {
            let mut before = 0;
            for address in others {
                put_varint(out, address - before);
                before = *address;
            }
        });
    }
}

/// Visits the addresses from `from` on, for as long as `visit` returns true. The visited addresses strictly ascend.
pub fn read_addresses(list: &[u8], from: u64, mut visit: impl FnMut(u64) -> bool) -> Result<()> {
    let mut cursor = Cursor::new(WHAT, list);
    let mut previous = None::<u64>;
    while cursor.remaining() > 0 {
        let last = cursor.varint()?;
        let mut others = Cursor::new(WHAT, cursor.bytes()?);
        let mut address = 0_u64;
        let mut is_done = last < from;
        while !is_done {
            is_done = others.remaining() == 0;
            address = if is_done { last } else { address.saturating_add(others.varint()?) };
            if previous.replace(address) >= Some(address) {
                return Err(cursor.corrupt("addresses are not in ascending order").into());
            }
            if address >= from && !visit(address) {
                return Ok(());
            }
        }
    }
    Ok(())
}

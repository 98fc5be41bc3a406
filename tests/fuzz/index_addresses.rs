//! The decoder of the address lists in index files. The rest of such a file is an SSTable.

use trefoil_storage::index::{put_addresses, read_addresses};

fn read(list: &[u8], from: u64) -> Option<Vec<u64>> {
    let mut addresses = Vec::new();
    let keep = |address: u64| {
        addresses.push(address);
        true
    };
    read_addresses(list, from, keep).ok()?;
    Some(addresses)
}

pub fn index_addresses(data: &[u8]) {
    read(data, 1 << 16);
    let Some(addresses) = read(data, 0) else { return };
    assert!(addresses.is_sorted_by(|left, right| left < right));
    let (mut again, middle) = (Vec::new(), addresses.len() * 2 / 3);
    put_addresses(&mut again, &addresses);
    assert_eq!(read(&again, addresses.get(middle).copied().unwrap_or(0)).as_deref(), Some(&addresses[middle..]));
}

//! The codes of a memtable's vectors in the order of their writes, packed so that a search reads memory sequentially.

use parking_lot::RwLock;
use trefoil_model::Token;

use crate::index::Key;

/// The number of codes per allocation. A reader releases the lock after each chunk, to let the writer in.
const CHUNK_CODES: usize = 64;

/// Codes of equal size, with their keys. None is ever removed, so each keeps its number.
#[derive(Debug, Default)]
pub(crate) struct CodeList(RwLock<Vec<Chunk>>);

#[derive(Debug)]
struct Chunk {
    codes: Vec<u8>,
    keys: Vec<Key>,
}

impl CodeList {
    pub(super) fn push(&self, code: &[u8], key: Key) {
        let mut chunks = self.0.write();
        if let Some(last) = chunks.last_mut().filter(|last| last.keys.len() < CHUNK_CODES) {
            last.codes.extend_from_slice(code);
            last.keys.push(key);
        } else {
            chunks.push(Chunk { codes: code.to_vec(), keys: vec![key] });
        }
    }

    /// Visits the number, the token and the code of every vector that was written before the call.
    pub(crate) fn walk(&self, mut visit: impl FnMut(usize, Token, &[u8])) {
        let count = self.0.read().len();
        for number in 0..count {
            let chunks = self.0.read();
            let Chunk { codes, keys } = &chunks[number];
            for (at, (key, code)) in keys.iter().zip(codes.chunks_exact(codes.len() / keys.len())).enumerate() {
                visit(number * CHUNK_CODES + at, key.view().token, code);
            }
        }
    }

    /// The key of a code that was visited.
    pub(crate) fn key(&self, number: usize) -> Key {
        self.0.read()[number / CHUNK_CODES].keys[number % CHUNK_CODES].clone()
    }
}

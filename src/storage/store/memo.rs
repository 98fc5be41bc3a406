//! Remembers the last result of a pure function, for figures that are polled far more often than files change.

use parking_lot::Mutex;

/// The key must cover every input of the function. The value must not hold an SSTable, which would keep it on disk.
pub(super) struct Memo<K, V>(Mutex<Option<(K, V)>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Memo(Mutex::new(None))
    }
}

impl<K: PartialEq, V: Clone> Memo<K, V> {
    /// The value for `key`. No lock is held during `compute`, so callers never wait for each other.
    pub(super) fn get(&self, key: K, compute: impl FnOnce(&K) -> V) -> V {
        let known = self.0.lock().as_ref().filter(|(known, _)| *known == key).map(|(_, value)| value.clone());
        known.unwrap_or_else(|| {
            let value = compute(&key);
            *self.0.lock() = Some((key, value.clone()));
            value
        })
    }
}

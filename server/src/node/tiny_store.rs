//! A hook for tests: a few hundred small rows fill memtables, log segments and blocks.

use std::sync::LazyLock;

use trefoil_storage::store::StoreOptions;

/// The variable that replaces the budget of the memtables, in KiB.
pub(crate) const VARIABLE: &str = "TREFOIL_TINY_STORE_KIB";

const SEGMENTS_PER_BUDGET: u64 = 4;

static BUDGET_KIB: LazyLock<Option<u32>> = LazyLock::new(|| std::env::var(VARIABLE).ok()?.parse().ok());

pub(super) fn is_on() -> bool {
    BUDGET_KIB.is_some()
}

pub(super) fn shrink(options: StoreOptions) -> StoreOptions {
    let Some(budget_bytes) = BUDGET_KIB.map(|kib| u64::from(kib) << 10) else { return options };
    StoreOptions { memtable_budget_bytes: budget_bytes, segment_bytes: budget_bytes / SEGMENTS_PER_BUDGET, ..options }
}

//! SELECT: a plan that is prepared once, and a state machine for each page.
//!
//! ```text
//!   Select ─► Execution::start ─► ReadRequest ─► coordinator ─► ResultPage ─► Execution::resume ─► Rows
//!                                      ▲                                             │
//!                                      └─────────── the page is not full ────────────┘
//! ```
//!
//! Keys, ranges, direction and limits go into the read. Filters, groups and selectors apply to the rows it returns.
//! `pushdown` lets replicas apply the filters, the limit per partition and the `needs` first, or use an index.
//! `read_size` decides how many rows a read asks for, and `scan` how many reads run at a time.
//! If one read returns the whole page as plain rows, `encoder` copies their values without decoding the rows.
//! A page ends between two rows or two groups, so the paging state is only a position and two counts.

mod attribute;
mod encoder;
mod execution;
mod grouping;
mod memory;
mod nearest;
mod needs;
mod ordering;
mod padding;
mod page;
mod plan;
mod pushdown;
mod read_size;
mod row;
mod scan;
mod scope;
mod selection;
mod view;

pub use execution::{Execution, Step};
pub use memory::Part;
pub(crate) use padding::pad;
pub use page::PAGE_BYTES_MAX;
pub use plan::Select;
pub use read_size::READ_ROWS_MAX;
pub use scan::SCAN_READS_MAX;
pub use scope::RANGES_MAX;
pub use selection::RESULT_BYTES_MAX;
pub(crate) use selection::wildcard_columns;

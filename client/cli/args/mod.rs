//! Parsers of arguments that several commands share.

pub(crate) mod consistency;
pub(crate) mod part;
pub(crate) mod point_in_time;
pub(crate) mod table_name;
pub(crate) mod time_span;

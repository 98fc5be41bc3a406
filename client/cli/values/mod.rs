//! Values, keys and rows as text and JSON.

pub(crate) mod json;
pub(crate) mod row;
pub(crate) mod text;

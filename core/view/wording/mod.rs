//! The words and phrases that several parts of a view share.

pub(crate) mod messages;
pub(crate) mod phrases;
pub(crate) mod program_output;
pub mod table_cells;
pub(crate) mod words;

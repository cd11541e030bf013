//! The content of tables: rows that share the view's records, and the columns of each kind of row. Defines the text of
//! cells and the order of rows, but not the layout.

pub(crate) mod cells;
pub(crate) mod changes;
pub(crate) mod countdowns;
pub(crate) mod events;
pub(crate) mod fencing;
pub(crate) mod instances;
pub(crate) mod jobs;
pub(crate) mod links;
pub(crate) mod nodes;
pub(crate) mod operations;
pub(crate) mod services;
mod table_row;

pub(crate) use cells::{Cell, CellContext, ColumnHeader, SortKey, level_cell, level_glyph, level_role};
pub(crate) use table_row::{RowKind, RowSubject, TableRow, find_instance_key, parse_subject};

//! Parts that several screens draw.

pub(crate) mod board_cells;
mod board_figures;
pub(crate) mod board_grid;
mod board_head;
pub(crate) mod chart_stack;
pub(crate) mod decision_pane;
pub(crate) mod details;
pub(crate) mod explanation;
pub(crate) mod fencing_summary;
pub(crate) mod link_matrix;
mod name_columns;
pub(crate) mod node_evidence;
pub(crate) mod side_pane;
pub(crate) mod split_picture;
pub(crate) mod table;
pub(crate) mod trend_pane;

//! The means to paint a terminal: themes, a surface with its widgets, the fitting of text, keys, and the terminal itself.
//! Nothing here knows the cockpit's state or its commands.
//!
//! Reading order: `theme` gives each role of text a style, `surface` draws into a buffer, and `terminal` writes the
//! difference between two buffers.

pub mod background;
pub mod chart;
pub mod choice_table;
pub mod chord;
pub mod clock;
pub mod format;
mod frame_diff;
pub mod graph;
mod ink;
pub mod input;
pub mod json_lines;
pub mod labels;
pub mod name_set;
pub mod pane_heights;
pub mod placement;
pub mod program_style;
pub mod surface;
pub mod terminal;
pub mod theme;
pub mod time_axis;
pub mod yaml_colours;

//! The cockpit: a pure function of its memory, the cluster's view and a theme.
//!
//! Reading order: [`Msg`] comes in, `update` changes the [`App`] and hands out [`CockpitRequest`], [`draw`] makes the
//! picture; `commands` is the one list of what can be told to it, `rows` what tables say, `screens` and
//! `popups` what is drawn. [`Cockpit`] runs all of it on a thread of its own, apart from the node.

mod actions;
mod app;
mod background;
mod board;
mod canvas;
mod cockpit;
mod command_table;
mod commands;
mod draw;
mod feed;
mod filter;
mod footer;
mod format;
mod frame_diff;
mod header;
mod input;
mod keymap;
mod log_pane;
mod loss_text;
mod memory;
mod mouse;
mod msg;
mod navigation;
mod past;
mod plain;
mod popups;
mod preferences;
mod program_style;
mod queries;
mod rows;
mod screens;
mod shell_line;
mod summary;
mod table_model;
mod target;
mod terminal;
mod theme;
mod typed_command;
mod update;
mod widgets;

pub use crate::cockpit::{Cockpit, CockpitExit};
pub use app::{App, CockpitSettings};
pub use commands::command_reference;
pub use draw::{DrawResult, draw};
pub use feed::Feed;
pub use loss_text::{describe_lost_instance, describe_tolerance};
pub use memory::CockpitMemory;
pub use msg::{
    ClusterConnection, CockpitRequest, DemoAction, DisplacedSlot, FenceForecast, ForecastLine, LogLine,
    LogRequest, Msg, PlanPreview, PreviewLine, SimAction,
};
pub use plain::{PLAIN_LOSSES, PLAIN_SCREENS, plain_text};
pub use preferences::Preferences;
pub use shell_line::shell_line;
pub use terminal::Painter;
pub use theme::{ColorDepth, TerminalEnv, Theme, ThemeError};
pub use update::update;

//! The terminal cockpit. The screen is a pure function of the cockpit's state, the cluster's view and a theme.
//!
//! Reading order: a [`Msg`] arrives, `update` changes the [`App`] and returns [`CockpitRequest`]s, and [`draw`] renders
//! the screen. `commands` is the registry of commands and `dispatch` runs them, `rows` defines the content of tables,
//! and `screens` and `popups` define the layout. [`Cockpit`] runs all of this on its own threads, apart from the node.

mod action_menu;
mod actions;
mod alerts;
mod app;
mod backup_targets;
mod board;
mod board_facts;
mod canvas;
mod cockpit;
mod command_table;
mod commands;
mod config_edit;
mod demo_steps;
mod demo_tour;
mod deploy_messages;
mod deploy_progress;
mod deploy_state;
mod dispatch;
mod draw;
mod feed;
mod filter;
mod folds;
mod footer;
mod graphs;
mod groups;
mod header;
mod hidden_input;
mod incident_list;
mod keymap;
mod location;
mod log_lines;
mod log_pane;
mod logs;
mod loss_text;
mod memory;
mod morning_text;
mod mouse;
mod msg;
mod navigation;
mod one_host;
mod one_host_text;
mod past;
mod personal;
mod places;
mod plain;
mod popup_state;
mod popups;
mod preferences;
mod queries;
mod releases;
mod remedies;
mod rows;
mod screens;
mod selection_text;
mod settings;
mod side_fates;
mod spec_changes;
mod split;
mod status_lines;
mod subjects;
mod summary;
mod table_model;
mod target;
mod timeline;
mod trends;
mod typed_command;
mod typed_paths;
mod typed_places;
mod typing;
mod update;
mod view_lookups;
mod widgets;

pub use app::App;
pub use commands::command_reference;
pub use config_edit::ConfigEdit;
pub use deploy_messages::{
    DeployInput, DeployNews, DeployOrder, DeployPreview, DeployReceipt, DeployRequest, ReleasedFile,
};
pub use draw::{DrawResult, draw, paint_app};
pub use feed::Feed;
pub use hidden_input::HiddenInput;
pub use log_lines::{
    HALF_PAGE_LINES, LinePosition, LogLine, LogPage, LogSearch, PageQuery, SearchDirection, name_requests,
    show_entry,
};
pub use logs::entries::EntrySplitter;
pub use logs::filter::LogFilter;
pub use logs::levels::LineLevel;
pub use logs::pattern::LogPattern;
pub use memory::CockpitMemory;
pub use msg::{
    ClusterConnection, CockpitRequest, DemoAction, DisplacedSlot, FenceForecast, ForecastLine, LogRequest,
    Msg, PlanPreview, PreviewLine, Program, SimAction,
};
pub use places::{Place, PlaceRow, PlaceValue};
pub use plain::{PLAIN_LOSSES, PLAIN_SCREENS, plain_text};
pub use preferences::{OwnCommand, Preferences};
pub use releases::answers::{
    FileDiffLine, ListedRehearsal, ListedRelease, ReleaseAnswer, ReleaseComparison, ReleaseList,
    ReleaseQuery, ReleasedService,
};
pub use settings::CockpitSettings;
pub use update::update;

pub use crate::cockpit::{Cockpit, CockpitExit};

//! Forecasts what a command or the loss of a node would do, by running the planner on a copy of State.

pub(crate) mod command_lines;
pub(crate) mod consequences;
pub(crate) mod container_notes;
pub(crate) mod data_lines;
pub(crate) mod database_duties;
pub(crate) mod dry_run;
pub(crate) mod forecast;
pub(crate) mod forecast_copies;
pub(crate) mod forecast_times;
pub(crate) mod line_nodes;
pub(crate) mod node_loss;

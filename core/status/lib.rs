//! Words the state of a cluster for the cockpit and the command line alike: what happened, what it costs and what to do.
//! Everything here is made from the typed values of a view. Advice and costs come from the planner's decisions.

mod aftermath;
mod choice_table;
mod damage;
pub mod decisions;
pub mod departures;
pub mod fates;
mod fitted_text;
mod narrator;
mod notable_nodes;
mod outcomes;
mod phrases;
pub mod relation_text;
mod remedy;
mod returns;
pub mod rollouts;
mod service_index;
mod setbacks;
mod situation;
#[cfg(test)]
mod tests;
mod tolerance;
mod topics;
mod trouble;

pub use choice_table::{ChoiceRow, ChoiceTable, describe_comeback, describe_loss, find_titled_slot};
pub use fitted_text::{FittedText, NARROWEST_LINE, cut_to_width};
pub use narrator::StatusLines;
pub use phrases::{format_time_taken, name_engine};
pub use remedy::{Remedy, RemedyInput, RemedySubject, ShellVoice, Voice};
pub use situation::Situation;
pub use tolerance::{describe_lost_quorum, describe_tolerance};
pub use trouble::{Trouble, TroubleCause};

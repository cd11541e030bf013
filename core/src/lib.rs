//! Quorate's decisions, all of them, as pure functions over plain values.
//!
//! ```text
//!     config -> node -> COMMAND -> raft -> apply -> EVENT -> reconcile -> EFFECT -> driver -> OBSERVATION
//!     OBSERVATION -> detect / plan -> COMMAND
//!     State + Observed -> VIEW -> draw            key -> Action -> COMMAND
//! ```
//!
//! Reading order: [`ids`] and [`units`] name things; [`document`] parses what people write; [`spec`] is what an
//! operator wants; [`access`] is who may ask for it; [`lease`] is a node's right to run it; [`level`] is what nodes of
//! several releases have in common; [`data`] is how an instance's stored data are identified;
//! [`observation`] and [`reach`] are what drivers report, [`effect`] what they are told to do; [`state`] is what the
//! cluster agrees on; [`detect`] judges who is alive; [`plan`] decides what to do next and explains what waits;
//! [`reconcile`] makes one node follow State, and [`cell`] a whole cluster that of its parent.

pub mod access;
pub mod asset;
pub mod backup;
pub mod catalogue;
pub mod cell;
mod changes;
pub mod command;
pub mod config;
pub mod data;
pub mod detect;
pub mod document;
pub mod effect;
pub mod env_file;
pub mod event;
pub mod evidence;
pub mod exit_advice;
pub mod fencing;
pub mod group;
pub mod guard;
pub mod ids;
pub mod incident;
pub mod job;
pub mod lease;
pub mod level;
pub mod observation;
pub mod plan;
pub mod plan_report;
pub mod plugin;
pub mod reach;
pub mod reconcile;
pub mod session;
pub mod settings;
mod shared_name;
pub mod sim;
mod sorted;
pub mod spec;
pub mod state;
pub mod units;
pub mod view;
pub mod watchdog;

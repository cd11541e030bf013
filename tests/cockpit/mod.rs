//! Tests the cockpit as an operator uses it: the real program in a real pseudo-terminal.

mod attached;
mod busy;
mod demo;
mod large_log;
mod own;
mod project;
pub mod screen;
mod sim;
mod states;
mod tape;
mod tour;

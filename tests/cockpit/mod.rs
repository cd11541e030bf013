//! The cockpit as an operator has it: the real program in a real pseudo-terminal.

mod attached;
mod demo;
mod own;
pub mod screen;
mod sim;
mod tape;
mod tour;

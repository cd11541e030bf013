//! Engines on a simulated network, in simulated time. Everything follows from a seed. Where a test has the subject of
//! one of memberlist's or serf's, it names that one.

mod failures;
mod keys;
mod membership;
mod messages;
mod network;

//! Tests Raft as nodes run it, with the real library, log store and transport. Three nodes run in one process over
//! loopback, each with its own threads and its own folder.

mod cluster;
mod crash;
mod elections;
mod faults;
mod membership;
mod power;
mod reads;
mod transport;

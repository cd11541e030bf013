//! Tests the executors with the real guard and real processes. The tests send the requests that a node sends, and check
//! the results on the host.

mod cgroup2;
mod contract;
mod deadlines;
mod deaths;
mod folders;
mod guest;
mod health;
mod hooks;
mod http_checks;
mod lifecycle;
mod limits;
#[cfg(feature = "libvirt")]
mod machines;
mod members;
mod node;
mod output;
mod rerun;
mod rig;
mod twin;
mod units;
mod updates;
mod watchdog;
mod workload;

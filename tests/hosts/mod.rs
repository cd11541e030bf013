//! Hosts as users have them: systemd is process 1, and Quorate comes from the Debian package. They are booted, upgraded
//! and shut down, and judged only by what workloads and clients wrote down.

mod bed;
mod benchmark;
mod fleet;
mod host;
mod records;
mod shop;
mod shutdowns;
mod sickness;
mod site;
mod stack;
mod state_disk;
mod tutorial;
mod watchers;

//! Whole nodes as real processes on loopback: founded, joined, killed, restarted and wiped, steered by the
//! real command line alone.

mod access;
mod accounts;
mod backups;
mod bmc;
mod container;
mod cut_off;
mod deleted_data;
mod deploy_wait;
mod deploys;
mod disaster;
mod diverged;
mod doctor;
mod drain;
mod encryption;
mod ended_work;
mod fencing;
mod files;
mod foreign;
mod growth;
mod health;
mod holders;
mod hostile;
mod hosts;
mod install;
mod joins;
mod leadership;
mod logs;
mod losses;
mod monitoring;
mod moves;
mod net;
mod notifications;
mod packages;
#[path = "../common/parts.rs"]
mod parts;
mod plugins;
mod puts;
mod rest;
mod rig;
mod rollouts;
mod secret_change;
mod segments;
mod services;
mod shared_host;
mod state_folders;
mod terminal;
mod unauthenticated;
#[path = "../common/unit_host.rs"]
mod unit_host;
#[path = "../common/wait.rs"]
mod wait;
mod wire;

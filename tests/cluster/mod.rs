//! Whole nodes as real processes on loopback: founded, joined, killed, restarted and wiped, steered by the
//! real command line alone.

mod access;
mod accounts;
mod agents;
mod artifacts;
mod backups;
mod bmc;
mod catalogue;
mod cells;
mod configs;
mod container;
mod cut_off;
mod data;
mod deleted_data;
mod deploy_wait;
mod deploys;
mod disaster;
mod diverged;
mod dns;
mod doctor;
mod drain;
mod elections;
mod encryption;
mod ended_work;
mod fencing;
mod files;
mod foreign;
mod gossip;
mod growth;
mod health;
mod holders;
mod hostile;
mod hosts;
mod install;
mod jobs;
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
#[path = "../common/ports.rs"]
mod ports;
mod programs;
mod puts;
mod rest;
mod rig;
mod rollouts;
mod second_pass;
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

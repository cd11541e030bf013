//! PostgreSQL and Redis on three hosts, checked by clients on a fourth host that stays connected to all
//! three.

mod administration;
mod archive;
mod backups;
mod benchmark;
pub mod clients;
pub mod connection;
mod conversion;
mod damage;
mod disks;
mod faults;
mod listening;
mod old_data;
mod patroni;
mod replica_set;
mod restic_backups;
mod segments;

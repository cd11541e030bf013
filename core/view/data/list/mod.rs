//! One list of all data: every state folder, volume, database and writable mount, with whether a standby and a backup
//! cover it.
//!
//! The row of a service holds only what follows from the files (`declared`), so it neither grows with the instances nor
//! changes with each copy. `items` joins that with the copies and backups that exist, whenever somebody asks.

pub(crate) mod declared;
pub(crate) mod items;
pub(crate) mod model;
pub(crate) mod outside_needs;
pub(crate) mod repository_problems;
pub(crate) mod tracker;

//! Compatibility with the previous release: in-place upgrades of data folders, mixed clusters, and the manuals and
//! backups of the last two releases, and the command lines and clients of 0.5 and 0.8.
//! tests/parts/released.sh builds these programs from the Git history.

mod assets;
mod callers;
mod compare;
mod every_key;
mod logs;
mod manuals;
mod mixed;
pub mod released;
mod rollouts;
mod secrets;
mod state_folders;
mod tenants;
mod upgrade;

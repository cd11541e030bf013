//! Compatibility with the previous release: in-place upgrades of data folders, mixed clusters, and each version's
//! command line and clients. tests/parts/released.sh builds the released program from the Git history.

mod assets;
mod callers;
mod compare;
mod logs;
mod mixed;
mod released;
mod rollouts;
mod state_folders;
mod tenants;
mod upgrade;

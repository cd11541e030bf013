//! This program and the released one before it: data folders taken over in place, clusters of both, and each other's
//! command lines and clients. The released program is built from the history by tests/parts/released.sh.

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

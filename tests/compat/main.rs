//! This program and the released one before it: data folders taken over in place, clusters of both, and each other's
//! command lines and clients. The released program is built from the history by tests/parts/released.sh.

mod callers;
#[path = "../common/clients.rs"]
#[expect(dead_code, reason = "all writes here are judged")]
mod clients;
mod compare;
#[path = "../common/judge/mod.rs"]
#[expect(dead_code, reason = "the services here are few and known")]
mod judge;
mod logs;
mod mixed;
#[path = "../cluster/net.rs"]
#[expect(dead_code, reason = "no road is cut here")]
mod net;
#[path = "../common/parts.rs"]
mod parts;
#[path = "../common/ports.rs"]
mod ports;
mod released;
#[path = "../cluster/rig.rs"]
#[expect(dead_code, reason = "the tests of clusters use the rest")]
mod rig;
mod rollouts;
mod state_folders;
mod tenants;
mod upgrade;
#[path = "../common/wait.rs"]
mod wait;

//! Tests the cluster's decisions from outside. Only `apply` changes State, `detect` makes the verdicts, `plan` makes
//! the plans, and a small world of simulated nodes obeys them.

mod assets;
mod checklist;
mod comings_and_goings;
mod data;
mod detect;
mod disks;
mod ended_runs;
mod every_node;
mod failover;
mod fencing;
mod full_disks;
mod holds;
mod job_slots;
mod jobs;
mod large;
mod leadership;
mod leases;
mod left_data;
mod machines;
mod membership;
mod operations;
mod outlook;
mod preemption;
mod previews;
mod proxied;
mod random;
mod rebalance;
mod recovery;
mod relations;
mod rollouts;
mod sessions;
mod standbys;
mod what_if;
mod workloads;
mod world;

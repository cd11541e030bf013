//! Tests that a node whose State has diverged is reported to operators at once, and never leads for long.

use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_state::command::Command;
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{Invariant, PlantedBugs, SimOptions};

/// The host with the planted bug.
const HOST: usize = 1;
/// The time at which operators begin to write keys. The revision that triggers the bug follows soon after.
const BUSY_MS: u64 = 4_000;
/// The times at which an operator makes the host leader, in spite of the bug.
const TRANSFERS: [u64; 3] = [12_000, 14_000, 16_000];
/// The heartbeat interval of the profile `lan`.
const HEARTBEAT_MS: u64 = 250;

/// The observations of one run. Times are in milliseconds since the bug first appeared.
#[derive(Debug, Default)]
struct Found {
    /// When the node was first reported to operators.
    named: Option<u64>,
    /// How long the node led in total after it was reported.
    led: u64,
    /// Other nodes that were reported by mistake.
    wrongly: Vec<(u64, NodeId)>,
}

/// Returns the nodes that the leader's waiting report lists as diverged.
fn named(world: &SimWorld) -> Vec<NodeId> {
    let nodes = world.hosts.iter().filter_map(|host| host.node.as_ref());
    let plans = nodes
        .filter(|node| node.replica.has_committed_in_term())
        .filter_map(|node| node.leader_memory.as_ref());
    let lines = plans.flat_map(|leading| &leading.plan.waiting);
    let says = |cause: &WaitCause| matches!(cause, WaitCause::Operator(WaitReason::Diverged(..)));
    let told = lines.filter(|(_, lines)| lines.iter().any(|line| says(&line.cause)));
    let node = |subject: &Subject| match subject {
        Subject::Node(node) => Some(node.clone()),
        Subject::Slot(_) | Subject::Operation(_) => None,
    };
    told.filter_map(|(subject, _)| node(subject)).collect()
}

fn play(seed: u64, hosts: usize, leads: bool) -> Found {
    let mut script = Script::new(ClusterShape { hosts, ..ClusterShape::default() }, &["db", "batch"]);
    for at in 0..120 {
        let put = Command::KvPut { key: b"key".to_vec(), value: vec![at], ttl: None, if_revision: None };
        script = script.with_request(BUSY_MS + u64::from(at) * 30, put);
    }
    let before = leads.then_some(BUSY_MS - 500);
    for at in TRANSFERS.into_iter().chain(before) {
        script = script.with_fault(at, SimFault::Transfer { to: HOST });
    }
    let broken =
        PlantedBugs::with_bug(BugKind::UnequalApply).judged_only_by(Invariant::NoExclusiveSlotRunsTwice);
    let options =
        SimOptions { script: Some(Arc::new(script)), planted_bugs: broken, ..SimOptions::default() };
    let mut world = SimWorld::new(seed, &options);
    let mut since = None;
    let mut before = 0;
    let mut found = Found::default();
    while world.ctx.now_us < 20_000_000 && world.run_next_event() {
        let now = world.ctx.now_us / 1_000;
        let Some(node) = world.hosts[HOST].node.as_ref() else { continue };
        if node.state.revision.0 <= 60 {
            continue;
        }
        let after = now - *since.get_or_insert(now);
        if found.named.is_some() && node.replica.is_leader() {
            found.led += now - before;
        }
        before = now;
        for name in named(&world) {
            if name == world.hosts[HOST].name {
                found.named.get_or_insert(after);
            } else if !found.wrongly.iter().any(|(_, known)| *known == name) {
                found.wrongly.push((after, name));
            }
        }
    }
    found
}

#[test]
fn a_node_whose_state_differs_is_named_within_two_heartbeats_and_does_not_lead() {
    for (hosts, leads) in [(3, false), (5, false), (3, true), (5, true)] {
        for seed in 0..5 {
            let found = play(seed, hosts, leads);
            println!("{hosts} hosts, leads {leads}, seed {seed}: {found:?}");
            assert!(found.named.is_some_and(|after| after <= 2 * HEARTBEAT_MS), "{found:?}");
            assert!(found.led <= 2 * HEARTBEAT_MS * TRANSFERS.len() as u64, "{found:?}");
            assert_eq!(found.wrongly, []);
        }
    }
}

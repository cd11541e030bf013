//! Rejoins hosts that belong to no cluster.
//!
//! A host with an empty disk asks to be admitted as a new node. If a disk holds the data of another machine or of a
//! removed node, operators first replace it with an empty one.

use quorate_model::ids::{NodeId, RaftId};
use quorate_state::command::{Actor, Command, NodeAdmission, Proposal};
use quorate_state::{Answer, Reply, State};

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::clones::{attest_rebooted_host, has_rebooted_beside_clone};
use crate::host::context::SimContext;
use crate::host::messages::{ProposalOrigin, SimEvent, SimMessage};
use crate::recovery::{is_current_member, is_former_member};

/// How often operators check for such hosts, in microseconds of true time.
pub(super) const REJOIN_INTERVAL_US: u64 = 900_000;

pub(super) fn rejoin_hosts(hosts: &mut [SimHost], ctx: &mut SimContext) {
    ctx.schedule_after(REJOIN_INTERVAL_US, SimEvent::RejoinHosts);
    let members = hosts.iter().filter(|host| is_current_member(host, ctx) && !host.facts.is_agent);
    let newest = members.filter_map(|host| host.node.as_ref().map(|node| &node.state));
    let newest = newest.max_by_key(|state| state.revision);
    // Nodes that have just restarted from their disks may have an outdated State.
    let Some(newest) = newest.filter(|state| state.revision >= ctx.newest_revision).cloned() else { return };
    for host in hosts.iter_mut().filter(|host| host.is_running()) {
        if is_former_member(host, ctx) {
            if ctx.healed || ctx.now_us >= host.former_noticed_us {
                host.remove_identity(ctx);
            }
        } else if has_useless_data(host, &newest) {
            host.install_empty_disk(ctx);
            ctx.tell_story(
                host.name.as_str(),
                format_args!("is given an empty disk: its data are of no use"),
            );
        }
        if ctx.healed && has_rebooted_beside_clone(host, &newest) {
            let to = ctx.random.draw_index(ctx.hosts_by_name.len());
            attest_rebooted_host(host, ctx, &newest, host.index, to);
        }
        if host.disk.raft_id.is_none() {
            request_admission(host, ctx);
        }
    }
}

/// True if the disk belongs to another machine or to a removed node. Needs the newest State, because an older one may
/// predate the node's admission.
fn has_useless_data(host: &SimHost, newest: &State) -> bool {
    let left = host
        .disk
        .raft_id
        .is_some_and(|id| newest.node_by_raft_id(id).is_none() && host.disk.admitted_at <= newest.revision);
    host.disk.machine != host.machine_id() || left
}

/// True if another voter has lost its disk, and the rest would be no majority without this node. Such a node must not be
/// removed, because it would get an empty disk too. Outside the simulator only the planner removes nodes.
pub(super) fn is_vote_needed(node: &NodeId, hosts: &[SimHost], ctx: &SimContext) -> bool {
    let members = || hosts.iter().filter(|host| is_current_member(host, ctx));
    let Some(newest) = members().max_by_key(|host| host.disk.log.last_position()) else { return false };
    let membership = newest.disk.log.newest_membership();
    let remains = |id: RaftId| members().any(|host| host.name != *node && host.is_member(id));
    membership.voters.len() > 1 && !membership.has_quorum(remains)
}

/// What a host reports when it joins.
pub(super) fn build_admission(host: &SimHost) -> NodeAdmission {
    NodeAdmission {
        machine: host.machine_id(),
        disk: host.disk.id.clone(),
        boot: host.boot_id(),
        witness: host.witness,
        weight: host.weight,
        facts: host.facts.clone(),
    }
}

/// Sends an admission request to a random host.
fn request_admission(host: &mut SimHost, ctx: &mut SimContext) {
    if !host.is_running() || host.disk.raft_id.is_some() || host.disk.is_full(ctx.now_us) {
        return;
    }
    let admission = build_admission(host);
    let proposal = Proposal {
        request_id: None,
        actor: Actor::Node(host.name.clone()),
        proposed_at: host.wall_clock_at(ctx.now_us),
        expected_revision: None,
        command: Command::AdmitNode(admission),
    };
    let to = ctx.random.draw_index(ctx.hosts_by_name.len());
    let origin = ProposalOrigin::Joiner { host: host.index, disk: host.disk.number };
    ctx.send_message(host.index, to, SimMessage::Propose { proposal: Box::new(proposal), origin, hops: 0 });
}

/// Handles the answer to an admission request. The host starts as a node if it still has the disk that was admitted.
pub(super) fn complete_admission(host: &mut SimHost, ctx: &mut SimContext, disk: u64, answer: &Answer) {
    let Ok(Reply::Admitted(id)) = &answer.result else { return };
    if host.disk.number != disk || host.disk.raft_id.is_some() || !host.is_running() {
        return;
    }
    ctx.count_event(CoverageEvent::Joins);
    ctx.log_event(&host.name, format_args!("is admitted as {id}"));
    host.disk.raft_id = Some(*id);
    host.disk.admitted_at = answer.revision;
    let history = ctx.current_history;
    host.set_history(ctx, history);
    ctx.hosts_by_raft_id.insert(*id, host.index);
    host.start_node(ctx);
}

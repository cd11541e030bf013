//! Added to a released simulator: what the cluster of a drawn world committed.

use super::raft_log::SimPayload;
use super::world::SimWorld;
use super::{SimOptions, recovery};
use quorate_state::State;
use quorate_state::command::Proposal;

/// Runs a world. Every entry that its newest node has applied, and the State that node came to.
pub fn committed(seed: u64, options: &SimOptions) -> Option<(Vec<Vec<Proposal>>, State)> {
    let mut world = SimWorld::new(seed, options);
    while world.is_running() && world.run_next_event() {}
    let members = world.hosts.iter().filter(|host| recovery::is_current_member(host, &world.ctx));
    let states = members.filter_map(|host| Some((&host.node.as_ref()?.state, &host.disk.log)));
    // An agent has no log, and only a part of State.
    let states = states.filter(|(state, log)| log.entries.len() as u64 >= state.revision.0);
    let (state, log) = states.max_by_key(|(state, _)| state.revision)?;
    let applied = log.entries.iter().take(usize::try_from(state.revision.0).ok()?);
    let entries = applied.map(|entry| match &entry.payload {
        SimPayload::Proposals(proposals) | SimPayload::Recovery(_, proposals) => proposals.to_vec(),
        SimPayload::Empty | SimPayload::Members(_) => Vec::new(),
    });
    Some((entries.collect(), state.clone()))
}

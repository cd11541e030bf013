//! Agents in the simulator: how they find the leader and take in their part of State, and how the leader sends it. Parts
//! travel whole and by themselves here, so they come late, twice, out of order or never.

use std::sync::Arc;

use crate::ids::{NodeId, RaftId};
use crate::observation::NodeReport;
use crate::sim::CoverageEvent;
use crate::sim::host::SimHost;
use crate::sim::host::context::{SimContext, SimMessage};
use crate::sim::host::node::SimNode;
use crate::sim::invariants::TrueEvent;
use crate::sim::planted_bugs::{BugKind, SafetyRule};
use crate::state::{PartScope, PartSource, State};
use crate::units::BootMs;

/// What an agent knows of who leads.
#[derive(Debug, Default)]
pub(in crate::sim) struct SimLeaderSearch {
    term: u64,
    /// Has the leader sent anything since the last heartbeat?
    is_heard: bool,
}

impl SimNode {
    /// Before an agent's heartbeat: asks all hosts who leads, if the last one had no answer.
    pub(in crate::sim) fn doubt_leader(&mut self, host: &SimHost, ctx: &mut SimContext) {
        if host.facts.is_agent() && !std::mem::take(&mut self.leader_search.is_heard) {
            for other in (0..ctx.disk_histories.len()).filter(|other| *other != host.index) {
                ctx.send_message(host.index, other, SimMessage::FindLeader);
            }
        }
    }

    pub(in crate::sim) fn answer_leader_search(&self, host: &SimHost, ctx: &mut SimContext, asker: usize) {
        if let Some(leader) = self.replica.leader.filter(|_| !host.facts.is_agent()) {
            ctx.send_message(host.index, asker, SimMessage::LeaderHint { term: host.disk.log.term, leader });
        }
    }

    pub(in crate::sim) fn receive_leader_hint(&mut self, term: u64, leader: RaftId) {
        if term >= self.leader_search.term {
            self.leader_search.term = term;
            if self.replica.leader.replace(leader) != Some(leader) {
                self.next_heartbeat = Default::default();
            }
        }
    }

    pub(in crate::sim) fn receive_part(&mut self, ctx: &mut SimContext, session: u64, part: Arc<State>) {
        if session != self.session {
            return;
        }
        self.leader_search.is_heard = true;
        if part.is_as_new_as(&self.state) {
            ctx.count_event(CoverageEvent::PartsTaken);
            self.state = Arc::unwrap_or_clone(part);
            self.needs_reconcile = true;
        }
    }

    pub(in crate::sim) fn receive_from_parent(&mut self, message: SimMessage, now: BootMs) {
        if let Some(leading) = &mut self.leader_memory {
            leading.receive_from_parent(message, now);
        }
    }

    /// As leader: sends an agent its part, for what it last reported. Does nothing for other nodes.
    pub(in crate::sim) fn send_part(&self, host: &SimHost, ctx: &mut SimContext, node: &NodeId) {
        let Some(leading) = self.leader_memory.as_ref() else { return };
        let is_agent = self.state.nodes.get(node).is_some_and(|record| record.facts.is_agent());
        let Some((session, report)) = leading.last_report(node).filter(|_| is_agent) else { return };
        let whole = Arc::new(self.state.clone());
        let part = Arc::new(cut_part(ctx, &whole, report));
        ctx.true_events.push(TrueEvent::PartSent {
            whole,
            part: part.clone(),
            report: Box::new(report.clone()),
        });
        ctx.send_to_node(host.index, node, SimMessage::Part { session, part });
    }
}

fn cut_part(ctx: &SimContext, whole: &Arc<State>, report: &NodeReport) -> State {
    let mut part =
        PartSource::new(whole.clone()).cut_part(&report.node, &Arc::new(PartScope::of_report(report)));
    if ctx.has_bug(BugKind::PartWithoutOperations) {
        part.operations = Default::default();
    }
    if ctx.is_rule_off(SafetyRule::PartSaysWhatItCovers) {
        part.scope = None;
    }
    part
}

//! Simulated agents: how they find the leader and receive their part of State, and how the leader sends that part.
//!
//! Each part is sent whole in its own message, so parts can be late, duplicated, reordered or lost.

use std::sync::Arc;

use quorate_model::ids::{NodeId, RaftId};
use quorate_model::observation::{NodeData, NodeReport};
use quorate_model::units::BootMs;
use quorate_state::{PartScope, PartSource, State};

use crate::CoverageEvent;
use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimMessage;
use crate::host::node_memory::SimNode;
use crate::planted_bugs::{BugKind, SafetyRule};

impl SimNode {
    /// Called before each heartbeat. If the previous one got no answer, an agent asks all hosts who the leader is.
    pub(crate) fn doubt_leader(&mut self, host: &SimHost, ctx: &mut SimContext) {
        if host.facts.is_agent && !std::mem::take(&mut self.leader_search.is_heard) {
            for other in (0..ctx.disk_histories.len()).filter(|other| *other != host.index) {
                ctx.send_message(host.index, other, SimMessage::FindLeader);
            }
        }
    }

    pub(crate) fn answer_leader_search(&self, host: &SimHost, ctx: &mut SimContext, asker: usize) {
        if let Some(leader) = self.replica.leader.filter(|_| !host.facts.is_agent) {
            ctx.send_message(host.index, asker, SimMessage::LeaderHint { term: host.disk.log.term, leader });
        }
    }

    pub(crate) fn receive_leader_hint(&mut self, term: u64, leader: RaftId) {
        if term >= self.leader_search.term {
            self.leader_search.term = term;
            if self.replica.leader.replace(leader) != Some(leader) {
                self.next_heartbeat = Default::default();
            }
        }
    }

    pub(crate) fn receive_part(&mut self, ctx: &mut SimContext, session: u64, part: Arc<State>) {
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

    pub(crate) fn receive_from_parent(&mut self, message: SimMessage, now: BootMs) {
        if let Some(memory) = &mut self.leader_memory {
            memory.receive_from_parent(message, now);
        }
    }

    /// On the leader, sends an agent the part of State that matches its last report. Does nothing if `node` is not an
    /// agent.
    pub(crate) fn send_part(&self, host: &SimHost, ctx: &mut SimContext, node: &NodeId) {
        let Some(memory) = self.leader_memory.as_ref() else { return };
        let is_agent = self.state.nodes.get(node).is_some_and(|record| record.facts.is_agent);
        let Some((session, report)) = memory.last_report(node).filter(|_| is_agent) else { return };
        let whole = Arc::new(self.state.clone());
        let part = Arc::new(cut_part(ctx, &whole, report, memory.folders.get(node).map(Arc::as_ref)));
        ctx.true_events.push(TrueEvent::PartSent {
            whole,
            part: part.clone(),
            report: Box::new(report.clone()),
        });
        ctx.send_to_node(host.index, node, SimMessage::Part { session, part });
    }
}

fn cut_part(ctx: &SimContext, whole: &Arc<State>, report: &NodeReport, data: Option<&NodeData>) -> State {
    let mut scope = PartScope::of_report(report);
    let reports = data.into_iter().flat_map(|data| &data.state_folders);
    scope.slots.extend(reports.flat_map(|report| report.numbers.copies.keys()).cloned());
    let mut part = PartSource::new(whole.clone()).cut_part(&report.node, &Arc::new(scope));
    if ctx.has_bug(BugKind::PartWithoutOperations) {
        part.operations = Default::default();
    }
    if ctx.is_rule_off(SafetyRule::PartSaysWhatItCovers) {
        part.scope = None;
    }
    part
}

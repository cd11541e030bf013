//! What an operator must know before fencing a node: whether fencing is allowed and by which quorum, the reasons, and
//! how to undo it. Used by the cockpit's dialog and by the command line's dry run.

use quorate_formats::sentences::is_dated_reason;
use quorate_model::fencing::FenceAction;
use quorate_model::ids::{NodeId, OperationId};
use quorate_model::units::Millis;

use crate::model::cluster::{ClusterView, EvidenceView, NodeState, NodeView};
use crate::trouble::problems::has_left_cluster;
use crate::wording::phrases::format_count;

/// The conditions and consequences of fencing a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceTerms {
    /// True if fencing may be requested through the viewing node.
    pub allowed: bool,
    /// The quorum that allows fencing; or why fencing is not allowed, and what to do instead.
    pub allowance: String,
    /// What would be done, level by level.
    pub methods: Vec<String>,
    /// The node's state and the reasons for it.
    pub because: Vec<String>,
    /// The same without the silence that was measured when the node was declared lost, and without the planned fencing.
    pub present: Vec<String>,
    /// True if the first reason warns that the node is alive.
    pub is_alive: bool,
    /// Other evidence that nothing runs on the node; empty if nothing waits for evidence.
    pub evidence: Vec<EvidenceView>,
    /// How to undo it.
    pub undo: String,
}

/// Returns the terms of fencing a node, according to this view.
pub fn fence_terms(view: &ClusterView, node: &NodeView) -> FenceTerms {
    let (allowed, allowance) = check_allowance(view, node);
    let name = &node.name;
    let mut because = vec![node.why.verdict.clone()];
    because.extend(node.why.because.iter().cloned());
    let is_alive = node.state == NodeState::Alive && node.observed;
    if is_alive {
        because.insert(0, format!("{name} is ALIVE: draining or stopping it is gentler"));
    }
    let method = |level: &[crate::FenceMethodView]| {
        let names = level.iter().map(|method| {
            let attempts = format_count(method.attempts as usize, "attempt", "attempts");
            format!(
                "{} ({}), {attempts} of {}",
                method.name,
                if method.action == FenceAction::Reboot { "reboot" } else { "off" },
                Millis(method.timeout_ms).format_rounded()
            )
        });
        names.collect::<Vec<_>>().join(" and ")
    };
    let reboots = node.fencing.levels.iter().flatten().any(|method| method.action == FenceAction::Reboot);
    FenceTerms {
        allowed,
        allowance,
        methods: node.fencing.levels.iter().map(|level| method(level)).collect(),
        present: because.iter().filter(|reason| !is_dated_reason(reason)).cloned().collect(),
        is_alive,
        because,
        evidence: node.why.evidence.clone(),
        undo: match reboots {
            _ if view.awaits_rejoin(name) => {
                format!("none; {name} stays off, because the recovery left it behind")
            }
            true => format!("none; {name} is switched on again once it is proven off, and rejoins by itself"),
            false => format!("none after power-off; {name} can rejoin by itself when it is powered on"),
        },
    }
}

fn check_allowance(view: &ClusterView, node: &NodeView) -> (bool, String) {
    let quorum_status = &view.standing;
    let name = &node.name;
    let heard = quorum_status.voters_heard;
    let voters = quorum_status.voters;
    if quorum_status.is_electing() && !has_left_cluster(view) {
        return (
            false,
            format!(
                "no leader has a quorum yet: {heard} of {voters} voters are heard, so wait for the election"
            ),
        );
    }
    if !quorum_status.quorum {
        let needed = quorum_status.voters_needed;
        let way = if *name == view.me {
            format!("{name} cannot fence itself")
        } else if node.fencing.levels.is_empty() {
            format!("switch {name} off by hand, since it has no fence method")
        } else {
            format!("quorate fence {name} --without-quorum --confirm {name} --reason WHY")
        };
        return (
            false,
            format!(
                "NO QUORUM from here: {heard} of {voters} voters heard, {needed} needed. The side with quorum may \
                 fence. If there is none any more and this is the survivor: {way}"
            ),
        );
    }
    if node.fencing.levels.is_empty() {
        return (
            false,
            format!(
                "{name} has no fence method: configure fencing.methods there, or switch it off by hand and attest \
                 that it is dead: quorate attest {name} --dead --reason WHY"
            ),
        );
    }
    if let Some(OperationId(id)) = node.fencing.operation {
        return (false, format!("operation {id} fences {name} already: wait for it, or cancel it"));
    }
    if node.state == NodeState::Fenced {
        return (false, format!("{} already: nothing is left to do", node.why.verdict));
    }
    let side = view.links.sides.iter().find(|side| side.mine).filter(|_| view.links.sides.len() > 1);
    let side = side.map_or_else(String::new, |side| {
        let nodes: Vec<&str> = side.nodes.iter().map(NodeId::as_str).collect();
        format!("Side {} {{{}}} has ", side.name, nodes.join(" "))
    });
    let leader =
        quorum_status.leader.as_ref().map_or_else(String::new, |leader| format!(", leader {leader}"));
    (true, format!("{side}quorum ({heard}/{voters}, term {}{leader})", quorum_status.term))
}

//! What an operator has to know before a node is fenced: whether it is allowed and by which quorum, the reasons, and
//! how to undo it. Used by the cockpit's dialog and the command line's dry run.

use crate::ids::{NodeId, OperationId};
use crate::units::Millis;
use crate::view::messages::format_count;
use crate::view::model::{ClusterView, EvidenceView, NodeState, NodeView};

/// The terms of a fencing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceTerms {
    /// May it be asked for from here?
    pub allowed: bool,
    /// By which quorum; or why not, and what to do instead.
    pub allowance: String,
    /// What would be done, level by level.
    pub methods: Vec<String>,
    /// The reasons, and since when they hold.
    pub because: Vec<String>,
    /// Other evidence that nothing runs there; empty where nothing waits for it.
    pub evidence: Vec<EvidenceView>,
    /// How to undo it.
    pub undo: String,
}

/// The terms of fencing this node, as this view has them.
pub fn fence_terms(view: &ClusterView, node: &NodeView) -> FenceTerms {
    let (allowed, allowance) = check_allowance(view, node);
    let name = &node.name;
    let mut because = vec![node.why.verdict.clone()];
    because.extend(node.why.because.iter().cloned());
    if node.state == NodeState::Alive && node.observed {
        because.insert(0, format!("{name} is ALIVE: draining or stopping it is gentler"));
    }
    let method = |level: &[crate::view::FenceMethodView]| {
        let names = level.iter().map(|method| {
            let attempts = format_count(method.attempts as usize, "attempt", "attempts");
            format!(
                "{} ({}), {attempts} of {}",
                method.name,
                method.action,
                Millis(method.timeout_ms).format_rounded()
            )
        });
        names.collect::<Vec<_>>().join(" and ")
    };
    let reboots = node.fencing.levels.iter().flatten().any(|method| method.action == "reboot");
    FenceTerms {
        allowed,
        allowance,
        methods: node.fencing.levels.iter().map(|level| method(level)).collect(),
        because,
        evidence: node.why.evidence.clone(),
        undo: match reboots {
            true => format!("none; {name} is switched on again once it is proven off, and rejoins by itself"),
            false => format!("none after power-off; {name} can rejoin by itself when it is powered on"),
        },
    }
}

fn check_allowance(view: &ClusterView, node: &NodeView) -> (bool, String) {
    let (standing, name) = (&view.standing, &node.name);
    let (heard, voters) = (standing.voters_heard, standing.voters);
    if !standing.quorum {
        let needed = standing.voters_needed;
        return (
            false,
            format!(
                "NO QUORUM from here: {heard} of {voters} voters heard, {needed} needed. The side with quorum may \
                 fence. If there is none any more and this is the survivor: quorate fence {name} \
                 --without-quorum"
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
        return (false, format!("{name} is proven unable to act already: nothing is left to do"));
    }
    let side = view.links.sides.iter().find(|side| side.mine).filter(|_| view.links.sides.len() > 1);
    let side = side.map_or_else(String::new, |side| {
        let nodes: Vec<&str> = side.nodes.iter().map(NodeId::as_str).collect();
        format!("Side {} {{{}}} has ", side.name, nodes.join(" "))
    });
    let leader = standing.leader.as_ref().map_or_else(String::new, |leader| format!(", leader {leader}"));
    (true, format!("{side}quorum ({heard}/{voters}, term {}{leader})", standing.term))
}

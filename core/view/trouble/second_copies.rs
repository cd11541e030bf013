//! Makes a problem of an exclusive instance that may be running twice. No grant causes that, but a service can become
//! exclusive while an instance that was replaced without evidence still runs on a lost node.

use std::sync::Arc;

use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};

pub(crate) fn list_second_copies(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    _: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    if !row.exclusive {
        return Vec::new();
    }
    let unproven = || ctx.state.claims_of(&row.name).filter(|(_, claim)| !ctx.is_proven_off(claim));
    let found = unproven().filter(|(_, claim)| ctx.is_gone(claim)).find_map(|(slot, old)| {
        let mut claims = ctx.state.slots.get(slot)?.claims.iter();
        let other = claims.find(|claim| claim.node != old.node && !ctx.is_proven_off(claim))?;
        let node = &old.node;
        let cause = format!(
            "{slot} may be running twice: it is placed on {}, and nothing proves that it has stopped on {node}",
            other.node
        );
        let remedy = format!("power {node} off, and then run: quorate attest {node} --dead --reason WHY");
        let problem = Problem::of_service(&row.name, ProblemKind::SecondCopy, cause);
        Some(problem.with_level(Severity::Critical).with_remedy(remedy))
    });
    Vec::from_iter(found)
}

//! The effects of the bugs that tests plant in views and in the catalogue.

use std::sync::Arc;

use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::catalogue::Listing;
use quorate_view::{ClusterView, InstanceState, Severity, VerdictWord};

use crate::host::context::SimContext;
use crate::host::node_view::NodeKnowledge;
use crate::planted_bugs::BugKind;

pub(crate) fn distort_knowledge(ctx: &SimContext, known: &mut NodeKnowledge<'_>) {
    let observed = &mut known.observed;
    if ctx.has_bug(BugKind::ViewKeepsQuorum) {
        observed.raft.quorum_ack_age = Some(Millis(0));
        observed.reach.rows.clear();
    }
    if ctx.has_bug(BugKind::ViewKeepsQuorum) || ctx.has_bug(BugKind::ViewKeepsReports) {
        for (node, mut report) in observed.nodes.clone() {
            report.received_at = observed.now;
            observed.nodes.insert(node, report);
        }
    }
}

pub(crate) fn distort_view(ctx: &SimContext, state: &State, view: &mut ClusterView) {
    if ctx.has_bug(BugKind::ViewTakesLostForStopped) {
        for (key, mut row) in view.instances.clone() {
            if row.state == InstanceState::RunningUnconfirmed {
                Arc::make_mut(&mut row).state = InstanceState::Stopped;
                view.instances.insert(key, row);
            }
        }
    }
    if ctx.has_bug(BugKind::ViewHidesSecondCopy) {
        for (name, mut row) in view.services.clone() {
            Arc::make_mut(&mut row).problems.retain(|problem| !problem.kind.is_double_run());
            view.services.insert(name, row);
        }
    }
    if ctx.has_bug(BugKind::ViewTakesCordonedForDrained) {
        for (node, _) in state.nodes.iter().filter(|(_, record)| record.cordoned) {
            if let Some(row) = view.nodes.get_mut(node) {
                Arc::make_mut(row).drained = true;
            }
        }
    }
    if ctx.has_bug(BugKind::ViewKeepsDataNode) {
        for (slot, ended) in state.slots.iter().filter_map(|(slot, it)| Some((slot, it.last_ended.as_ref()?)))
        {
            let row = view.data.get_mut(&slot.to_string()).map(Arc::make_mut);
            if let Some(copy) = row.and_then(|row| row.copies.first_mut()) {
                (copy.node, copy.generation) = (ended.node.clone(), ended.token.to_string());
            }
        }
    }
    if ctx.has_bug(BugKind::VerdictIgnoresNodes)
        && view.standing.quorum
        && view.services.values().all(|service| service.verdict.level < Severity::Warning)
    {
        view.verdict.level = Severity::Ok;
        view.verdict.word = VerdictWord::Healthy;
    }
    if ctx.has_bug(BugKind::VerdictWarnsOfCordons) && state.nodes.values().any(|record| record.cordoned) {
        view.verdict.level = view.verdict.level.max(Severity::Warning);
    }
    if ctx.has_bug(BugKind::ViewForetellsEveryStop) {
        view.countdowns.iter_mut().for_each(|countdown| countdown.in_ms = countdown.in_ms.or(Some(0)));
    }
}

pub(crate) fn distort_listing(ctx: &SimContext, mut listing: Listing) -> Listing {
    listing.is_stale &= !ctx.has_bug(BugKind::CatalogueIsNeverStale);
    listing
}

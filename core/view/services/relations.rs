//! Shows how a service relates to others, and whether it is held or being rebalanced.

use std::collections::BTreeSet;

use quorate_model::ids::{Revision, ServiceName};
use quorate_model::spec::{Relations, ServiceRole, ServiceSpec};
use quorate_state::changes::Changes;
use quorate_state::event::Severity;
use quorate_state::plan_report::{Subject, WaitCause};
use quorate_state::{Act, BrokenRelation, Hold, RecordTable, ServiceRecord, State, advise};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::context::ViewContext;
use crate::model::cluster::{Explanation, Headline, NextStepView};
use crate::wording::words::VerdictWord;

/// The most services that an explanation lists as naming this one.
const MAX_EXPLAINED: usize = 5;

/// What ties a service to other services and to its nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RelationsView {
    /// The relations in the service's own file.
    #[serde(flatten)]
    pub own: Relations,
    /// The services that start after this one or need it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dependants: Vec<ServiceName>,
    /// The services that run with this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub companions: Vec<ServiceName>,
    /// The service's hold, if it is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// True until a requested rebalancing has dealt with the service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rebalancing: bool,
}

impl RelationsView {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn of_service(state: &State, record: &ServiceRecord) -> Self {
        let name = &record.spec.name;
        let list = |is_listed: &dyn Fn(&Relations) -> bool| {
            state
                .referrers_of(name)
                .filter(|other| is_listed(other.spec.relations()))
                .map(|other| other.spec.name.clone())
                .collect()
        };
        Self {
            own: record.spec.relations().clone(),
            dependants: list(&|other| other.prerequisites().any(|it| it == name)),
            companions: list(&|other| other.is_with(name)),
            hold: state.holds.get(name).cloned(),
            rebalancing: state.rebalancing.contains_key(name),
        }
    }
}

impl crate::ServiceView {
    /// The service's spec, as often as a quota counts it: once, or once for each node with `every_node`.
    pub fn counted_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        std::iter::repeat_n(
            &*self.spec,
            if self.spec.is_on_every_node() { self.replicas.wanted as usize } else { 1 },
        )
    }
}

/// Finds the rows that change although their own service record does not.
#[derive(Debug, Clone, Default)]
pub(crate) struct RelationRowTracker {
    referrers: RecordTable<ServiceName, BTreeSet<ServiceName>>,
    rebalancing: RecordTable<ServiceName, Revision>,
    /// The hashes of the tables that decide whether a quota has room, while any group has rules.
    quotas: Option<[u64; 3]>,
}

impl RelationRowTracker {
    pub(crate) fn add_outdated(&mut self, state: &State, changes: &mut Changes) {
        let changed = changes.services.iter().filter_map(|name| state.services.get(name));
        let named: Vec<ServiceName> =
            changed.flat_map(|service| service.spec.relations().named()).cloned().collect();
        changes.services.extend(named);
        changes.services.extend(state.referrers.changed_keys(&self.referrers).cloned());
        changes.services.extend(state.rebalancing.changed_keys(&self.rebalancing).cloned());
        let tables = [state.groups.hash(), state.services.hash(), state.node_slots.hash()];
        let quotas = (!state.groups.is_empty()).then_some(tables);
        if quotas != self.quotas {
            // The row of a service without instances says whether its group has room for one.
            let empty = state.services.iter().filter(|(_, service)| service.spec.replicas == 0);
            changes.services.extend(empty.map(|(name, _)| name.clone()));
        }
        *self = Self { referrers: state.referrers.clone(), rebalancing: state.rebalancing.clone(), quotas };
    }
}

/// Adds to a verdict that the service is held, or still shares a node with one that it should stay apart from.
pub(crate) fn add_to_verdict(state: &State, record: &ServiceRecord, verdict: &mut Headline) {
    let name = &record.spec.name;
    let mut add = |level, word: VerdictWord, text: String| {
        if verdict.level < level {
            (verdict.level, verdict.word) = (level, word);
        }
        if !verdict.sentence.contains(&text) {
            verdict.sentence = format!("{}; {text}", verdict.sentence);
        }
    };
    if let Some(hold) = state.holds.get(name) {
        add(Severity::Notice, VerdictWord::Held, hold.describe());
    }
    if record.spec.relations().apart.is_empty() {
        return;
    }
    for (slot, claim) in state.claims_of(name) {
        if let Some(BrokenRelation::Apart(other)) = state.find_broken_relation(slot, claim) {
            let text = format!(
                "{slot} still shares {} with {other}, and will leave when it can start on another node",
                claim.node
            );
            return add(Severity::Warning, VerdictWord::Misplaced, text);
        }
    }
}

/// The other services that the rollout or the stop of this one waits for. Its instances are healthy meanwhile, so their
/// rows do not say.
fn list_obstacles(ctx: &ViewContext<'_>, record: &ServiceRecord) -> BTreeSet<String> {
    let state = ctx.state;
    let name = &record.spec.name;
    let stopping = state.claims_of(name).take_while(|_| record.wanted_count() == 0).take(MAX_EXPLAINED);
    let subjects = stopping
        .map(|(slot, _)| Subject::Slot(slot.clone()))
        .chain(state.running_rollout(name).map(Subject::Operation));
    let lines = subjects.filter_map(|subject| ctx.input.waiting.get(&subject)).flatten();
    let obstacles = lines.filter(|line| match line.cause {
        WaitCause::Relation { .. } => true,
        WaitCause::Operator(_) => !state.holds.is_empty(),
        _ => false,
    });
    obstacles.map(|line| line.cause.to_string()).collect()
}

pub(crate) fn add_to_explanation(ctx: &ViewContext<'_>, record: &ServiceRecord, why: &mut Explanation) {
    let state = ctx.state;
    let name = &record.spec.name;
    let own = record.spec.relations();
    if !own.is_empty() || state.referrers.contains_key(name) {
        why.because.splice(0..0, list_obstacles(ctx, record));
    }
    let named: BTreeSet<&ServiceName> = own.required().collect();
    why.because.extend(named.into_iter().map(|other| format!("{name} {}", own.describe(other))));
    why.because.extend(own.apart.iter().map(|other| format!("{name} stays apart from {other}")));
    let referrers = || state.referrers_of(name).map(|other| &other.spec);
    why.because.extend(
        referrers()
            .take(MAX_EXPLAINED)
            .map(|other| format!("{} {}", other.name, other.relations().describe(name))),
    );
    let is_awaited = state.project_role_of(record) == ServiceRole::Step;
    let facts = [
        (
            is_awaited,
            if record.spec.recorded_role.is_some() {
                "is a step, so it is ready only when it has finished"
            } else {
                "is ready only when it has finished, because it has neither restart: always nor a health check"
            },
        ),
        (own.every_node, "runs on every node that meets its constraints and is neither lost nor drained"),
        (own.auto_rebalance, "is rebalanced automatically"),
        (
            state.rebalancing.contains_key(name),
            "is being rebalanced, one move at a time; to cancel: quorate rebalance --cancel",
        ),
    ];
    why.because.extend(facts.iter().filter(|(holds, _)| *holds).map(|(_, fact)| format!("{name} {fact}")));
    if state.is_held(name) {
        why.next.push(NextStepView {
            what: "restarts, moves and failover resume".to_owned(),
            when_ms: None,
            condition: Some(advise!(
                "the hold expires, or you end it: {unhold}",
                unhold = Act::Unhold(name.clone())
            )),
        });
    }
}

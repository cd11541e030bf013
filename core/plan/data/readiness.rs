//! Finds what would make a failover fail although the planner would order it. A slot that is down is tried even on a node
//! that lacks something, but nobody may be promised that this works.

use std::fmt;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::image::WantedImage;
use quorate_model::observation::{Observed, SupplyStage};
use quorate_model::probes::{MAX_FINDINGS, ProcessNeed, UnfitStandby};
use quorate_model::spec::ServiceSpec;
use quorate_state::plan_report::{Refusal, RelationConflict};
use quorate_state::{ServiceRecord, State, Supply};

use crate::context::PlanContext;
use crate::data::joint_standbys::{find_chooser, find_root};
use crate::placement::node_choice::{NodeRater, PlacementRequest};
use crate::placement::siblings::SiblingInstances;
use crate::relations::node_filter::{NodeFilter, list_companions};
use crate::releases::supply_reports::{KeyedPrerequisites, find_process_lack, find_report};

pub(crate) enum StartObstacle {
    Refused(Refusal),
    Image(String),
    Lacks(ProcessNeed),
}

impl fmt::Display for StartObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => write!(f, "{refusal}"),
            Self::Image(name) => write!(f, "the image {name} is missing there"),
            Self::Lacks(need) => f.write_str(&need.describe_lack()),
        }
    }
}

impl StartObstacle {
    fn advise(&self, node: &NodeId) -> String {
        match self {
            Self::Refused(Refusal::Taken(..)) => {
                "give one of them another port; behind a front, write port: auto, or expose in a Compose file"
                    .to_owned()
            }
            Self::Image(_) => format!("wait until {node} has fetched it, or see quorate why {node}"),
            Self::Refused(_) | Self::Lacks(_) => format!("correct that on {node}, or add a node"),
        }
    }
}

/// Why a start on this node would fail once the nodes for which `is_dead` holds are gone.
pub(crate) fn find_start_obstacle(
    state: &State,
    observed: &Observed,
    spec: &ServiceSpec,
    node: &NodeId,
    is_dead: &dyn Fn(&NodeId) -> bool,
) -> Option<StartObstacle> {
    if let Err(refusal) = KeyedPrerequisites::new(&state.list_prerequisites(spec)).check_node(observed, node)
    {
        return Some(StartObstacle::Refused(refusal));
    }
    if let Some(need) = find_process_lack(observed, spec, node) {
        return Some(StartObstacle::Lacks(need.clone()));
    }
    let image = WantedImage::of_service(spec)?;
    let supplies = [Supply::Image(image.clone()), Supply::HeldImage(image.clone())];
    let stage_on = |node: &NodeId| {
        let reports = observed.nodes.get(node)?.report.supplies.as_ref()?;
        supplies.iter().find_map(|supply| find_report(reports, supply)).map(|report| &report.stage)
    };
    let can_get = match stage_on(node)? {
        SupplyStage::Ready => true,
        SupplyStage::Failed(_) => false,
        SupplyStage::Fetching(_) | SupplyStage::Absent => {
            let mut survivors =
                state.nodes.iter().filter(|(other, record)| !is_dead(other) && !record.is_lost());
            image.pin.as_ref().is_none_or(|pin| pin.is_pullable)
                || survivors.any(|(other, _)| stage_on(other) == Some(&SupplyStage::Ready))
        }
    };
    (!can_get).then_some(StartObstacle::Image(image.name))
}

/// Why the node itself says that it could not take the service over. Only forecasts may read this: the leader's own
/// findings are in the same list, and would otherwise confirm themselves for ever.
pub(crate) fn find_admitted_obstacle<'a>(
    observed: &'a Observed,
    service: &ServiceName,
    node: &NodeId,
) -> Option<&'a str> {
    let unfit = &observed.nodes.get(node)?.report.probes.as_ref()?.unfit_standbys;
    let own = unfit.iter().find(|found| found.node == *node && found.slot.service == *service)?;
    Some(&own.obstacle)
}

/// The slots of which no standby could take over. Services that run together are listed once.
pub(crate) fn list_unfit_standbys(ctx: &PlanContext<'_>) -> Vec<UnfitStandby> {
    let state = ctx.state;
    let judge = |slot: &SlotId| {
        let home = &state.data_home(slot)?.node;
        let root = find_root(state, &slot.service)?;
        let is_steady = ctx.is_wanted(slot) && !ctx.is_moving(slot) && ctx.check_usable(home).is_ok();
        if !is_steady || find_chooser(state, root) != Some(&slot.service) {
            return None;
        }
        let mut unfit = None;
        for node in state.standby_nodes(slot) {
            let obstacle = find_standby_obstacle(ctx, slot, root, home, node)?;
            unfit.get_or_insert_with(|| UnfitStandby {
                slot: slot.clone(),
                node: node.clone(),
                obstacle: obstacle.to_string(),
                remedy: obstacle.advise(node),
            });
        }
        unfit
    };
    state.standbys.keys().filter_map(judge).take(MAX_FINDINGS).collect()
}

fn find_standby_obstacle<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    root: &ServiceRecord,
    home: &NodeId,
    node: &'a NodeId,
) -> Option<StartObstacle> {
    let state = ctx.state;
    let spec = &*root.spec;
    let ordinal = if spec.name == slot.service { slot.ordinal } else { 0 };
    let first = SlotId { service: spec.name.clone(), ordinal };
    let request = PlacementRequest::anywhere(&first, spec);
    let siblings = SiblingInstances::new(ctx, &spec.name);
    let filter = NodeFilter::new(ctx, &request);
    let judged = NodeRater::new(ctx, &request, &siblings).judge_node(node, ctx.node_record(node)?, &filter);
    let refusal = judged.err().map(|refusal| match refusal {
        Refusal::Relation(RelationConflict::CompanionRefused { why, .. }) => *why,
        own => own,
    });
    let may_preempt = || {
        let mut residents =
            state.claims_on_node(node).filter_map(|(other, _)| state.services.get(&other.service));
        residents.any(|other| other.spec.priority < spec.priority)
    };
    match refusal {
        // A node that is away is either planned work, or a problem of its own.
        Some(Refusal::NotAlive(_) | Refusal::Cordoned) => return None,
        Some(Refusal::Cpu(..) | Refusal::Memory(..)) if may_preempt() => {}
        // Replicas that keep copies for one another are not meant to start beside each other.
        Some(Refusal::Spread(other) | Refusal::Taken(_, other)) if other.service == spec.name => return None,
        Some(Refusal::Relation(RelationConflict::BoundElsewhere(_))) => return None,
        Some(refusal) => return Some(StartObstacle::Refused(refusal)),
        None => {}
    }
    let members = std::iter::once(root).chain(list_companions(state, &spec.name));
    // The step of a release may run before the standby has its image, but the current release fails over without it.
    let is_step_of_candidate = |member: &ServiceRecord| {
        state.find_member_change(&member.spec.name).is_some_and(|(.., change)| change.is_step)
    };
    members
        .filter(|member| !is_step_of_candidate(member))
        .filter_map(|member| state.service_to_start(&state.first_replica(member)))
        .find_map(|member| find_start_obstacle(state, ctx.observed, &member.spec, node, &|dead| dead == home))
}

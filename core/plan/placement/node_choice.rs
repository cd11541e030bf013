//! Chooses the node for a slot. Filters reject unsuitable nodes, each with a reason, and a `Score` ranks the rest. The
//! field order of `Score` is the placement policy.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::describe_best_node;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::ReceivedReport;
use quorate_model::probes::ProcessNeed;
use quorate_model::spec::{Constraint, Resources, RestartWhen, ServiceSpec, Spread};
use quorate_state::plan_report::{CellObstacle, NodeDoubt, NodeUnfitness, Refusal};
use quorate_state::{NodeRecord, State};

use crate::context::PlanContext;
use crate::data::room::Cargo;
use crate::placement::siblings::{SiblingInstances, zone_of};
use crate::primaries::shutdown::is_needed_for_election;
use crate::relations::node_filter::NodeFilter;
use crate::releases::supply_reports::{KeyedPrerequisites, find_process_lack};

/// A slot to be placed, and the conditions.
pub(crate) struct PlacementRequest<'a> {
    pub slot: &'a SlotId,
    pub spec: &'a ServiceSpec,
    /// Only this node may be chosen.
    pub required_node: Option<&'a NodeId>,
    /// This node may not be chosen: the slot is moving away from it.
    pub excluded_node: Option<&'a NodeId>,
    pub previous_node: Option<&'a NodeId>,
    /// True if the previous node kept the slot's data when its service was deleted.
    pub has_kept_data: bool,
    /// True if the requesting migration has already reserved the capacity.
    pub capacity_reserved: bool,
    /// True if a cordon is ignored, because the slot is only returning to its previous node.
    pub ignores_cordon: bool,
    /// True if state folders are copied to the chosen node, which therefore needs the room for them.
    pub copies_data: bool,
}

impl<'a> PlacementRequest<'a> {
    /// A request without conditions.
    pub fn anywhere(slot: &'a SlotId, spec: &'a ServiceSpec) -> Self {
        Self {
            slot,
            spec,
            required_node: None,
            excluded_node: None,
            previous_node: None,
            has_kept_data: false,
            capacity_reserved: false,
            ignores_cordon: false,
            copies_data: false,
        }
    }

    /// A request for a slot that takes its data along, and those of its companions.
    pub fn moving(state: &State, slot: &'a SlotId, spec: &'a ServiceSpec) -> Self {
        let copies_data = spec.state.dir.is_some() || state.carries_others(&slot.service);
        Self { copies_data, ..Self::anywhere(slot, spec) }
    }

    /// True if the slot or its data could also stay where they are. A start of a slot that is down is worth a try even on a
    /// node that lacks a prerequisite, because that node's report may be some seconds old.
    pub fn is_move(&self) -> bool {
        self.excluded_node.is_some() || self.copies_data
    }

    fn has_conditions(&self) -> bool {
        self.required_node.is_some()
            || self.excluded_node.is_some()
            || self.capacity_reserved
            || self.ignores_cordon
            || self.copies_data
    }

    /// True if the slot would be without its data on any node but the previous one.
    pub fn keeps_data(&self) -> bool {
        self.has_kept_data || self.spec.state.dir.is_some()
    }
}

/// Ranks nodes for a slot. The first field that differs decides, and the greater value wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Score<'a> {
    /// The slot has failed repeatedly on this node.
    pub is_avoided: Reverse<bool>,
    /// The node has the slot's data.
    pub has_state: bool,
    /// The node is not known to lack a path, a port or another prerequisite of the container.
    pub has_prerequisites: bool,
    /// Fewest failed attempts to move the slot's data to the node, so that each attempt tries another node.
    pub failed_moves: Reverse<usize>,
    /// The node's disk is not full.
    pub has_room: bool,
    /// The instance could use the names of services there, and reach other hosts.
    pub has_sound_network: bool,
    /// Fewest instances of the same service on the node, to limit the impact of losing the node.
    pub instances: Reverse<usize>,
    /// Fewest instances of the same service in the node's zone (its label `zone`).
    pub instances_in_zone: Reverse<usize>,
    /// The operator's preferences, summed.
    pub affinity: i32,
    /// The slot's data fit although the node erases none of the old copies that it keeps.
    pub spares_old_copies: bool,
    /// The slot ran on this node before, so images and caches are warm.
    pub ran_before: bool,
    /// For a slot that reserves nothing: fewest instances of any service. It leaves the reservation as it is, so all such
    /// slots would otherwise go to the node with the lowest.
    pub crowding: Reverse<u32>,
    /// Lowest reservation after placement, in thousandths of CPU or memory, whichever is fuller.
    pub load: Reverse<u64>,
    /// Fewest instances of any service.
    pub all_instances: Reverse<u32>,
    /// Breaks ties deterministically.
    pub id: Reverse<&'a NodeId>,
}

/// The chosen node, with an explanation for operators.
pub(crate) struct PlacementChoice {
    pub node: NodeId,
    pub because: String,
}

/// Returns the best node, or every node's refusal if none fits.
pub(crate) fn choose_node(
    ctx: &PlanContext<'_>,
    request: &PlacementRequest<'_>,
) -> Result<PlacementChoice, Vec<(NodeId, Refusal)>> {
    let mut filter = NodeFilter::new(ctx, request);
    let mut best = find_best_score(ctx, request, &filter);
    // A move needs room for all companions. But a service that is down starts alone rather than not at all.
    let is_down = || request.excluded_node.is_none() || ctx.slot_claims(request.slot).is_empty();
    if best.is_err() && !filter.companions.is_empty() && is_down() {
        filter.companions.clear();
        best = find_best_score(ctx, request, &filter);
    }
    let (score, fitting) = best?;
    Ok(match filter.explain_choice(request, score.id.0) {
        Some(because) => PlacementChoice { node: score.id.0.clone(), because },
        None => build_choice(request, score, fitting),
    })
}

/// The best score, and the number of fitting nodes. That number is exact only if the filter allows every node.
pub(crate) fn find_best_score<'a>(
    ctx: &PlanContext<'a>,
    request: &PlacementRequest<'_>,
    filter: &NodeFilter<'a>,
) -> Result<(Score<'a>, usize), Vec<(NodeId, Refusal)>> {
    // If the rankings have no answer, rate every node, which also collects the refusals.
    look_up_best(ctx, request, filter).map_or_else(|| rate_all_nodes(ctx, request, filter), Ok)
}

/// The best score and the number of fitting nodes, if this pass's rankings can answer the request.
fn look_up_best<'a>(
    ctx: &PlanContext<'a>,
    request: &PlacementRequest<'_>,
    filter: &NodeFilter<'a>,
) -> Option<(Score<'a>, usize)> {
    let spec = &*ctx.service_record(&request.slot.service)?.spec;
    if ctx.is_full_pass()
        || spec.holds_addresses()
        || spec.has_primary()
        || request.has_conditions()
        || !std::ptr::eq(spec, request.spec)
    {
        return None;
    }
    ctx.rankings.borrow_mut().find_best(ctx, request, spec, filter)
}

fn rate_all_nodes<'a>(
    ctx: &PlanContext<'a>,
    request: &PlacementRequest<'_>,
    filter: &NodeFilter<'a>,
) -> Result<(Score<'a>, usize), Vec<(NodeId, Refusal)>> {
    let siblings = SiblingInstances::new(ctx, &request.slot.service);
    let rater = NodeRater::new(ctx, request, &siblings);
    let mut best = None;
    let mut refusals = Vec::new();
    // For a slot that is bound to a node, the refusals of all others would only hide the one that matters.
    let only = ctx.state.bound_node(request.slot).map(|bound| request.required_node.unwrap_or(bound));
    for (node, record) in ctx.state.nodes.iter().filter(|(node, _)| only.is_none_or(|only| only == *node)) {
        match rater.judge_node(node, record, filter) {
            Ok(score) => best = best.max(Some(score)),
            Err(refusal) => refusals.push((node.clone(), refusal)),
        }
    }
    best.map(|score| (score, ctx.state.nodes.len() - refusals.len())).ok_or(refusals)
}

fn build_choice(request: &PlacementRequest<'_>, score: Score<'_>, fitting: usize) -> PlacementChoice {
    let node = score.id.0.clone();
    let why = if request.required_node.is_some() {
        format!("{node} was asked for")
    } else if score.is_avoided.0 {
        format!("no other node than {node} fits, where it failed before")
    } else if score.has_state {
        format!("{node} holds its state")
    } else if fitting == 1 {
        format!("only {node} fits")
    } else if !score.has_room {
        format!("{}, though its disk is full", describe_best_node(&node, fitting))
    } else if score.ran_before {
        format!("{node} ran it before")
    } else {
        format!(
            "{}: copies of {} there {}, promised {} % with it",
            describe_best_node(&node, fitting),
            request.spec.name,
            score.instances.0,
            score.load.0.div_ceil(10)
        )
    };
    PlacementChoice { node, because: why }
}

/// The rules by which nodes are rated for one request.
pub(crate) struct NodeRater<'r, 'a> {
    pub ctx: &'r PlanContext<'a>,
    pub request: &'r PlacementRequest<'r>,
    pub siblings: &'r SiblingInstances<'a>,
    avoided: Vec<&'a NodeId>,
    /// Set if the request copies data.
    cargo: Option<Cargo<'a>>,
    failed_moves: BTreeMap<&'a NodeId, usize>,
    /// Listed on demand, because the rater of a companion is made for each node and never needs them.
    prerequisites: OnceCell<KeyedPrerequisites>,
}

impl<'r, 'a> NodeRater<'r, 'a> {
    pub fn new(
        ctx: &'r PlanContext<'a>,
        request: &'r PlacementRequest<'r>,
        siblings: &'r SiblingInstances<'a>,
    ) -> Self {
        let failing = ctx.state.runs.get(request.slot).into_iter().flat_map(|runs| &runs.failing_nodes);
        let attempts = ctx
            .state
            .run_in_slot(request.slot)
            .into_iter()
            .flat_map(|(_, run, shard)| &run.shards[shard].attempts);
        let tried = attempts.filter_map(|attempt| attempt.runner.as_node());
        let avoided = failing
            .map(|(node, _)| node)
            .filter(|node| ctx.is_avoided(request.slot, node))
            .chain(tried)
            .chain(request.excluded_node.into_iter().flat_map(|_| ctx.list_failed_nodes(request.slot)))
            .collect();
        let cargo = request.copies_data.then(|| ctx.room.find_cargo(request.slot));
        let has_own_data = request.copies_data && request.spec.state.dir.is_some();
        let failed_moves =
            if has_own_data { ctx.room.count_failed_moves(request.slot) } else { BTreeMap::new() };
        Self { ctx, request, siblings, avoided, cargo, failed_moves, prerequisites: OnceCell::new() }
    }

    pub fn prerequisites(&self) -> &KeyedPrerequisites {
        self.prerequisites
            .get_or_init(|| KeyedPrerequisites::new(&self.ctx.state.list_prerequisites(self.request.spec)))
    }

    /// The nodes that may score differently for this slot than for a new slot of the same service.
    pub fn nodes_known_to_slot(&self) -> BTreeSet<&NodeId> {
        let own = self.siblings.places_of(self.request.slot.ordinal).iter().map(|(node, _)| node);
        own.chain(self.avoided.iter().copied()).chain(self.request.previous_node).collect()
    }

    /// Applies every filter, and scores a node that passes them.
    pub fn judge_node(
        &self,
        node: &'a NodeId,
        record: &NodeRecord,
        filter: &NodeFilter<'a>,
    ) -> Result<Score<'a>, Refusal> {
        self.check_eligible(node, record)?;
        filter.check_node(self, node)?;
        self.rate_node(node, record)
    }

    /// Applies the filters whose result cannot change within a pass.
    pub fn check_eligible(&self, node: &NodeId, record: &NodeRecord) -> Result<(), Refusal> {
        let request = self.request;
        if let Some(only) = request.required_node.filter(|only| *only != node) {
            return Err(Refusal::NotWanted(only.clone()));
        }
        if record.witness {
            return Err(Refusal::Witness);
        }
        let (_, received) = self.ctx.check_usable(node)?;
        if record.shutdown_phase().is_some()
            && (request.excluded_node.is_some() || !is_needed_for_election(self.ctx, request.slot, node))
        {
            return Err(Refusal::NotAlive(NodeDoubt::ShuttingDown));
        }
        if (record.cordoned || record.leaving)
            && !request.ignores_cordon
            && (request.excluded_node.is_some()
                || !(request.spec.is_on_every_node()
                    || self.ctx.state.is_member_needed_on(request.slot, node)))
        {
            return Err(Refusal::Cordoned);
        }
        if request.excluded_node == Some(node) {
            return Err(Refusal::Spread(request.slot.clone()));
        }
        if record.facts.is_cell() {
            check_fits_cell(request.spec, node)?;
        }
        if let Some(trouble) = self.ctx.observed.disks.get(node).filter(|trouble| trouble.is_unwritable()) {
            return Err(Refusal::Executor(NodeUnfitness::CannotWrite(node.clone(), trouble.clone().into())));
        }
        if request.spec.needs_catalogue() && !record.keeps_log() {
            return Err(Refusal::Executor(NodeUnfitness::NoCatalogue));
        }
        check_executor(request.spec, record, received)?;
        if let Some(why) = crate::addresses::holders::explain_unfit_node(self.ctx, request.spec, node) {
            return Err(Refusal::Executor(why));
        }
        let package = request
            .spec
            .assets
            .artifact
            .as_ref()
            .and_then(|(name, version)| self.ctx.state.find_package(name, version));
        let usage = &received.report.usage;
        // Skip the check if the file system reports no size.
        if let Some(package) = package.filter(|it| {
            usage.disk_total.0 > 0
                && it.needed_disk().0 > usage.disk_total.0.saturating_sub(usage.disk_used.0)
        }) {
            return Err(Refusal::Disk(package.needed_disk()));
        }
        let constraints = &request.spec.placement.constraints;
        if let Some(broken) = constraints.iter().find(|rule| !is_constraint_met(rule, node, record)) {
            return Err(Refusal::Constraint(broken.to_string(), node_attribute(broken, node, record)));
        }
        let Some(cargo) = self.cargo_to(node) else { return Ok(()) };
        if received.report.probes.as_ref().is_some_and(|probes| probes.is_software_unchecked) {
            return Err(Refusal::NotAlive(NodeDoubt::SoftwareUnchecked));
        }
        // A port may be held by an instance that is about to leave.
        if let Some(need @ (ProcessNeed::Program(_) | ProcessNeed::Account(_))) =
            find_process_lack(self.ctx.observed, request.spec, node)
        {
            return Err(Refusal::Executor(NodeUnfitness::LacksSoftware(need.clone().into())));
        }
        let refuse = |shortage| Refusal::Executor(NodeUnfitness::NoRoom(shortage));
        self.ctx.room.check_move(cargo, node).map_err(refuse)
    }

    /// The folders that would be copied if this node were chosen.
    fn cargo_to(&self, node: &NodeId) -> Option<&Cargo<'a>> {
        self.cargo.as_ref().filter(|cargo| cargo.source != Some(node))
    }

    /// Scores an eligible node, or explains why the slot does not fit beside the node's reservations.
    pub fn rate_node(&self, node: &'a NodeId, record: &NodeRecord) -> Result<Score<'a>, Refusal> {
        let PlacementRequest { slot, spec, .. } = *self.request;
        let find_resident =
            || spec.has_primary().then(|| crate::primaries::find_resident(self.ctx.state, slot, node))?;
        if (spec.placement.spread == Spread::Require || spec.has_primary())
            && let Some(ordinal) = self.siblings.find_other_on(node, slot.ordinal).or_else(find_resident)
        {
            return Err(Refusal::Spread(SlotId { service: slot.service.clone(), ordinal }));
        }
        let reserved = self.ctx.reserved.reserved_on(node);
        if let Some(refusal) = reserved.find_collision(slot, spec) {
            return Err(refusal);
        }
        // After the collisions, which name the instance that holds a port.
        let has_prerequisites = match self.prerequisites().check_node(self.ctx.observed, node) {
            Err(refusal) if self.request.is_move() => return Err(refusal),
            checked => checked.is_ok(),
        };
        // Checked last, so that `preemption` knows that a node refused for capacity passes every other filter.
        check_capacity(self.request, reserved.resources, record.facts.capacity)?;
        let ran_before = self.request.previous_node == Some(node);
        Ok(Score {
            is_avoided: Reverse(self.avoided.contains(&node)),
            has_state: ran_before
                && (self.request.keeps_data() || self.request.spec.container_options().keep_image_volumes),
            has_prerequisites,
            failed_moves: Reverse(self.failed_moves.get(node).copied().unwrap_or(0)),
            has_room: self.ctx.observed.disks.get(node).is_none_or(|trouble| {
                if spec.state.dir.is_some() { !trouble.prevents_state() } else { !trouble.is_serious() }
            }),
            has_sound_network: has_sound_network(self.ctx, spec, node),
            instances: Reverse(self.siblings.count_others_on(node, slot.ordinal)),
            instances_in_zone: Reverse(self.siblings.count_others_in(zone_of(record), slot.ordinal)),
            affinity: sum_affinity(spec, node, record),
            spares_old_copies: self
                .cargo_to(node)
                .is_none_or(|cargo| self.ctx.room.spares_old_copies(cargo, node)),
            ran_before,
            crowding: Reverse(if spec.resources == Resources::default() { reserved.instances } else { 0 }),
            load: Reverse(load_of(reserved.resources.saturating_add(spec.resources), record.facts.capacity)),
            all_instances: Reverse(reserved.instances),
            id: Reverse(node),
        })
    }
}

pub(crate) fn find_cell_obstacle(spec: &ServiceSpec) -> Option<CellObstacle> {
    if spec.job.is_some() || spec.restart.when != RestartWhen::Always {
        Some(CellObstacle::Ends)
    } else if spec.relations().with.is_some() {
        Some(CellObstacle::Companion)
    } else if !spec.assets.is_empty() {
        Some(CellObstacle::Assets)
    } else if spec.has_ports_to_resolve() {
        Some(CellObstacle::Ports)
    } else if spec.hooks != Default::default() || spec.has_primary() {
        Some(CellObstacle::Hooks)
    } else if spec.health.withdraws {
        Some(CellObstacle::Withdrawal)
    } else {
        spec.state.dir.as_ref().map(|_| CellObstacle::StateFolder)
    }
}

fn check_fits_cell(spec: &ServiceSpec, cell: &NodeId) -> Result<(), Refusal> {
    let pins = |rule: &Constraint| rule.equal && rule.attribute == "node" && rule.value == cell.as_str();
    match find_cell_obstacle(spec) {
        None => Ok(()),
        Some(CellObstacle::StateFolder) if spec.placement.constraints.iter().any(pins) => Ok(()),
        Some(CellObstacle::StateFolder) => Err(Refusal::Executor(NodeUnfitness::UnpinnedData(cell.clone()))),
        Some(obstacle) => Err(Refusal::Executor(NodeUnfitness::Cell(obstacle))),
    }
}

pub(crate) fn check_capacity(
    request: &PlacementRequest<'_>,
    reserved: Resources,
    capacity: Resources,
) -> Result<(), Refusal> {
    let want = request.spec.resources;
    // The migration's own reservation is part of `reserved`, and must not count twice.
    let own = if request.capacity_reserved { want } else { Resources::default() };
    let free = capacity.saturating_sub(reserved.saturating_sub(own));
    if want.cpu > free.cpu {
        return Err(Refusal::Cpu(want.cpu, free.cpu));
    }
    if want.memory > free.memory {
        return Err(Refusal::Memory(want.memory, free.memory));
    }
    Ok(())
}

fn check_executor(spec: &ServiceSpec, record: &NodeRecord, received: &ReceivedReport) -> Result<(), Refusal> {
    if let Some(why) =
        record.facts.explain_restriction(spec).or_else(|| record.facts.explain_missing_plugin(spec))
    {
        return Err(Refusal::Executor(NodeUnfitness::RulesOrPlugins(why)));
    }
    let kind = spec.workload.executor_kind();
    let mut executors = received.report.executors.iter().chain(&record.facts.executors);
    match executors.find(|fact| fact.kind == kind) {
        None => Err(Refusal::Executor(NodeUnfitness::NoExecutor(kind))),
        Some(fact) => match &fact.unavailable {
            None => Ok(()),
            Some(why) => Err(Refusal::Executor(NodeUnfitness::ExecutorUnavailable(kind, why.clone()))),
        },
    }
}

fn node_attribute(rule: &Constraint, node: &NodeId, record: &NodeRecord) -> Option<String> {
    match rule.attribute.as_str() {
        "node" => Some(node.to_string()),
        label => record.facts.labels.get(label).cloned(),
    }
}

pub(crate) fn is_constraint_met(rule: &Constraint, node: &NodeId, record: &NodeRecord) -> bool {
    rule.is_met(node.as_str(), &record.facts.labels)
}

pub(crate) fn sum_affinity(spec: &ServiceSpec, node: &NodeId, record: &NodeRecord) -> i32 {
    let met = spec.placement.affinity.iter().filter(|it| is_constraint_met(&it.constraint, node, record));
    met.map(|it| it.weight).sum()
}

fn load_of(reserved: Resources, capacity: Resources) -> u64 {
    let share = |used: u64, of: u64| used.saturating_mul(1_000) / of.max(1);
    share(reserved.cpu.0.into(), capacity.cpu.0.into()).max(share(reserved.memory.0, capacity.memory.0))
}

pub(crate) fn has_sound_network(ctx: &PlanContext<'_>, spec: &ServiceSpec, node: &NodeId) -> bool {
    ctx.last_contact(node).is_none_or(|heard| heard.report.has_sound_network(spec.workload.executor_kind()))
}

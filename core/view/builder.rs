//! Builds views incrementally: caches the rows, and rebuilds only those that changed or are not steady. A new builder
//! builds every row; the simulator checks that both ways produce the same view.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use quorate_model::ids::{GroupName, NodeId, OperationId, RaftId, ServiceName, SlotId};
use quorate_model::observation::{NodeData, Observed, ReceivedReport, SlotReport};
use quorate_model::session::{SessionId, SessionRecord};
use quorate_model::settings::ClusterSettings;
use quorate_state::changes::{ChangeTracker, Changes, SlotInterest};
use quorate_state::event::{EventRecord, Severity};
use quorate_state::plan_report::{Decision, Subject, WaitCause};
use quorate_state::{
    CandidateRelease, Operation, OperationKind, RecordTable, Release, RolloutProgress, State, slot_range,
};

use crate::context::{ViewContext, ViewInput};
use crate::data::advice as data_advice;
use crate::data::list::tracker::DataListTracker;
use crate::data::rows::DataRowTracker;
use crate::history::change_log::list_changes;
use crate::history::local_events;
use crate::history::shown_events;
use crate::model::cluster::{
    ChangeView, ClusterView, Headline, InstanceView, NodeView, OperationView, QuorumStatus, ServiceView,
};
use crate::network::links;
use crate::network::probe_findings::{ProbeFindings, gather_findings};
use crate::nodes::operations;
use crate::nodes::quorum_status;
use crate::nodes::rows as nodes;
use crate::services::instances;
use crate::services::jobs::JobRowTracker;
use crate::services::rows as services;
use crate::services::sessions::session_group_view;
use crate::totals::{GrantedByNode, ServiceTotals};
use crate::trouble::cluster_problems::list_cluster_problems;
use crate::trouble::episodes::record_episodes;
use crate::trouble::problem::Problem;
use crate::trouble::problem_log::ProblemLog;
use crate::trouble::problems::list_problems;
use crate::trouble::repeats::list_recurring_problems;
use crate::wording::words::VerdictWord;
use crate::{countdowns, headline, shown_decisions};

/// How many rows of steady nodes have their ages refreshed for each view, round-robin. In a larger cluster the
/// remaining rows may show ages as of the node's last heartbeat.
const AGED_NODE_ROWS: usize = 16;

/// Produces the same views as [`view`](super::view), at a cost proportional to the changes since the previous view.
#[derive(Debug, Clone)]
pub struct ViewBuilder {
    tracker: ChangeTracker,
    granted: GrantedByNode,
    rows: ViewRows,
    aged_node_rows: usize,
}

/// The cached rows, and those of their inputs that the change tracker does not cover.
#[derive(Debug, Clone, Default)]
struct ViewRows {
    /// The services with a floating address, a primary or a problem. Their rows depend on more than their own slots.
    always_built: Vec<ServiceName>,
    nodes: OrdMap<NodeId, Arc<NodeView>>,
    services: OrdMap<ServiceName, Arc<ServiceView>>,
    instances: OrdMap<String, Arc<InstanceView>>,
    operations: OrdMap<OperationId, Arc<OperationView>>,
    jobs: OrdMap<ServiceName, Arc<super::JobView>>,
    sessions: OrdMap<ServiceName, Arc<super::SessionGroupView>>,
    data: OrdMap<String, Arc<super::DataView>>,
    data_tracker: DataRowTracker,
    data_list: DataListTracker,
    relation_tracker: crate::services::relations::RelationRowTracker,
    totals: ServiceTotals,
    traffic: crate::network::traffic::TrafficTracker,
    job_tracker: JobRowTracker,
    seen_sessions: RecordTable<SessionId, SessionRecord>,
    seen_assets: [u64; 2],
    seen_releases: RecordTable<(GroupName, u64), Release>,
    seen_candidates: RecordTable<GroupName, CandidateRelease>,
    seen_findings: ProbeFindings,
    changes: Vec<Arc<ChangeView>>,
    /// The newest event and the table hashes from which `changes` was built. A revision would not do as the cache key,
    /// because revisions are reused after a recovery.
    folded_from: (Option<Arc<EventRecord>>, [u64; 3]),
    by_slot: BTreeMap<SlotId, Vec<Arc<InstanceView>>>,
    seen_operations: RecordTable<OperationId, Operation>,
    seen_rollouts: RecordTable<ServiceName, RolloutProgress>,
    seen_reports: OrdMap<NodeId, ReceivedReport>,
    /// Whether the previous view had a quorum and, if not, its advice and whether it had a lease. Every row depends on
    /// these.
    seen_quorum: (bool, Option<(String, bool)>),
    seen_by_nodes: Option<NodeRowInputs>,
    /// The hashes of the tables that determine what remains on a cordoned node.
    seen_by_cordoned: [u64; 5],
    /// The nodes whose row showed something transient in the previous view.
    eventful_nodes: BTreeSet<NodeId>,
    last_aged_node: Option<NodeId>,
}

/// The inputs that every node's row depends on.
#[derive(Debug, Clone, PartialEq)]
struct NodeRowInputs {
    settings: ClusterSettings,
    voters: Vec<RaftId>,
    /// Nodes without a recent report, which cannot fence other nodes.
    unseen: Vec<NodeId>,
    deleted_data: BTreeMap<NodeId, Arc<NodeData>>,
    disks: BTreeMap<NodeId, crate::DiskTrouble>,
    host_troubles: Vec<(NodeId, quorate_model::host_trouble::HostTrouble)>,
    clones_hash: u64,
    missed_writes_hash: u64,
    quorum: bool,
}

impl Default for ViewBuilder {
    fn default() -> Self {
        Self::with_aged_node_rows(AGED_NODE_ROWS)
    }
}

impl SlotInterest for ViewBuilder {
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool {
        let mut both = one.instance.iter().zip(&other.instance);
        // An instance's age matters only for the advice that is shown after a restart.
        one.is_same_status(other)
            && both.all(|(one, other)| {
                (one.usage, &one.detail) == (other.usage, &other.detail)
                    && (one.restarts == 0 || one.phase_age == other.phase_age)
            })
    }

    /// True if the slot's rows show the age of an event, and therefore change with time.
    fn needs_attention(state: &State, _: &Observed, slot: &SlotId) -> bool {
        let has_ended_runs = state
            .runs
            .get(slot)
            .is_some_and(|runs| !runs.failing_nodes.is_empty() || state.finished_run(slot).is_some());
        has_ended_runs
            || state.data.get(slot).is_some_and(|data| !data.displaced.is_empty() || data.choice.is_some())
    }
}

impl ViewBuilder {
    /// Creates a builder that refreshes the ages of this many steady nodes for each view. With 0, a small cluster is
    /// shown the way most nodes of a large cluster are.
    pub fn with_aged_node_rows(aged_node_rows: usize) -> Self {
        Self {
            tracker: ChangeTracker::default(),
            granted: GrantedByNode::default(),
            rows: ViewRows::default(),
            aged_node_rows,
        }
    }

    /// See [`view`](super::view).
    pub fn next_view(&mut self, input: &ViewInput<'_>) -> ClusterView {
        self.next_view_after(input, input.previous.map(|view| view.problem_log.clone()).unwrap_or_default())
    }

    /// Like [`Self::next_view`], for a node whose newest record of problems may come from another builder.
    pub fn next_view_after(&mut self, input: &ViewInput<'_>, problem_log: ProblemLog) -> ClusterView {
        let Self { tracker, granted, rows, aged_node_rows } = self;
        let state = input.state;
        let mut changes = tracker.find_changes::<Self>(state, input.observed, input.verdicts);
        changes.claiming_nodes.iter().for_each(|node| granted.recount_node(state, node));
        let mut ctx = ViewContext::new(input, granted, tracker, &problem_log);
        let quorum_status = quorum_status::quorum_status(&ctx);
        ctx.quorum_advice = quorum_status::advise_regaining_quorum(&ctx, &quorum_status);
        ctx.is_quorum_lost_everywhere = ctx.quorum_advice.is_some() && !quorum_status.others_may_decide;
        ctx.decisions = shown_decisions::select_decisions(&ctx, &quorum_status);

        let has_lease = quorum_status.lease_left_ms > 0;
        let quorum = (quorum_status.quorum, ctx.quorum_advice.clone().map(|advice| (advice, has_lease)));
        if rows.seen_quorum != quorum {
            rows.seen_quorum = quorum;
            changes.slots.extend(rows.by_slot.keys().cloned());
            changes.services.extend(rows.services.keys().cloned());
        }
        ctx.probe_findings = gather_findings(&ctx);
        if rows.seen_findings != ctx.probe_findings {
            let before = std::mem::replace(&mut rows.seen_findings, ctx.probe_findings.clone());
            changes.services.extend(before.into_keys().chain(ctx.probe_findings.keys().cloned()));
        }
        rows.relation_tracker.add_outdated(state, &mut changes);
        rows.update_changes(state);
        rows.update_registry(state);
        rows.add_outdated_by_releases(state, &mut changes);
        let assets = [state.configs.hash(), state.artifacts.hash()];
        if std::mem::replace(&mut rows.seen_assets, assets) != assets {
            changes.services.extend(state.assets_in_use().map(|(name, _)| name.clone()));
        }
        rows.data_list.add_outdated(state, &mut changes.services);
        rows.data_tracker.add_outdated(&ctx, &mut changes);
        rows.traffic.add_outdated(&ctx, &mut changes.services);
        rows.job_tracker.add_outdated(state, input.at, &mut changes.services);
        rows.update_operations(&ctx, &mut changes);
        for slot in changes.slots.union(tracker.unsteady_slots()) {
            rows.update_slot(&ctx, slot);
            changes.services.insert(slot.service.clone());
        }
        // The slot of a move that finds no node is steady, but its service says why it waits. So that row is built now,
        // and once more after the wait has ended.
        let stuck: Vec<ServiceName> = list_services_without_node(&ctx).cloned().collect();
        changes.services.extend(stuck.iter().cloned());
        changes.services.extend(std::mem::replace(&mut rows.always_built, stuck));
        changes.services.iter().for_each(|name| rows.update_service(&ctx, name, &quorum_status));
        let mut outdated = rows.take_outdated_nodes(&ctx, changes, &quorum_status);
        outdated.extend(rows.take_nodes_to_age(state, *aged_node_rows));
        for node in outdated {
            let row =
                state.nodes.get(&node).map(|record| nodes::node_view(&ctx, &node, record, &quorum_status));
            set_row(&mut rows.nodes, input.previous.map(|view| &view.nodes), node, row);
        }
        complete_view(&ctx, quorum_status, rows)
    }
}

fn list_services_without_node<'a>(ctx: &ViewContext<'a>) -> impl Iterator<Item = &'a ServiceName> + use<'a> {
    ctx.input.waiting.iter().filter_map(|(subject, lines)| {
        let Subject::Slot(slot) = subject else { return None };
        lines.iter().any(|line| matches!(line.cause, WaitCause::NoNodeFits { .. })).then_some(&slot.service)
    })
}

impl ViewRows {
    fn update_changes(&mut self, state: &State) {
        let tables = [state.operations.hash(), state.services.hash(), state.slots.hash()];
        let source = (state.events.last().cloned(), tables);
        if self.folded_from != source {
            self.folded_from = source;
            self.changes = list_changes(state);
        }
    }

    fn add_outdated_by_releases(&mut self, state: &State, changes: &mut Changes) {
        let releases = std::mem::replace(&mut self.seen_releases, state.releases.clone());
        let candidates = std::mem::replace(&mut self.seen_candidates, state.candidates.clone());
        let mut projects: BTreeSet<&GroupName> = state.candidates.changed_keys(&candidates).collect();
        projects.extend(state.releases.changed_keys(&releases).map(|(project, _)| project));
        if projects.is_empty() {
            return;
        }
        let members =
            self.services.values().filter(|row| row.group.as_ref().is_some_and(|it| projects.contains(it)));
        changes.services.extend(members.map(|row| row.name.clone()));
        // A service may have been deployed into another group meanwhile.
        let unfinished = candidates.values().chain(state.candidates.values());
        changes.services.extend(unfinished.flat_map(|candidate| candidate.changes.keys()).cloned());
    }

    fn update_registry(&mut self, state: &State) {
        let before = std::mem::replace(&mut self.seen_sessions, state.sessions.clone());
        for group in state.sessions.changed_keys(&before).map(|id| &id.group).collect::<BTreeSet<_>>() {
            set_row(&mut self.sessions, None, group.clone(), session_group_view(state, group));
        }
    }

    /// Updates the rows of operations. Also adds the subject of each changed operation to `changes`, because the
    /// subject's row mentions the operation.
    fn update_operations(&mut self, ctx: &ViewContext<'_>, changes: &mut Changes) {
        let all = &ctx.state.operations;
        let before = std::mem::replace(&mut self.seen_operations, all.clone());
        let mut outdated: BTreeSet<OperationId> = all.changed_keys(&before).copied().collect();
        // A running rollout also depends on the other rollouts of its group and on maintenance windows.
        let rollouts =
            all.values().filter(|it| it.ended.is_none() && matches!(it.kind, OperationKind::Rollout(_)));
        changes.services.extend(ctx.state.rollouts.changed_keys(&self.seen_rollouts).cloned());
        self.seen_rollouts = ctx.state.rollouts.clone();
        for operation in
            outdated.iter().flat_map(|id| [before.get(id), all.get(id)]).flatten().chain(rollouts)
        {
            match &operation.kind {
                OperationKind::Migration(migration) => changes.slots.insert(migration.slot.clone()),
                OperationKind::Rollout(rollout) => changes.services.insert(rollout.service.clone()),
                OperationKind::Drain(drain) => changes.nodes.insert(drain.node.clone()),
                OperationKind::Fence(fence) => changes.nodes.insert(fence.node.clone()),
            };
        }
        let has_changed = !outdated.is_empty();
        let is_outdated = |operation: &Operation| match &operation.kind {
            _ if operation.ended.is_none() => true,
            OperationKind::Migration(migration) => migration.active_copy().is_some(),
            OperationKind::Rollout(rollout) => {
                changes.slots.range(slot_range(&rollout.service)).next().is_some()
            }
            // The row of an ended drain counts its migrations, which are separate operations.
            OperationKind::Drain(_) => has_changed,
            OperationKind::Fence(fence) => changes.nodes.contains(&fence.node),
        };
        outdated.extend(all.iter().filter(|(_, operation)| is_outdated(operation)).map(|(id, _)| *id));
        for id in outdated {
            let row = all.get(&id).map(|operation| operations::operation_view(ctx, id, operation));
            set_row(&mut self.operations, ctx.input.previous.map(|view| &view.operations), id, row);
        }
    }

    fn update_data(&mut self, ctx: &ViewContext<'_>, slot: &SlotId) -> Option<Arc<super::DataView>> {
        let row = self.data_tracker.build_row(ctx, slot);
        if row.is_none() && self.data.is_empty() {
            return None;
        }
        let row = set_row(&mut self.data, ctx.input.previous.map(|view| &view.data), slot.to_string(), row);
        self.data_tracker.keep_row(slot, row.clone());
        row
    }

    fn update_slot(&mut self, ctx: &ViewContext<'_>, slot: &SlotId) {
        fn key_of(row: &InstanceView) -> &String {
            row.id.as_ref().unwrap_or(&row.slot)
        }
        let mut claimed = ctx.state.slots.get(slot).map(|record| instances::slot_views(ctx, slot, record));
        if let Some(data) = self.update_data(ctx, slot) {
            for row in claimed.iter_mut().flatten() {
                row.displaced = data.find_unaccepted_loss().is_some();
                let is_healthy = instances::is_healthy(row);
                data_advice::add_to_instance(ctx, Arc::make_mut(&mut row.why), &data, is_healthy);
            }
        }
        let previous = ctx.input.previous.map(|view| &view.instances);
        let rows = claimed.into_iter().flatten().chain(instances::unclaimed_views(ctx, slot));
        let rows: Vec<Arc<InstanceView>> = rows
            .filter_map(|row| set_row(&mut self.instances, previous, key_of(&row).clone(), Some(row)))
            .collect();
        for old in self.by_slot.remove(slot).iter().flatten() {
            if !rows.iter().any(|row| key_of(row) == key_of(old)) {
                self.instances.remove(key_of(old));
            }
        }
        if !rows.is_empty() {
            self.by_slot.insert(slot.clone(), rows);
        }
    }

    fn update_service(&mut self, ctx: &ViewContext<'_>, name: &ServiceName, quorum_status: &QuorumStatus) {
        let instances: Vec<_> =
            self.by_slot.range(slot_range(name)).flat_map(|(_, rows)| rows).cloned().collect();
        let data = self.data_tracker.rows_of(name);
        let job = self.job_tracker.build_row(ctx, name, &instances, &data);
        let job = job.map(|row| super::JobView { declared_data: self.data_list.list_declared(name), ..row });
        set_row(&mut self.jobs, ctx.input.previous.map(|view| &view.jobs), name.clone(), job);
        let mut row = ctx
            .state
            .services
            .get(name)
            .filter(|record| !record.is_job())
            .map(|record| services::service_view(ctx, name, record, &instances, &data, quorum_status));
        if let Some(row) = row.as_mut().filter(|row| row.spec.has_primary() || !row.spec.addresses.is_empty())
        {
            crate::services::primaries::add_primary(ctx, row);
            let holder = name.address_holder().ok();
            let of_holder = holder.iter().flat_map(|holder| self.by_slot.range(slot_range(holder)));
            let all: Vec<_> = instances.iter().chain(of_holder.flat_map(|(_, rows)| rows)).collect();
            crate::network::addresses::add_addresses(ctx, row, &all);
            self.always_built.push(name.clone());
        }
        if let Some(row) = &mut row {
            row.declared_data = self.data_list.list_declared(name);
            row.traffic = self.traffic.find_sum(name);
            // A front's verdict also depends on its issuer, and that of a route on the fronts.
            self.always_built
                .extend(crate::network::fronts::depends_on_fronts(&row.spec).then(|| name.clone()));
            // Whether a stopped member may start again depends on the other members of its stack.
            self.always_built.extend((row.stopped && row.spec.stack_owner().is_some()).then(|| name.clone()));
            crate::trouble::service_problems::add_problems(ctx, row, &instances, &data);
            self.always_built.extend((!row.problems.is_empty()).then(|| name.clone()));
        }
        self.totals.replace_service(self.services.get(name).map(AsRef::as_ref), row.as_ref());
        set_row(&mut self.services, ctx.input.previous.map(|view| &view.services), name.clone(), row);
    }

    fn take_outdated_nodes(
        &mut self,
        ctx: &ViewContext<'_>,
        changes: Changes,
        quorum_status: &QuorumStatus,
    ) -> BTreeSet<NodeId> {
        let state = ctx.state;
        let observed = ctx.input.observed;
        let inputs = Some(NodeRowInputs {
            settings: state.cluster.settings.clone(),
            voters: observed.raft.voters.clone(),
            unseen: ctx.tracker.unsteady_nodes().iter().filter(|node| !ctx.is_seen(node)).cloned().collect(),
            deleted_data: observed.deleted_data.clone(),
            disks: observed.disks.clone(),
            host_troubles: observed.host_troubles.clone(),
            clones_hash: state.clones.hash(),
            missed_writes_hash: state.missed_writes.hash(),
            quorum: quorum_status.quorum,
        });
        // Each row lists the other nodes that could fence its node, so a change to one node affects all rows.
        let mut is_all = !quorum_status.quorum || !changes.nodes.is_empty() || inputs != self.seen_by_nodes;
        self.seen_by_nodes = inputs;
        let mut outdated = changes.claiming_nodes;
        for change in std::mem::replace(&mut self.seen_reports, observed.nodes.clone()).diff(&observed.nodes)
        {
            match change {
                DiffItem::Update { old: (_, old), new: (node, new) }
                    if old.report.fencing == new.report.fencing
                        && old.report.has_names() == new.report.has_names() =>
                {
                    outdated.insert(node.clone());
                }
                DiffItem::Update { .. } | DiffItem::Add(..) | DiffItem::Remove(..) => is_all = true,
            }
        }
        outdated.extend(std::mem::replace(&mut self.eventful_nodes, find_eventful_nodes(ctx, quorum_status)));
        outdated.extend(self.eventful_nodes.iter().cloned().chain(changes.nodes));
        let tables = [
            state.operations.hash(),
            state.data.hash(),
            state.services.hash(),
            state.slots.hash(),
            state.runs.hash(),
        ];
        if std::mem::replace(&mut self.seen_by_cordoned, tables) != tables {
            outdated.extend(state.nodes.iter().filter(|(_, it)| it.cordoned).map(|(node, _)| node.clone()));
        }
        if is_all {
            outdated.extend(state.nodes.keys().cloned());
        }
        outdated
    }

    fn take_nodes_to_age(&mut self, state: &State, count: usize) -> Vec<NodeId> {
        let after = self.last_aged_node.take().map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn =
            state.nodes.range((after, Bound::Unbounded)).map(|(node, _)| node).chain(state.nodes.keys());
        let nodes: Vec<NodeId> = in_turn.take(count).cloned().collect();
        self.last_aged_node = nodes.last().cloned();
        nodes
    }
}

/// Returns the nodes whose row may change merely with time, or with the leader's report.
fn find_eventful_nodes(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> BTreeSet<NodeId> {
    let waiting = ctx.input.waiting.keys().filter_map(|subject| match subject {
        Subject::Node(node) => Some(node),
        Subject::Slot(_) | Subject::Operation(_) => None,
    });
    let drained = ctx.state.operations.values().filter_map(|operation| match &operation.kind {
        OperationKind::Drain(drain) if operation.ended.is_none() => Some(&drain.node),
        _ => None,
    });
    let troubled =
        ctx.tracker.unsteady_nodes().iter().chain(waiting).chain(ctx.blocking_nodes()).chain(drained);
    troubled.chain([ctx.me()]).chain(&quorum_status.leader).cloned().collect()
}

/// Sets or removes a row. An unchanged row keeps its `Arc`, or takes the one from the previous view, so that comparing
/// two views needs only a pointer comparison.
fn set_row<K: Ord + Clone, T: PartialEq>(
    rows: &mut OrdMap<K, Arc<T>>,
    previous: Option<&OrdMap<K, Arc<T>>>,
    key: K,
    row: Option<T>,
) -> Option<Arc<T>> {
    let Some(row) = row else {
        rows.remove(&key);
        return None;
    };
    let find_same = |rows: &OrdMap<K, Arc<T>>| rows.get(&key).filter(|old| ***old == row).cloned();
    if let Some(same) = find_same(rows) {
        return Some(same);
    }
    let row = previous.and_then(find_same).unwrap_or_else(|| Arc::new(row));
    rows.insert(key, row.clone());
    Some(row)
}

/// Returns the decisions to show. An unchanged one keeps its `Arc` from the previous view.
fn share_decisions(ctx: &ViewContext<'_>) -> Vec<Arc<Decision>> {
    let previous = ctx.input.previous.map_or(&[][..], |view| &view.decisions[..]);
    let share = |decision: &Decision| {
        let same = previous.iter().find(|old| ***old == *decision);
        same.cloned().unwrap_or_else(|| Arc::new(decision.clone()))
    };
    ctx.decisions.iter().copied().map(share).collect()
}

/// Combines the cached rows with the parts that are rebuilt for every view.
fn complete_view(ctx: &ViewContext<'_>, quorum_status: QuorumStatus, rows: &ViewRows) -> ClusterView {
    let input = ctx.input;
    let state = ctx.state;
    let word = if input.removed { VerdictWord::Left } else { VerdictWord::Unknown };
    let mut view = ClusterView {
        me: ctx.me().clone(),
        revision: state.revision,
        at: input.at,
        cluster: crate::cluster_summary::build_summary(input),
        verdict: Headline { level: Severity::Warning, word, sentence: String::new() },
        cluster_problems: Vec::new(),
        problem_log: ctx.episodes.clone(),
        countdowns: countdowns::list_countdowns(ctx, &quorum_status),
        decisions: share_decisions(ctx),
        sightings: local_events::local_events(ctx, &quorum_status),
        nodes: rows.nodes.clone(),
        services: rows.services.clone(),
        sessions: rows.sessions.clone(),
        jobs: rows.jobs.clone(),
        data: rows.data.clone(),
        operations: rows.operations.clone(),
        links: links::links_view(ctx, &quorum_status),
        instances: rows.instances.clone(),
        events: shown_events::event_views(input),
        changes: rows.changes.clone(),
        standing: quorum_status,
    };
    let problems = add_problems(ctx, &mut view, rows);
    view.verdict = headline::build_headline(ctx, &view, &problems, &rows.totals);
    if !input.observed.disks.is_empty() {
        crate::nodes::disks::add_to_headline(ctx, &mut view);
    }
    view
}

/// Completes and records the problems of a view, and returns all of them.
fn add_problems(ctx: &ViewContext<'_>, view: &mut ClusterView, rows: &ViewRows) -> Vec<Problem> {
    view.cluster_problems = list_cluster_problems(ctx, view);
    if view.standing.quorum {
        view.cluster_problems.extend(rows.data_list.list_problems());
    }
    crate::clones::move_clone_problems(view);
    let services = rows.totals.troubled.iter().filter_map(|name| rows.services.get(name));
    let jobs = rows.job_tracker.troubled.iter().filter_map(|name| rows.jobs.get(name));
    let mut problems = list_problems(view, &mut services.map(AsRef::as_ref), &mut jobs.map(AsRef::as_ref));
    if !view.nodes.is_empty() {
        record_episodes(view, &problems, &rows.totals.doubtful);
    }
    if view.standing.quorum {
        let recurring = list_recurring_problems(view);
        view.cluster_problems.extend_from_slice(&recurring);
        problems.extend(recurring);
    }
    problems
}

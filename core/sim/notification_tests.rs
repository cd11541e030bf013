//! Runs the incident tracker on every node of short worlds, and has `invariants/notified.rs` judge its messages.
//!
//! A world has one or two drawn faults, which half of the worlds repair. A service breaks afterwards. The trackers need
//! a view of each node twice a second and write to the log, so they run in no other world.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quorate_model::config::NotifyConfig;
use quorate_model::spec::{OnFailure, UpdatePolicy};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::incident_ledger::{AlertAspect, AlertTopic, IncidentMessage, ToldTopic};
use quorate_view::{ClusterView, IncidentStep, IncidentTracker, Severity};

use crate::choices::fork::WorldFork;
use crate::choices::incidents::{DrawnIncident, parse_file};
use crate::host::messages::{ProposalOrigin, SimMessage};
use crate::host::node_view::{NodeKnowledge, can_answer, gather_rows};
use crate::host::process::break_version;
use crate::invariants::notified::check_notified;
use crate::planted_bugs::BugKind;
use crate::world::SimWorld;
use crate::{Invariant, PlantedBugs};

const SEEDS: Range<u64> = 7_000_000..7_000_008;
const AFTER: Millis = Millis(2_000);
const LOOK_US: u64 = 500_000;
/// Covers the detection of a fault, and the longest wait of a node without a quorum.
const LIMIT_US: u64 = 10_000_000;
const SILENCED: &str = "other1";
const LATE_SERVICE: &str = "{name: late, exclusive: true, stop: {grace: 1s}, \
                            restart: {backoff: 300ms..500ms, move_after: never}, spec: {command: [run]}}";

struct NotifyingWorld {
    fork: WorldFork,
    bugs: PlantedBugs,
    /// The tracker of each host, with the boot in which it was made.
    trackers: BTreeMap<usize, (u64, IncidentTracker)>,
    /// The last view of each host in that boot, which has its record of episodes.
    views: BTreeMap<(usize, u64), ClusterView>,
    inbox: Vec<IncidentMessage>,
}

impl NotifyingWorld {
    fn run_for(&mut self, time_us: u64) {
        for _ in 0..time_us / LOOK_US {
            self.fork.run_for(LOOK_US);
            for index in 0..self.fork.world.hosts.len() {
                self.take_look(index);
            }
        }
        assert!(self.fork.world.is_running(), "{:?}", self.fork.world.violation());
    }

    fn take_look(&mut self, index: usize) {
        let SimWorld { hosts, ctx, .. } = &mut self.fork.world;
        if !can_answer(&hosts[index]) {
            return;
        }
        gather_rows(hosts, ctx, index);
        let host = &hosts[index];
        let known = NodeKnowledge::of_host(host, ctx).unwrap();
        let mut view = known.build_view(&[], self.views.get(&(index, host.boots)));
        self.views.insert((index, host.boots), view.clone());
        for (name, mut row) in view.nodes.clone() {
            Arc::make_mut(&mut row).has_receivers = true;
            view.nodes.insert(name, row);
        }
        let mut state = known.state.clone();
        if self.bugs.has_bug(BugKind::OpenIncidentHidesOutages) {
            count_outages_as_told(&view, &mut state);
        }
        let config = NotifyConfig { after: AFTER, cut_off_after: AFTER, ..NotifyConfig::default() };
        let (boots, tracker) = self
            .trackers
            .entry(index)
            .or_insert_with(|| (host.boots, IncidentTracker::new(&config, None, None)));
        if *boots != host.boots {
            *boots = host.boots;
            *tracker = IncidentTracker::new(
                &config,
                tracker.unrecorded_change().cloned(),
                tracker.last_sight().cloned(),
            );
        }
        match tracker.next_step(&view, &state, host.clock_at(ctx.now_us)) {
            Some(IncidentStep::Record(command)) => {
                let Some(leader) = view.standing.leader.as_ref().and_then(|name| ctx.host_by_name(name))
                else {
                    return;
                };
                let proposal = Box::new(Proposal::new(Actor::Node(host.name.clone()), view.at, *command));
                ctx.send_message(
                    index,
                    leader,
                    SimMessage::Propose { proposal, origin: ProposalOrigin::Nobody, hops: 1 },
                );
            }
            Some(IncidentStep::Deliver(mut round)) => {
                while let Some(message) = round.next_message() {
                    self.inbox.push(message);
                    round.note_outcomes(vec![("pager".to_owned(), Ok(()))]);
                }
                tracker.note_delivery(&view, *round);
            }
            None => {}
        }
    }

    fn repair_all(&mut self) {
        let SimWorld { hosts, ctx, .. } = &mut self.fork.world;
        ctx.network.heal();
        for host in hosts {
            host.thaw_node(ctx);
            host.power_on(ctx);
        }
        self.run_for(6_000_000);
    }

    fn wait_and_judge(&mut self) -> Result<(), (Invariant, String)> {
        self.run_for(LIMIT_US + 3_000_000);
        let services = self.fork.history.runs.values().map(|run| &run.process.slot.service);
        services
            .filter(|name| name.as_str() != SILENCED)
            .try_for_each(|name| check_notified(&self.fork, &self.inbox, name, LIMIT_US))
            .map_err(|detail| (Invariant::AServiceThatStaysDownIsAnnounced, detail))
    }
}

fn count_outages_as_told(view: &ClusterView, state: &mut State) {
    let Some(ledger) = state.incident_ledger.as_mut().map(Arc::make_mut) else { return };
    let Some(open) = ledger.list_open().next().cloned() else { return };
    for service in view.services.values().filter(|service| service.replicas.healthy == 0) {
        let topic = AlertTopic {
            aspect: AlertAspect::Outage(service.name.clone()),
            key: format!("service/{}", service.name),
        };
        ledger.put_topic(ToldTopic { topic, level: Severity::Critical, ..open.clone() });
    }
}

/// Only the invariant returns an error. Anything else that goes wrong panics.
fn run_world(seed: u64, bugs: PlantedBugs) -> Result<(), (Invariant, String)> {
    let mut drawn = DrawnIncident::draw(seed);
    let mut world = NotifyingWorld {
        fork: drawn.build_world(),
        bugs,
        trackers: BTreeMap::new(),
        views: BTreeMap::new(),
        inbox: Vec::new(),
    };
    let victim = drawn.deploy_services(&mut world.fork).unwrap();
    let silence =
        Command::Silence { key: SILENCED.to_owned(), span: Millis(86_400_000), reason: String::new() };
    world.fork.ask_leader(silence).unwrap();
    world.run_for(1_000_000);
    drawn.inject_faults(&mut world.fork, victim).unwrap();
    world.wait_and_judge()?;
    if !seed.is_multiple_of(2) || world.fork.find_majority_leader().is_none() {
        world.repair_all();
    }
    let mut spec = parse_file(LATE_SERVICE).unwrap();
    world.fork.ask_leader(Command::Deploy { spec: Arc::new(spec.clone()) }).unwrap();
    world.run_for(2_000_000);
    break_version(&mut spec);
    spec.update = Some(UpdatePolicy { on_failure: Some(OnFailure::Hold), ..UpdatePolicy::default() });
    world.fork.ask_leader(Command::Deploy { spec: Arc::new(spec) }).unwrap();
    world.wait_and_judge()?;
    let mut announced = world.inbox.iter().flat_map(|message| &message.news.down);
    assert!(announced.all(|name| name.as_str() != SILENCED), "seed {seed} has ignored a silence");
    Ok(())
}

#[test]
fn a_service_that_stays_down_is_notified_whatever_came_before() {
    for seed in SEEDS {
        assert_eq!(run_world(seed, PlantedBugs::default()), Ok(()), "seed {seed}");
    }
}

pub(crate) fn find_in_messages(invariant: Invariant, bug: BugKind) {
    let found = SEEDS.into_iter().find_map(|seed| run_world(seed, PlantedBugs::with_bug(bug)).err());
    assert_eq!(found.map(|(broken, _)| broken), Some(invariant));
}

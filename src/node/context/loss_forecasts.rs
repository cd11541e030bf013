//! Forecasts of what the loss of each node would cause. They are computed on request and cached until the cluster
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_model::ids::{NodeId, RaftId, Token};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::settings::ClusterSettings;
use quorate_model::spec::MaxLoss;
use quorate_model::units::WallMs;
use quorate_plan::Planner;
use quorate_state::State;
use quorate_view::{NodeLoss, Outlook, OutlookQuery};

/// A request starts no further forecast after this time. The next request continues the work.
const TIME_PER_QUESTION: Duration = Duration::from_millis(100);
/// State does not record every change of engines and fence tools, so each forecast is recomputed after this time.
const MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct LossForecasts {
    planner: Planner,
    /// No forecast starts before this time. The pause is four times the work before it, however many cockpits ask.
    rests_until: Option<Instant>,
    known: BTreeMap<NodeId, (Instant, Arc<NodeLoss>)>,
    zones: BTreeMap<String, (Instant, Arc<NodeLoss>)>,
    /// The inputs of the latest forecasts, and when those inputs last changed.
    source: Option<(ForecastSource, Instant)>,
}

#[derive(PartialEq)]
struct ForecastSource {
    tables: [u64; 4],
    max_loss: MaxLoss,
    /// The generation of each standby copy.
    copies: Vec<Token>,
    settings: ClusterSettings,
    voters: Vec<RaftId>,
    doubted: Vec<NodeId>,
    /// The sides of each link fault between nodes.
    links: Vec<Vec<Vec<NodeId>>>,
    last_fence_test: Option<WallMs>,
}

impl LossForecasts {
    /// Adds the forecasts to an outlook. Forecasts for the `wanted` nodes are computed first and included in full.
    pub fn complete_outlook(
        &mut self,
        outlook: &mut Outlook,
        OutlookQuery { nodes: wanted, zones, .. }: &OutlookQuery,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
    ) {
        let began = Instant::now();
        let doubted = verdicts.nodes.iter().filter(|(_, verdict)| **verdict != NodeVerdict::Alive);
        let reports = observed.deleted_data.values().filter_map(|stored| stored.state_folders.as_ref());
        let copies = reports.flat_map(|report| &report.standbys).filter_map(|standby| standby.copy.as_ref());
        let source = ForecastSource {
            tables: [state.nodes.hash(), state.services.hash(), state.slots.hash(), state.data.hash()],
            max_loss: state.max_loss,
            copies: copies.map(|copy| copy.generation).collect(),
            settings: state.cluster.settings.clone(),
            links: verdicts.links.iter().map(|verdict| verdict.sides.clone()).collect(),
            last_fence_test: observed
                .nodes
                .values()
                .flat_map(|heard| &heard.report.fencing.tests)
                .map(|test| test.at)
                .max(),
            voters: observed.raft.voters.clone(),
            doubted: doubted.map(|(node, _)| node.clone()).collect(),
        };
        self.source.take_if(|(old, _)| *old != source);
        let changed = self.source.get_or_insert((source, began)).1;
        let is_alive = |node: &NodeId| state.nodes.get(node).is_some_and(|record| !record.is_lost());
        self.known.retain(|node, _| is_alive(node));

        let made = |node| self.known.get(node).map(|(made, _)| *made);
        let mut due: Vec<_> =
            state.nodes.keys().filter(|node| is_alive(node)).map(|node| (made(node), node)).collect();
        due.retain(|(made, _)| made.is_none_or(|made| made < changed || made + MAX_AGE < began));
        due.sort_by_cached_key(|(made, node)| (*made >= Some(changed), !wanted.contains(node), *made));
        let is_rested = self.rests_until.is_none_or(|until| until <= began);
        self.zones.retain(|_, (made, _)| *made >= changed);
        for zone in zones {
            let is_due = self.zones.get(zone).is_none_or(|(made, _)| *made + MAX_AGE < began);
            if is_due && is_rested && began.elapsed() < TIME_PER_QUESTION {
                let members =
                    state.nodes.iter().filter(|(_, record)| record.facts.labels.get("zone") == Some(zone));
                let members = BTreeSet::from_iter(members.map(|(node, _)| node.clone()));
                if members.is_empty() {
                    continue;
                }
                let mut loss = self.planner.forecast_losses(state, observed, verdicts, &members);
                loss.unlisted = loss.instances.len().saturating_sub(1);
                loss.instances.truncate(1);
                self.zones.insert(zone.clone(), (began, Arc::new(loss)));
                self.rests_until = Some(began + began.elapsed() * 5);
            }
            outlook.zone_losses.extend(self.zones.get(zone).map(|(_, loss)| (zone.clone(), loss.clone())));
        }
        for (made, node) in due {
            if is_rested && began.elapsed() < TIME_PER_QUESTION {
                let loss = self.planner.forecast_loss(state, observed, verdicts, node);
                self.known.extend(loss.map(|loss| (node.clone(), (began, Arc::new(loss)))));
                self.rests_until = Some(began + began.elapsed() * 5);
            } else if made < Some(changed) {
                outlook.outdated_losses.push(node.clone());
            }
        }
        outlook.outdated_losses.sort();
        for (node, (_, loss)) in &self.known {
            let worst = || {
                Arc::new(NodeLoss {
                    instances: loss.instances.iter().take(1).cloned().collect(),
                    unlisted: loss.instances.len().saturating_sub(1),
                    ..**loss
                })
            };
            outlook.losses.insert(node.clone(), if wanted.contains(node) { loss.clone() } else { worst() });
        }
    }
}

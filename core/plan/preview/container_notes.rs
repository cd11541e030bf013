//! The notes of a preview on containers that go to another node. A forecast assumes that every fetch, check and start
//! succeeds. These notes name the ones that are still open, and say what follows a failure. Each kind is one line.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{Observed, SupplyReport, SupplyStage};
use quorate_model::spec::Workload;
use quorate_state::{Prerequisite, State, Supply};

use crate::moves::drain::MAX_MOVE_FAILURES;
use crate::releases::supply_reports::find_report;

/// A note names at most this many nodes, and this many things for each.
const MAX_NAMED: usize = 6;

/// An instance that a forecast starts on a node where it does not run now.
pub(crate) struct Arrival<'a> {
    pub slot: &'a SlotId,
    pub node: &'a NodeId,
    /// Set if a migration takes it there. Other instances follow one that migrates, or are placed again.
    pub migration: Option<TargetChoice>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetChoice {
    ByOperator,
    ByPlanner,
}

#[derive(Default)]
struct WordsByNode<'a>(BTreeMap<&'a NodeId, Vec<String>>);

impl<'a> WordsByNode<'a> {
    fn add(&mut self, node: &'a NodeId, words: String) {
        let known = self.0.entry(node).or_default();
        if !known.contains(&words) {
            known.push(words);
        }
    }

    /// Makes a clause of each node and its words.
    fn list_clauses(&self, describe: impl Fn(&NodeId, String) -> String) -> Vec<String> {
        let mut clauses: Vec<String> =
            self.0.iter().take(MAX_NAMED).map(|(node, words)| describe(node, join_some(words))).collect();
        if self.0.len() > MAX_NAMED {
            clauses.push(format!("likewise {} more nodes", self.0.len() - MAX_NAMED));
        }
        clauses
    }
}

fn join_some(words: &[String]) -> String {
    match words {
        [] => String::new(),
        [only] => only.clone(),
        _ if words.len() > MAX_NAMED => {
            format!("{} and {} more", words[..MAX_NAMED].join(", "), words.len() - MAX_NAMED)
        }
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[derive(Default)]
struct OpenQuestions<'a> {
    passed_over: WordsByNode<'a>,
    to_fetch: WordsByNode<'a>,
    /// Images of which the node has not said whether it has them.
    perhaps_to_fetch: WordsByNode<'a>,
    unchecked: WordsByNode<'a>,
    /// The instances that go to nodes which get nothing ready before a start.
    unprepared: WordsByNode<'a>,
    not_copied: WordsByNode<'a>,
    has_migration: bool,
    followers: Vec<String>,
}

/// `now` is the real State, `end` the forecast one, and `observed` holds the real reports.
pub(crate) fn list_container_notes(
    now: &State,
    end: &State,
    observed: &Observed,
    arrivals: &[Arrival<'_>],
) -> Vec<String> {
    let mut open = OpenQuestions::default();
    for arrival in arrivals {
        let Some(service) = end.services.get(&arrival.slot.service) else { continue };
        for prerequisite in Prerequisite::list_for(&service.spec) {
            if matches!(prerequisite, Prerequisite::Path(_) | Prerequisite::Volume(_)) {
                open.not_copied.add(arrival.node, prerequisite.describe());
            }
        }
        let is_container = matches!(service.spec.workload, Workload::Container(_));
        let follows = arrival.migration.is_none() && end.find_carrier(&arrival.slot.service).is_some();
        if is_container && follows && service.spec.stack_owner().is_none() {
            open.followers.push(arrival.slot.to_string());
        }
        let Some(choice) = arrival.migration else { continue };
        let supplies = end.list_project_supplies(arrival.slot);
        if !supplies.iter().any(|supply| matches!(supply, Supply::Image(_))) {
            continue;
        }
        open.has_migration = true;
        match find_reports(observed, arrival.node) {
            Some(reports) => {
                supplies.iter().for_each(|supply| open.add_supply(arrival.node, reports, supply));
            }
            None => open.unprepared.add(arrival.node, arrival.slot.to_string()),
        }
        if choice == TargetChoice::ByPlanner {
            open.add_passed_over(now, observed, arrival, &supplies);
        }
    }
    open.describe()
}

fn find_reports<'a>(observed: &'a Observed, node: &NodeId) -> Option<&'a [SupplyReport]> {
    observed.nodes.get(node)?.report.supplies.as_deref()
}

fn find_stage<'a>(reports: &'a [SupplyReport], supply: &Supply) -> Option<&'a SupplyStage> {
    find_report(reports, supply).map(|report| &report.stage)
}

impl<'a> OpenQuestions<'a> {
    fn add_supply(&mut self, node: &'a NodeId, reports: &[SupplyReport], supply: &Supply) {
        let stage = find_stage(reports, supply);
        if stage == Some(&SupplyStage::Ready) {
            return;
        }
        match supply {
            Supply::Image(image) => match find_stage(reports, &Supply::HeldImage(image.clone())) {
                Some(SupplyStage::Ready) => {}
                Some(SupplyStage::Absent) => self.to_fetch.add(node, supply.describe()),
                Some(SupplyStage::Fetching(_) | SupplyStage::Failed(_)) | None => {
                    self.perhaps_to_fetch.add(node, supply.describe());
                }
            },
            Supply::Artifact(..) => self.to_fetch.add(node, supply.describe()),
            Supply::Prerequisite(..) => self.unchecked.add(node, supply.describe()),
            Supply::HeldImage(_) | Supply::Mounts(_) => {}
        }
    }

    fn add_passed_over(
        &mut self,
        now: &'a State,
        observed: &Observed,
        arrival: &Arrival<'_>,
        supplies: &[Supply],
    ) {
        let claims = now.slots.get(arrival.slot).map_or(&[][..], |record| record.claims.as_slice());
        let is_other = |node: &&NodeId| *node != arrival.node && claims.iter().all(|it| it.node != **node);
        for node in now.nodes.keys().filter(is_other) {
            let Some(reports) = find_reports(observed, node) else { continue };
            for supply in supplies {
                if let Supply::Prerequisite(_, prerequisite) = supply
                    && find_stage(reports, supply) == Some(&SupplyStage::Absent)
                {
                    self.passed_over.add(node, prerequisite.describe_lack());
                }
            }
        }
    }

    fn describe(&self) -> Vec<String> {
        let mut fetches = self.to_fetch.list_clauses(|node, it| format!("{node} first has to fetch {it}"));
        fetches
            .extend(self.perhaps_to_fetch.list_clauses(|node, it| format!("{node} may have to fetch {it}")));
        let kinds = [
            (self.passed_over.list_clauses(|node, it| format!("{node} is passed over, because {it}")), ""),
            (fetches, ". If a fetch fails, the move will fail before anything stops"),
            (
                self.unchecked.list_clauses(|node, it| format!("{node} has yet to check {it}")),
                ". If a check fails, the container will keep running until another node can take it",
            ),
            (
                self.unprepared.list_clauses(|node, it| format!("{node} prepares nothing for {it}")),
                ". A cell, or a release before 0.11, fetches images and checks its host only after the stop",
            ),
            (
                self.not_copied.list_clauses(|node, it| format!("{node} has to provide {it}")),
                ". Quorate does not copy what such a mount holds",
            ),
        ];
        let filled = kinds.into_iter().filter(|(clauses, _)| !clauses.is_empty());
        let mut notes: Vec<String> = filled.map(|(clauses, ending)| clauses.join("; ") + ending).collect();
        notes.extend(self.has_migration.then(|| self.describe_failed_start()));
        notes
    }

    fn describe_failed_start(&self) -> String {
        let mut note = format!(
            "if a container's data cannot be copied, or it does not start or become healthy, it will return to its old \
             node; a drain fails after {MAX_MOVE_FAILURES} such attempts"
        );
        if !self.followers.is_empty() {
            note += &format!(". A failure of {} will not undo the move", join_some(&self.followers));
        }
        note
    }
}

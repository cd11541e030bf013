//! Records what kept running on a node that was cut off. To the other nodes such a service looks just as if its host had
//! died. Unless it is behind a front, no node knows whether its clients still reached it, so that time is unknown.

use std::collections::BTreeMap;

use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use crate::model::cluster::{ClusterView, InstanceState, InstanceView};
use crate::trouble::serving::{is_serving, list_instances};
use crate::trouble::spans::TimeSpan;

const MAX_ENTRIES: usize = 1_000;
/// A shorter time without contact is an election, which would only fill the record.
pub(super) const SHORTEST_CUT: Millis = Millis(3_000);
/// A node notices a cut within this time.
pub(super) const NOTICED_WITHIN: Millis = Millis(10_000);
/// The other nodes hear of a node's return within this time.
const RETURN_LAG: Millis = Millis(2_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CutOffRecord {
    /// When this node ran after it had lost contact with a quorum.
    pub cuts: Vec<TimeSpan>,
    ended_runs: Vec<(ServiceName, TimeSpan)>,
    open_runs: BTreeMap<ServiceName, TimeSpan>,
    is_open: bool,
}

impl CutOffRecord {
    pub fn list_runs(&self) -> impl Iterator<Item = (&ServiceName, &TimeSpan)> {
        self.ended_runs.iter().map(|(name, span)| (name, span)).chain(&self.open_runs)
    }

    /// True if runs of that time may have been dropped for lack of room.
    pub fn has_forgotten(&self, at: WallMs) -> bool {
        self.ended_runs.len() >= MAX_ENTRIES && self.ended_runs[0].1.until >= at
    }

    pub fn add_run(&mut self, service: ServiceName, span: TimeSpan) {
        self.ended_runs.push((service, span));
        self.ended_runs.drain(..self.ended_runs.len().saturating_sub(MAX_ENTRIES));
    }

    pub fn begin_cut(&mut self, at: WallMs) {
        self.is_open = true;
        self.cuts.push(TimeSpan { from: at, until: at });
        self.cuts.drain(..self.cuts.len().saturating_sub(MAX_ENTRIES));
    }

    /// Adds a view without contact, and returns how long the cut has lasted.
    pub fn continue_cut(&mut self, view: &ClusterView) -> Option<Millis> {
        let cut = self.cuts.last_mut().filter(|_| self.is_open)?;
        cut.until = view.at;
        let length = cut.length();
        let mut earlier = std::mem::take(&mut self.open_runs);
        // A primary commits nothing without its replicas.
        let own = view.services.values().filter(|it| {
            it.nodes.contains(&view.me)
                && (it.primary.is_none() || it.replicas.wanted == 1)
                && !it.is_uncounted()
        });
        for service in own.take(MAX_ENTRIES) {
            // On its return, a node reads that it was lost before it rejoins.
            let goes_on = |it: &InstanceView| {
                it.state == InstanceState::RunningUnconfirmed && earlier.contains_key(&it.service)
            };
            let running = list_instances(view, &service.name)
                .find(|it| it.node.as_ref() == Some(&view.me) && (is_serving(service, it) || goes_on(it)));
            let has_addresses =
                service.addresses.iter().all(|address| address.node.as_ref() == Some(&view.me));
            let Some(instance) = running.filter(|_| has_addresses) else { continue };
            let start = instance.started_at.unwrap_or(view.at).clamp(view.at - NOTICED_WITHIN, view.at);
            let from = earlier.remove(&service.name).map_or(start, |span| span.from);
            self.open_runs.insert(service.name.clone(), TimeSpan { from, until: view.at });
        }
        for (service, span) in earlier {
            self.add_run(service, span);
        }
        Some(length)
    }

    pub fn note_return(&mut self, at: WallMs) {
        if self.is_open && self.cuts.pop_if(|cut| cut.length() < SHORTEST_CUT).is_some() {
            self.open_runs.clear();
        }
        self.end_cut(at + RETURN_LAG);
    }

    pub fn end_cut(&mut self, until: WallMs) {
        self.is_open = false;
        for (service, span) in std::mem::take(&mut self.open_runs) {
            self.add_run(service, TimeSpan { until, ..span });
        }
    }
}

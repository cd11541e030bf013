//! The hash of State on a node at each revision, and which of them it reports, as in the real node.

use crate::ids::Revision;
use crate::observation::StateHash;
use crate::state::State;

/// Busy nodes seldom report the same revision, but they all pass these.
const MILESTONE_INTERVAL: u64 = 256;
/// How many of those are reported.
const REPORTED_MILESTONES: usize = 4;

/// All hashes since the process began, or since its last snapshot.
#[derive(Debug, Default)]
pub(super) struct SimStateHashes(Vec<StateHash>);

impl SimStateHashes {
    pub(super) fn push(&mut self, state: &State) {
        self.0.push(StateHash { revision: state.revision, hash: state.hash() });
    }

    /// After a snapshot nothing before it is known.
    pub(super) fn restart_from(&mut self, state: &State) {
        self.0.clear();
        self.push(state);
    }

    /// The hashes that the leader gets: of the newest revision and of the last milestones.
    pub(super) fn reported_hashes(&self) -> Vec<StateHash> {
        let milestones =
            self.0.iter().rev().skip(1).filter(|one| one.revision.0.is_multiple_of(MILESTONE_INTERVAL));
        self.0.last().into_iter().chain(milestones.take(REPORTED_MILESTONES)).copied().collect()
    }

    /// At these revisions, as far as it is remembered.
    pub(super) fn hashes_at(&self, revisions: impl Iterator<Item = Revision>) -> Vec<StateHash> {
        let find =
            |revision| self.0.binary_search_by_key(&revision, |one| one.revision).ok().map(|at| self.0[at]);
        revisions.filter_map(find).collect()
    }
}

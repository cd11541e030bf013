//! Reads the list of the cluster snapshots in a repository: which one a rebuild takes, and which may be pruned.
//!
//! Several clusters may have written there. Each prunes only its own snapshots, and a counter orders them, so neither
//! a new, empty cluster nor a wrong clock hides those of a lost one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::{Context, bail};
use quorate_model::job::format_utc;
use quorate_model::retention::Retention;
use quorate_model::units::WallMs;
use quorate_state::State;
use serde::Deserialize;

/// How many snapshots an error lists.
const NAMED_NEWEST: usize = 10;

/// An element of `restic snapshots --json`.
#[derive(Deserialize)]
pub(crate) struct TaggedSnapshot {
    pub(crate) id: String,
    tags: Option<Vec<String>>,
}

#[derive(Debug)]
pub(crate) struct StoredCluster {
    pub(crate) id: String,
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(crate) cluster: String,
    ancestors: Vec<String>,
    services: u64,
    at: WallMs,
}

impl StoredCluster {
    fn read(json: &TaggedSnapshot) -> Option<Self> {
        let tags = json.tags.as_ref()?;
        let tag = |name: &str| tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='));
        Some(Self {
            id: json.id.clone(),
            number: tag("number")?.parse().ok()?,
            bytes: tag("bytes")?.parse().ok()?,
            cluster: tag("cluster")?.to_owned(),
            ancestors: tag("ancestors")?.split_terminator('+').map(str::to_owned).collect(),
            services: tag("services")?.parse().ok()?,
            at: WallMs(tag("at")?.parse().ok()?),
        })
    }

    fn describe(&self) -> String {
        format!("{:.8} of {} (services: {})", self.id, format_utc(self.at), self.services)
    }
}

/// Newest first.
#[derive(Default)]
pub(crate) struct ClusterCatalog(pub(crate) Vec<StoredCluster>);

impl ClusterCatalog {
    pub(crate) fn new(snapshots: &[TaggedSnapshot]) -> Self {
        let mut all = Vec::from_iter(snapshots.iter().filter_map(StoredCluster::read));
        all.sort_by_key(|stored| Reverse(stored.number));
        Self(all)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.0.first().map_or(1, |newest| newest.number.saturating_add(1))
    }

    /// The tags of the next snapshot, as the value of `--tag`.
    pub(crate) fn build_tags(&self, state: &State, at: WallMs, bytes: u64) -> String {
        let ancestors = Vec::from_iter(state.list_ancestors().iter().map(ToString::to_string)).join("+");
        format!(
            "cluster={},ancestors={ancestors},number={},services={},bytes={bytes},at={}",
            state.cluster.id,
            self.next_number(),
            state.services.len(),
            at.0
        )
    }

    pub(crate) fn list_surplus(&self, cluster: &str) -> Vec<String> {
        let own = Vec::from_iter(self.0.iter().filter(|stored| stored.cluster == cluster));
        let kept = Retention::ByTime.select_by_dates(&Vec::from_iter(own.iter().map(|stored| stored.at)));
        own.iter()
            .enumerate()
            .filter(|(index, _)| !kept.contains(index))
            .map(|(_, stored)| stored.id.clone())
            .collect()
    }

    pub(crate) fn find_by_id(&self, id: &str) -> anyhow::Result<&StoredCluster> {
        let found = self.0.iter().find(|stored| id.len() >= 8 && stored.id.starts_with(id));
        found.with_context(|| {
            let newest = Vec::from_iter(self.0.iter().take(NAMED_NEWEST).map(StoredCluster::describe));
            format!("it has no snapshot {id:?}; the newest are {}", newest.join(", "))
        })
    }

    /// The newest snapshot of the only cluster that has services, and that no other has continued.
    pub(crate) fn choose(&self) -> anyhow::Result<&StoredCluster> {
        let mut passed = BTreeSet::new();
        let mut candidates = Vec::new();
        for stored in &self.0 {
            if passed.insert(&stored.cluster) {
                candidates.push(stored);
            }
            passed.extend(&stored.ancestors);
        }
        if candidates.iter().any(|stored| stored.services > 0) {
            candidates.retain(|stored| stored.services > 0);
        }
        match candidates[..] {
            [] => bail!("it has no snapshot of a cluster"),
            [only] => Ok(only),
            _ => {
                let all = Vec::from_iter(candidates.into_iter().map(StoredCluster::describe));
                bail!(
                    "several clusters have stored snapshots there, so choose one with --snapshot: {}",
                    all.join(", ")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each snapshot has its cluster, the ancestors of that, and its number of services. The oldest comes first.
    fn catalog(stored: &[(&str, &str, u64)]) -> ClusterCatalog {
        let snapshots = stored.iter().enumerate().map(|(number, (cluster, ancestors, services))| {
            let tags = format!(
                "cluster={cluster},ancestors={ancestors},number={number},services={services},bytes=1,at=1"
            );
            TaggedSnapshot {
                id: number.to_string(),
                tags: Some(tags.split(',').map(str::to_owned).collect()),
            }
        });
        ClusterCatalog::new(&Vec::from_iter(snapshots))
    }

    #[test]
    fn an_empty_cluster_neither_hides_nor_prunes_the_snapshots_of_a_lost_one() {
        let mut stored = vec![("lost", "", 3); 2];
        stored.extend([("new", "", 0); 17]);
        assert_eq!(catalog(&stored).choose().unwrap().number, 1);
        assert_eq!(catalog(&stored).list_surplus("new"), ["4", "3"]);
    }

    #[test]
    fn a_rebuilt_cluster_replaces_its_ancestors_unless_they_are_still_at_work() {
        assert_eq!(catalog(&[("a", "", 1), ("b", "a", 1), ("c", "b+a", 1)]).choose().unwrap().number, 2);
        assert!(catalog(&[("a", "", 1), ("b", "a", 1), ("a", "", 1)]).choose().is_err());
        assert!(catalog(&[("a", "", 1), ("b", "", 1)]).choose().is_err());
    }
}

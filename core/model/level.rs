//! Feature levels: what every node of a cluster can read. Each release that adds to the log, to State or to the rules
//! of `apply` has its own level. A cluster moves to it when all its nodes run such a release.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A level. Its number is that of its stored format, and its name is that of the first release that knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FeatureLevel(pub u8);

/// Each level with the first release that knows it, in order.
const LEVEL_RELEASES: [(FeatureLevel, (u32, u32)); 14] = [
    (FeatureLevel::FIRST, (0, 1)),
    (FeatureLevel::V0_2, (0, 2)),
    (FeatureLevel::V0_3, (0, 3)),
    (FeatureLevel::V0_4, (0, 4)),
    (FeatureLevel::V0_5, (0, 5)),
    (FeatureLevel::V0_6, (0, 6)),
    (FeatureLevel::V0_7, (0, 7)),
    (FeatureLevel::V0_8, (0, 8)),
    (FeatureLevel::V0_9, (0, 9)),
    (FeatureLevel::V0_10, (0, 10)),
    (FeatureLevel::V0_11, (0, 11)),
    (FeatureLevel::V0_12, (0, 12)),
    (FeatureLevel::V0_13, (0, 13)),
    (FeatureLevel::V0_14, (0, 14)),
];

impl FeatureLevel {
    /// The level of release 0.1.
    pub const FIRST: Self = Self(3);
    /// The level of release 0.2: the log records how runs end, nodes encrypt, and a file is deployed in one entry.
    pub const V0_2: Self = Self(4);
    /// The level of release 0.3: tokens with roles, and changes of the cluster's secret.
    pub const V0_3: Self = Self(5);
    /// The level of release 0.4: rollouts in stages, rollbacks, groups, plugins, backups and incidents.
    pub const V0_4: Self = Self(6);
    /// The level of release 0.5: jobs, sessions, assets, agents and cells.
    pub const V0_5: Self = Self(7);
    /// The level of release 0.6: State records where the data of each slot are.
    pub const V0_6: Self = Self(8);
    /// The level of release 0.7: floating addresses, relations between services, named ports and templates.
    pub const V0_7: Self = Self(9);
    /// The level of release 0.8: primaries, standby copies, and the networks and volumes of containers.
    pub const V0_8: Self = Self(10);
    /// The level of release 0.9: a host that shuts down hands its work over first.
    pub const V0_9: Self = Self(11);
    /// The level of release 0.10: `restart.move_after`, and migrations that end because they are no longer needed.
    pub const V0_10: Self = Self(12);
    /// The level of release 0.11: a version names its image, and services back up their data.
    pub const V0_11: Self = Self(13);
    /// The level of release 0.12: a node without a lease stops only what could run twice.
    pub const V0_12: Self = Self(14);
    /// The level of release 0.13: the rules that protect data are checked at the grant and the failover.
    pub const V0_13: Self = Self(15);
    /// The level of release 0.14: more keys of the front and of routes, and projects own their secrets.
    pub const V0_14: Self = Self(16);
    /// The highest one that this release knows.
    pub const NEWEST: Self = LEVEL_RELEASES[LEVEL_RELEASES.len() - 1].0;

    /// The highest level that a release knows, by its version such as `0.2.0`. A later release than this one knows at
    /// least what this one knows; a text that is no version is taken for the first release.
    pub fn of_release(release: &str) -> Self {
        let [major, minor, _] = parse_version(release);
        let version = (major, minor);
        LEVEL_RELEASES
            .iter()
            .rev()
            .find(|(_, since)| version >= *since)
            .map_or(Self::FIRST, |(level, _)| *level)
    }

    /// True if nodes of this level encrypt their traffic to one another.
    pub fn has_tls(self) -> bool {
        self > Self::FIRST
    }

    /// The first release that knows this level, such as `0.2`.
    pub fn first_release(self) -> String {
        let known = LEVEL_RELEASES.iter().find(|(level, _)| *level >= self);
        known.map_or_else(|| "a later one".to_owned(), |(_, (major, minor))| format!("{major}.{minor}"))
    }
}

/// Returns the numbers of a version such as `0.2.0-rc1`, or zeros if the text is not a version.
pub fn parse_version(release: &str) -> [u32; 3] {
    let mut numbers = release.split(['.', '-', '+']).map_while(|part| part.parse().ok());
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Returns the level of a stored proposal if that level is above the first, so that older releases cannot read it.
pub fn later_level(proposal: &[u8]) -> Option<FeatureLevel> {
    let level = FeatureLevel(*proposal.first()?);
    (level > FeatureLevel::FIRST && level <= FeatureLevel::NEWEST).then_some(level)
}

/// What to do with a node whose log is of no use any more, such as one that a recovery left behind.
pub const REJOIN_REMEDY: &str = "let it join again with a new token: run `quorate join --rejoin` on its host, and \
                                 paste what `quorate join-token` prints on a member";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_knows_what_came_with_it_and_before_it() {
        let level = |release| FeatureLevel::of_release(release).0;
        assert_eq!(["0.1.0", "0.1.9", "", "main"].map(level), [3; 4]);
        assert_eq!(["0.2.0", "0.2.0-rc1", "0.3.1", "1.0.0"].map(level), [4, 4, 5, 16]);
        assert_eq!(FeatureLevel::V0_2.first_release(), "0.2");
        assert_eq!(FeatureLevel::of_release(env!("CARGO_PKG_VERSION")), FeatureLevel::NEWEST);
    }
}

//! Feature levels: what every node of a cluster can read. Each release that adds to the log, to State or to the rules
//! of `apply` has its own level. A cluster moves to it when all its nodes run such a release.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A level, by the number of the stored format that came with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FeatureLevel(pub u8);

/// Since which release a level is known, in order.
const LEVEL_RELEASES: [(FeatureLevel, (u32, u32)); 6] = [
    (FeatureLevel::FIRST, (0, 1)),
    (FeatureLevel(4), (0, 2)),
    (FeatureLevel(5), (0, 3)),
    (FeatureLevel(6), (0, 4)),
    (FeatureLevel(7), (0, 5)),
    (FeatureLevel::DATA, (0, 6)),
];

impl FeatureLevel {
    /// That of release 0.1.
    pub const FIRST: Self = Self(3);
    /// That of release 0.6, from which on State records where the data of each slot are.
    pub const DATA: Self = Self(8);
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

    /// Do nodes of this level encrypt what they send to one another?
    pub fn has_tls(self) -> bool {
        self > Self::FIRST
    }

    /// The first release that knows it, such as `0.2`.
    pub fn first_release(self) -> String {
        let known = LEVEL_RELEASES.iter().find(|(level, _)| *level >= self);
        known.map_or_else(|| "a later one".to_owned(), |(_, (major, minor))| format!("{major}.{minor}"))
    }
}

/// The numbers of a version such as `0.2.0-rc1`, to be compared; zeros for a text that is none.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_knows_what_came_with_it_and_before_it() {
        let level = |release| FeatureLevel::of_release(release).0;
        assert_eq!(["0.1.0", "0.1.9", "", "main"].map(level), [3; 4]);
        assert_eq!(["0.2.0", "0.2.0-rc1", "0.3.1", "1.0.0"].map(level), [4, 4, 5, 8]);
        assert_eq!(FeatureLevel(4).first_release(), "0.2");
        assert_eq!(FeatureLevel::of_release(env!("CARGO_PKG_VERSION")), FeatureLevel::NEWEST);
    }
}

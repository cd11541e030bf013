//! Which releases may be members, and what may enter the log, while nodes of several releases form one cluster.

use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;

use super::{Rejection, State};

impl State {
    /// The nodes whose release does not support a level, each with its release.
    pub fn nodes_below(&self, level: FeatureLevel) -> impl Iterator<Item = (&NodeId, &str)> {
        let releases = self.nodes.iter().map(|(id, node)| (id, node.facts.release.as_str()));
        releases.filter(move |(_, release)| FeatureLevel::of_release(release) < level)
    }

    /// Checks that a command of this level may enter the log. Called before proposing and again when applying, because
    /// an older node would skip the entry and its State would diverge.
    pub fn check_level(&self, level: FeatureLevel) -> Result<(), Rejection> {
        if level <= self.level {
            return Ok(());
        }
        let older: Vec<String> =
            self.nodes_below(level).map(|(id, release)| format!("{id} runs {release}")).collect();
        if older.is_empty() {
            return Ok(());
        }
        Err(Rejection::Refused {
            because: format!(
                "this needs release {} on every node, and {}",
                level.first_release(),
                older.join(", ")
            ),
            remedy: "upgrade those nodes first, or let them leave if they are gone for good".into(),
        })
    }

    /// Checks that a node of this release may be a member. Once the cluster uses a level, older releases cannot follow
    /// its log.
    pub(super) fn check_release(&self, node: &NodeId, release: &str) -> Result<(), Rejection> {
        if FeatureLevel::of_release(release) >= self.level {
            return Ok(());
        }
        Err(Rejection::Refused {
            because: format!(
                "{node} runs {release}, and the cluster uses what came with release {}",
                self.level.first_release()
            ),
            remedy: format!("start {node} with release {} or a later one", self.level.first_release()).into(),
        })
    }
}

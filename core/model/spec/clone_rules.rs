//! The keys by which a container says what happens in a clone of its project. They have no effect in the original.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::field_values::is_default;
use crate::document::{KeyDoc, key};
use crate::project_clone::AllowedDestination;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CloneRules {
    /// Runs in a container of this service before the service starts, for example to scrub personal data.
    #[serde(skip_serializing_if = "is_default")]
    pub on_clone: Vec<String>,
    /// Runs in such a container once a proof's clone is healthy, and decides the proof.
    #[serde(skip_serializing_if = "is_default")]
    pub on_proof: Vec<String>,
    /// All containers of the clone may reach these.
    #[serde(skip_serializing_if = "is_default")]
    pub may_reach: BTreeSet<AllowedDestination>,
}

/// The network of a clone, as its node has sealed it. An engine starts no container of a clone without this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealedNetwork {
    /// The name of the bridge for which the node has installed its rules.
    pub bridge: String,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("on_clone", "list", "none", "on_clone: [./scrub]", "For a container: a command that runs with its image in a clone of the project, before the service starts there").rank_last(),
    key("on_proof", "list", "none", "on_proof: [./check-data]", "For a container: a command that runs with its image when a backup is proven. The proof fails if the command does").rank_last(),
    key("clone_may_reach", "list", "none", "clone_may_reach: [\"api.example:443\"]", "For a container: TCP ports outside that a clone of the project may reach, each as HOST:PORT").rank_last(),
];

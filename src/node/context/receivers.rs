//! The cluster's receivers, as this node has read them from their secret.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::config::ClusterReceivers;

#[derive(Default)]
pub(crate) struct OpenedReceivers {
    /// The version of the secret that this node last tried to read.
    pub(crate) secret: Option<Arc<ConfigBody>>,
    pub(crate) content: ClusterReceivers,
    pub(crate) read_failure: Option<String>,
    /// The names of all receivers that the secret has had since this process started.
    pub(crate) seen_names: BTreeSet<String>,
}

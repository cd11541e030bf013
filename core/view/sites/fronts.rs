//! What the verdicts of all names need to know about the fronts: where they run, and which certificates they serve.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::certificates::NameCertificate;
use quorate_model::ids::{NodeId, ServiceName};

#[derive(Debug, Default)]
pub(crate) struct FrontFacts {
    /// A front that is deployed, if there is any.
    pub name: Option<ServiceName>,
    /// The nodes with a healthy front.
    pub hosts: BTreeSet<NodeId>,
    /// The certificates that each of those reports for a name. A front leaves out most of the valid ones.
    pub certificates: BTreeMap<String, Vec<(NodeId, NameCertificate)>>,
    /// The fronts whose certificate for a name a prober does not trust, each with the probers that have trusted it before.
    pub untrusted: BTreeMap<String, BTreeMap<NodeId, BTreeSet<NodeId>>>,
}

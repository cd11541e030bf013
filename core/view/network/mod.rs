//! Links between nodes, floating addresses, probes and the HTTPS fronts.

pub(crate) mod address_trouble;
pub(crate) mod addresses;
pub(crate) mod certificates;
pub(crate) mod fronts;
pub(crate) mod link_problems;
pub(crate) mod links;
pub(crate) mod path_problems;
pub(crate) mod probe_findings;
pub(crate) mod traffic;

//! The record of a service's host name.

use core::net::Ipv4Addr;

use quorate_model::ids::ServiceName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRecord {
    pub service: ServiceName,
    /// True for the second name of a service with a primary.
    pub is_for_replicas: bool,
    pub address: Ipv4Addr,
}

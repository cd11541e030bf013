//! The rules that relate services to one another: when an instance may start, where, and what has to stop first.
//!
//! None of these rules has a memory. A planned stop that waits for its dependants is decided again in every pass, and
//! `PlanContext::leaving` keeps the dependants from being started again in the same pass. So a new leader has nothing
//! to take over. Every planned stop first calls `stop_dependants`. Only the planner orders starts and stops, with one
//! exception: a keeper is granted before the steps that prepare its volumes, and its node holds the start back.
//!
//! A companion has no migration of its own. It is stopped once its service is elsewhere, and is then placed like any
//! free slot.

pub(crate) mod drain_order;
pub(crate) mod node_filter;
pub(crate) mod start_order;
pub(crate) mod stop_order;

use quorate_model::ids::ServiceName;
use quorate_state::plan_report::{RelationWait, WaitCause};

pub(crate) fn wait_for(service: &ServiceName, detail: RelationWait) -> WaitCause {
    WaitCause::Relation { service: service.clone(), detail: detail.into() }
}

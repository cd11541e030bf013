//! What a node reports of itself: to the cluster, to its own screen, and to health checks.

pub(super) mod audit_trail;
pub(super) mod dead_mans_switch;
pub(super) mod decisions;
pub(super) mod event_log;
pub(super) mod health_endpoints;
pub(super) mod host_upkeep;
pub(crate) mod host_usage;
mod http_client;
pub(super) mod http_server;
pub(super) mod node_facts;
pub(crate) mod notifications;
pub(super) mod notifier;
mod notifier_files;
pub(super) mod outlook;
pub(super) mod receivers;
pub(super) mod recorder;
mod smtp;
pub(crate) mod trace_export;
pub(super) mod traces;
pub(super) mod traffic;
pub(crate) mod trends;
pub(super) mod view_publisher;
mod webhook_requests;

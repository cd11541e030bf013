//! Every route.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FieldDescriptor, MethodDescriptor};
use quorate_core::view::{
    Alert, DataView, EventView, InstanceView, JobView, LinkRow, NodeView, OperationView, ServiceView,
    SessionGroupView,
};

use super::lists::{ViewList, status_list, view_list};
use crate::api::proto::DESCRIPTORS;

pub(super) struct RestRoute {
    /// Method and path.
    line: &'static str,
    pub(super) target: RouteTarget,
}

pub(super) enum RouteTarget {
    Call(CallRoute),
    List(ViewList),
    Metrics,
    OpenApi,
}

/// A gRPC call. `{id}` fills the first field of its request, with `/{ordinal}` if the path has that.
pub(super) struct CallRoute {
    pub(super) name: &'static str,
    /// What `dry_run` asks instead: another call, or a field of `PlannedChange`. Empty for none.
    pub(super) plan: &'static str,
}

const fn call(line: &'static str, name: &'static str, plan: &'static str) -> RestRoute {
    RestRoute { line, target: RouteTarget::Call(CallRoute { name, plan }) }
}

const fn list(line: &'static str, list: ViewList) -> RestRoute {
    RestRoute { line, target: RouteTarget::List(list) }
}

pub(super) static ROUTES: &[RestRoute] = &[
    RestRoute { line: "GET /metrics", target: RouteTarget::Metrics },
    RestRoute { line: "GET /openapi.json", target: RouteTarget::OpenApi },
    list("GET /status", status_list()),
    list("GET /events", view_list::<EventView>("event")),
    list("GET /links", view_list::<LinkRow>("link")),
    list("GET /alerts", view_list::<Alert>("alert")),
    call("POST /alerts/test", "ClusterService/TestReceivers", ""),
    call("POST /silences", "ClusterService/Silence", ""),
    call("GET /watch", "ViewService/Watch", ""),
    call("GET /why", "ServiceService/Why", ""),
    call("GET /outlook", "ViewService/GetOutlook", ""),
    call("GET /what-if", "ViewService/ForecastLoss", ""),
    call("GET /past", "ViewService/GetPast", ""),
    list("GET /nodes", view_list::<NodeView>("node")),
    list("GET /nodes/{id}", view_list::<NodeView>("node")),
    call("DELETE /nodes/{id}", "NodeService/LeaveNode", "leave"),
    call("POST /nodes/{id}/cordon", "NodeService/CordonNode", "cordon"),
    call("POST /nodes/{id}/uncordon", "NodeService/UncordonNode", "uncordon"),
    call("POST /nodes/{id}/drain", "NodeService/DrainNode", "drain"),
    call("POST /nodes/{id}/fence", "NodeService/FenceNode", "NodeService/PlanFence"),
    call("POST /nodes/{id}/test-fence", "NodeService/TestFence", ""),
    call("POST /nodes/{id}/fence-without-quorum", "NodeService/FenceWithoutQuorum", ""),
    call("POST /nodes/{id}/attest", "NodeService/AttestNode", "attest"),
    call("POST /nodes/{id}/lead", "ClusterService/TransferLeader", ""),
    list("GET /services", view_list::<ServiceView>("service")),
    list("GET /services/{id}", view_list::<ServiceView>("service")),
    call("POST /services", "ServiceService/DeployService", "ServiceService/PlanService"),
    call("DELETE /services/{id}", "ServiceService/DeleteService", "delete"),
    call("POST /services/{id}/purge", "ServiceService/PurgeService", "purge"),
    call("POST /services/{id}/stop", "ServiceService/StopService", "stop"),
    call("POST /services/{id}/start", "ServiceService/StartService", "start"),
    call("POST /services/{id}/restart", "ServiceService/RestartService", "restart"),
    call("POST /services/{id}/scale", "ServiceService/ScaleService", "scale"),
    call("POST /services/{id}/rollback", "ServiceService/RollBackService", "roll_back"),
    call("POST /services/{id}/rollout", "ServiceService/SteerRollout", "steer"),
    call("POST /services/{id}/migrate", "ServiceService/MigrateService", "migrate"),
    list("GET /instances", view_list::<InstanceView>("instance")),
    call("POST /instances/{id}/{ordinal}/migrate", "ServiceService/MigrateService", "migrate"),
    list("GET /state", view_list::<DataView>("instance with data")),
    call("POST /instances/{id}/{ordinal}/state", "ServiceService/ChooseData", "choose_data"),
    call("GET /instances/{id}/{ordinal}/logs", "ServiceService/Logs", ""),
    list("GET /jobs", view_list::<JobView>("job")),
    list("GET /jobs/{id}", view_list::<JobView>("job")),
    call("POST /jobs", "ServiceService/DeployService", "ServiceService/PlanService"),
    call("DELETE /jobs/{id}", "ServiceService/DeleteService", "delete"),
    call("POST /jobs/{id}/run", "JobService/RunJob", ""),
    call("POST /jobs/{id}/pause", "JobService/PauseJob", ""),
    call("POST /jobs/{id}/resume", "JobService/ResumeJob", ""),
    call("POST /jobs/{id}/cancel", "JobService/CancelRuns", ""),
    call("GET /jobs/{id}/logs", "JobService/RunLogs", ""),
    call("GET /runs", "JobService/ListRuns", ""),
    list("GET /sessions", view_list::<SessionGroupView>("session group")),
    list("GET /sessions/{id}", view_list::<SessionGroupView>("session group")),
    call("POST /sessions/{id}", "SessionService/OpenSession", ""),
    call("POST /sessions/{id}/evict", "SessionService/EvictMember", ""),
    call("POST /session/keep", "SessionService/KeepSession", ""),
    call("POST /session/watch", "SessionService/WatchSession", ""),
    call("POST /session/finish", "SessionService/FinishAttempt", ""),
    call("POST /session/close", "SessionService/CloseSession", ""),
    call("GET /catalogue", "CatalogueService/ListCatalogue", ""),
    call("GET /catalogue/{id}", "CatalogueService/GetListing", ""),
    call("GET /catalogue/{id}/watch", "CatalogueService/WatchListing", ""),
    call("GET /configs", "ConfigService/ListConfigs", ""),
    call("GET /configs/{id}", "ConfigService/GetConfig", ""),
    call("GET /configs/{id}/diff", "ConfigService/DiffConfig", ""),
    call("PUT /configs/{id}", "ConfigService/PutConfig", "ConfigService/PlanConfig"),
    call("POST /configs/{id}/rollback", "ConfigService/RollBackConfig", "ConfigService/PlanConfigRollback"),
    call("DELETE /configs/{id}", "ConfigService/DeleteConfig", ""),
    call("GET /artifacts", "ArtifactService/ListArtifacts", ""),
    call("GET /artifacts/{id}", "ArtifactService/ListCopies", ""),
    call("POST /artifacts/{id}", "ArtifactService/PublishArtifact", ""),
    call("DELETE /artifacts/{id}", "ArtifactService/DeleteArtifact", ""),
    call("POST /chunks", "ArtifactService/PutChunk", ""),
    call("POST /chunks/missing", "ArtifactService/FindMissingChunks", ""),
    call("GET /members", "GossipService/ListMembers", ""),
    call("POST /members/{id}/force-leave", "GossipService/ForceLeave", ""),
    call("GET /gossip", "GossipService/GetOwnMember", ""),
    call("GET /gossip/watch", "GossipService/WatchGossip", ""),
    call("GET /gossip/keys", "GossipService/ListKeys", ""),
    call("POST /gossip/events", "GossipService/SendEvent", ""),
    call("POST /gossip/queries", "GossipService/AskMembers", ""),
    call("PATCH /gossip/tags", "GossipService/ChangeTags", ""),
    list("GET /operations", view_list::<OperationView>("operation")),
    list("GET /operations/{id}", view_list::<OperationView>("operation")),
    call("POST /operations/{id}/cancel", "ServiceService/CancelOperation", "cancel"),
    call("GET /settings", "ClusterService/GetSettings", ""),
    call("PATCH /settings", "ClusterService/SetSettings", "settings"),
    call("PATCH /groups/{id}", "ClusterService/SetGroup", "group"),
    call("GET /raft", "ClusterService/RaftStatus", ""),
    call("POST /upgrade/finish", "ClusterService/FinishUpgrade", ""),
    call("GET /kv", "KV/Range", ""),
    call("PUT /kv", "KV/Put", ""),
    call("DELETE /kv", "KV/Delete", ""),
    call("GET /kv/watch", "KV/Watch", ""),
    call("GET /caller", "AccessService/GetCaller", ""),
    call("GET /audit", "AccessService/ReadAudit", ""),
    call("GET /tokens", "AccessService/ListTokens", ""),
    call("POST /tokens", "AccessService/CreateToken", ""),
    call("DELETE /tokens/{id}", "AccessService/RevokeToken", ""),
    call("POST /join-tokens", "ClusterService/CreateJoinToken", ""),
    call("GET /secret", "AccessService/GetSecretStatus", ""),
    call("POST /secret/change", "AccessService/ChangeSecret", ""),
    call("POST /secret/end-old", "AccessService/EndOldSecret", ""),
];

/// Where a request has a field of its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldPlace {
    Path,
    Query,
    /// In the JSON object of the body.
    Object,
    /// It is the body.
    Body,
    /// `WriteOptions`, which are parameters of their own.
    Options,
    /// The route itself says it.
    AlwaysTrue,
}

impl RestRoute {
    pub(super) fn method(&self) -> &'static str {
        self.line.split_once(' ').unwrap_or_default().0
    }

    pub(super) fn full_path(&self) -> String {
        let prefix = if matches!(self.target, RouteTarget::Metrics) { "" } else { "/api/v1" };
        format!("{prefix}{}", self.line.split_once(' ').unwrap_or_default().1)
    }

    /// The call whose role it takes.
    pub(super) fn call_name(&self) -> &'static str {
        if let RouteTarget::Call(call) = &self.target { call.name } else { "ViewService/Get" }
    }

    pub(super) fn place_of(&self, field: &FieldDescriptor) -> FieldPlace {
        let is_body = |field: &FieldDescriptor| ["spec", "value"].contains(&field.name());
        match field.name() {
            "options" => FieldPlace::Options,
            "on" => FieldPlace::AlwaysTrue,
            _ if is_body(field) => FieldPlace::Body,
            _ if field.number() == 1 && self.line.contains("{id}") => FieldPlace::Path,
            _ if ["GET", "DELETE"].contains(&self.method())
                || field.parent_message().fields().any(|it| is_body(&it)) =>
            {
                FieldPlace::Query
            }
            _ => FieldPlace::Object,
        }
    }
}

/// Protobuf takes a missing field for zero, and a request without `replicas` must not scale a service to nothing.
pub(super) fn is_required(field: &FieldDescriptor) -> bool {
    [
        "replicas",
        "reason",
        "confirm",
        "action",
        "name",
        "role",
        "key",
        "for_ms",
        "subject",
        "subjects",
        "values",
        "at_ms",
        "session",
        "identifier",
        "attempt",
    ]
    .contains(&field.name())
}

pub(super) fn grpc_path(call: &str) -> String {
    format!("/quorate.v1.{call}")
}

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).unwrap_or_default());

/// By `SERVICE/METHOD`.
pub(super) fn find_method(call: &str) -> Option<MethodDescriptor> {
    let (service, method) = call.split_once('/')?;
    POOL.get_service_by_name(&format!("quorate.v1.{service}"))?.methods().find(|it| it.name() == method)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_call_has_a_route_or_a_reason() {
        let reasons = [
            (
                "lists read the view",
                "NodeService/ListNodes NodeService/GetNode ServiceService/ListServices JobService/ListJobs",
            ),
            (
                "lists read the view",
                "ServiceService/GetService ServiceService/ListInstances ServiceService/ListOperations",
            ),
            ("dry_run", "NodeService/PlanFence ServiceService/PlanService ServiceService/PlanChanges"),
            ("dry_run", "ConfigService/PlanConfig ConfigService/PlanConfigRollback"),
            ("another route does the same", "KV/Get KV/Puts ClusterService/GetOutcome"),
            (
                "for members without a cluster, which serve no REST",
                "GossipService/JoinMembers GossipService/LeaveMembers GossipService/ChangeKeys",
            ),
            ("for nodes", "NodeService/RegisterNode NodeService/Heartbeat"),
            (
                "half of a command that works on files",
                "ClusterService/AgreeToRecovery ClusterService/SaveSnapshot ViewService/ReadHistory",
            ),
        ];
        let known: BTreeSet<String> = ROUTES
            .iter()
            .map(RestRoute::call_name)
            .chain(reasons.iter().flat_map(|(_, calls)| calls.split(' ')))
            .map(str::to_owned)
            .collect();
        let mut all = BTreeSet::new();
        for service in POOL.services().filter(|it| it.package_name() == "quorate.v1") {
            all.extend(service.methods().map(|method| format!("{}/{}", service.name(), method.name())));
        }
        assert_eq!(known, all);
    }
}

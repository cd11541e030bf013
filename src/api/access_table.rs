//! Which act each call of the API is. A call without a row is open to those alone who know the cluster's secret.

use quorate_core::access::Act;

/// By the path of the call.
const ACTS: [(Act, &[&str]); 12] = [
    (
        Act::HoldSession,
        &[
            "/quorate.v1.SessionService/OpenSession",
            "/quorate.v1.SessionService/KeepSession",
            "/quorate.v1.SessionService/WatchSession",
            "/quorate.v1.SessionService/CloseSession",
            "/quorate.v1.SessionService/FinishAttempt",
        ],
    ),
    (
        Act::Look,
        &[
            "/quorate.v1.NodeService/ListNodes",
            "/quorate.v1.NodeService/GetNode",
            "/quorate.v1.NodeService/PlanFence",
            "/quorate.v1.ServiceService/ListServices",
            "/quorate.v1.ServiceService/GetService",
            "/quorate.v1.ServiceService/ListInstances",
            "/quorate.v1.ServiceService/ListOperations",
            "/quorate.v1.ServiceService/Why",
            "/quorate.v1.ServiceService/Logs",
            "/quorate.v1.JobService/ListJobs",
            "/quorate.v1.JobService/ListRuns",
            "/quorate.v1.JobService/RunLogs",
            "/quorate.v1.CatalogueService/ListCatalogue",
            "/quorate.v1.CatalogueService/GetListing",
            "/quorate.v1.CatalogueService/WatchListing",
            "/quorate.v1.ConfigService/ListConfigs",
            "/quorate.v1.ArtifactService/ListArtifacts",
            "/quorate.v1.ArtifactService/ListCopies",
            "/quorate.v1.GossipService/ListMembers",
            "/quorate.v1.GossipService/GetOwnMember",
            "/quorate.v1.GossipService/WatchGossip",
            "/quorate.v1.GossipService/ListKeys",
            "/quorate.v1.ClusterService/GetSettings",
            "/quorate.v1.ClusterService/RaftStatus",
            "/quorate.v1.ViewService/Get",
            "/quorate.v1.ViewService/Watch",
            "/quorate.v1.ViewService/GetOutlook",
            "/quorate.v1.ViewService/ForecastLoss",
            "/quorate.v1.ViewService/GetPast",
            "/quorate.v1.ViewService/ReadHistory",
            "/quorate.v1.AccessService/GetCaller",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        ],
    ),
    (
        Act::ChangeServices,
        &[
            "/quorate.v1.ServiceService/DeployService",
            "/quorate.v1.ServiceService/PlanService",
            "/quorate.v1.ServiceService/PlanChanges",
            "/quorate.v1.ServiceService/StopService",
            "/quorate.v1.ServiceService/StartService",
            "/quorate.v1.ServiceService/RestartService",
            "/quorate.v1.ServiceService/DeleteService",
            "/quorate.v1.ServiceService/PurgeService",
            "/quorate.v1.ServiceService/ChooseData",
            "/quorate.v1.ServiceService/ScaleService",
            "/quorate.v1.ServiceService/RollBackService",
            "/quorate.v1.ServiceService/SteerRollout",
            "/quorate.v1.JobService/RunJob",
            "/quorate.v1.JobService/PauseJob",
            "/quorate.v1.JobService/ResumeJob",
            "/quorate.v1.JobService/CancelRuns",
            "/quorate.v1.ConfigService/GetConfig",
            "/quorate.v1.ConfigService/DiffConfig",
            "/quorate.v1.ConfigService/PutConfig",
            "/quorate.v1.ConfigService/PlanConfig",
            "/quorate.v1.ConfigService/RollBackConfig",
            "/quorate.v1.ConfigService/PlanConfigRollback",
            "/quorate.v1.ConfigService/DeleteConfig",
            "/quorate.v1.ArtifactService/PutChunk",
            "/quorate.v1.ArtifactService/FindMissingChunks",
            "/quorate.v1.ArtifactService/PublishArtifact",
            "/quorate.v1.ArtifactService/DeleteArtifact",
            "/quorate.v1.GossipService/SendEvent",
            "/quorate.v1.GossipService/AskMembers",
            "/quorate.v1.GossipService/ChangeTags",
        ],
    ),
    (
        Act::MoveWork,
        &[
            "/quorate.v1.NodeService/CordonNode",
            "/quorate.v1.NodeService/DrainNode",
            "/quorate.v1.NodeService/UncordonNode",
            "/quorate.v1.ServiceService/MigrateService",
            "/quorate.v1.ServiceService/CancelOperation",
            "/quorate.v1.ClusterService/TransferLeader",
            "/quorate.v1.SessionService/EvictMember",
            // Of a write that the caller made.
            "/quorate.v1.ClusterService/GetOutcome",
        ],
    ),
    (
        Act::UseKeyValueStore,
        &[
            "/quorate.v1.KV/Put",
            "/quorate.v1.KV/Puts",
            "/quorate.v1.KV/Get",
            "/quorate.v1.KV/Range",
            "/quorate.v1.KV/Delete",
            "/quorate.v1.KV/Watch",
        ],
    ),
    (Act::ManageAlerts, &["/quorate.v1.ClusterService/Silence", "/quorate.v1.ClusterService/TestReceivers"]),
    (Act::FenceByDevice, &["/quorate.v1.NodeService/FenceNode", "/quorate.v1.NodeService/TestFence"]),
    (
        Act::Attest,
        &[
            "/quorate.v1.NodeService/AttestNode",
            "/quorate.v1.NodeService/FenceWithoutQuorum",
            "/quorate.v1.ClusterService/AgreeToRecovery",
        ],
    ),
    (
        Act::ChangeMembers,
        &[
            "/quorate.v1.NodeService/RegisterNode",
            "/quorate.v1.NodeService/Heartbeat",
            "/quorate.v1.NodeService/LeaveNode",
            "/quorate.v1.ClusterService/CreateJoinToken",
            "/quorate.v1.GossipService/JoinMembers",
            "/quorate.v1.GossipService/LeaveMembers",
            "/quorate.v1.GossipService/ForceLeave",
        ],
    ),
    (
        Act::ChangeSettings,
        &[
            "/quorate.v1.ClusterService/SetSettings",
            "/quorate.v1.ClusterService/SetGroup",
            "/quorate.v1.ClusterService/FinishUpgrade",
        ],
    ),
    (Act::CopyState, &["/quorate.v1.ClusterService/SaveSnapshot"]),
    (
        Act::ManageAccess,
        &[
            "/quorate.v1.AccessService/CreateToken",
            "/quorate.v1.AccessService/ListTokens",
            "/quorate.v1.AccessService/RevokeToken",
            "/quorate.v1.AccessService/ReadAudit",
            "/quorate.v1.AccessService/ChangeSecret",
            "/quorate.v1.AccessService/GetSecretStatus",
            "/quorate.v1.AccessService/EndOldSecret",
            "/quorate.v1.GossipService/ChangeKeys",
        ],
    ),
];

/// Which act a call is.
pub fn act_of_call(path: &str) -> Option<Act> {
    ACTS.iter().find(|(_, paths)| paths.contains(&path)).map(|(act, _)| *act)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;
    use crate::api::proto::DESCRIPTORS;

    #[test]
    fn every_call_of_the_api_has_one_row() {
        let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap().file;
        let public = files.iter().filter(|file| file.package() == "quorate.v1");
        let calls: BTreeSet<String> = public
            .flat_map(|file| &file.service)
            .flat_map(|service| {
                let path = |call: &str| format!("/quorate.v1.{}/{call}", service.name());
                service.method.iter().map(move |method| path(method.name()))
            })
            .collect();
        assert!(calls.len() > 50, "{calls:?}");
        let rows: Vec<&str> = ACTS.iter().flat_map(|(_, paths)| paths.iter().copied()).collect();
        let known: BTreeSet<String> = rows.iter().map(|path| (*path).to_owned()).collect();
        assert_eq!(known.len(), rows.len(), "a call has two rows");
        let others = known.difference(&calls).collect::<Vec<_>>();
        assert_eq!(others, ["/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"]);
        assert_eq!(calls.difference(&known).collect::<Vec<_>>(), Vec::<&String>::new());
    }
}

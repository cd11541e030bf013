//! Makes the API call for each command that an operator can give. Decides nothing.

use quorate_core::command::Command;
use tonic::{Response, Status};

use crate::api::proto::node_service_client::NodeServiceClient;
use crate::api::proto::planned_change::Change;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::{
    AttestNodeRequest, CancelOperationRequest, CordonNodeRequest, DeployServiceRequest, DrainNodeRequest,
    FenceNodeRequest, LeaveNodeRequest, MigrateServiceRequest, PlanChangesRequest, PlannedChange,
    ScaleServiceRequest, ServiceRequest, UncordonNodeRequest, WriteOptions, WriteResponse,
};
use crate::cockpit::node_channel::NodeChannel;

pub(super) async fn call_api(
    line: NodeChannel,
    command: &Command,
    options: WriteOptions,
) -> Result<WriteResponse, Status> {
    let options = Some(options);
    let (mut nodes, mut services) = (NodeServiceClient::new(line.clone()), ServiceServiceClient::new(line));
    let text = ToString::to_string;
    let answer = match command {
        Command::Cordon { node, on } => {
            nodes.cordon_node(CordonNodeRequest { node: node.to_string(), on: *on, options }).await
        }
        Command::Uncordon { node } => {
            nodes.uncordon_node(UncordonNodeRequest { node: node.to_string(), options }).await
        }
        Command::Drain { node, max_in_flight } => {
            let request = DrainNodeRequest { node: node.to_string(), max_in_flight: *max_in_flight, options };
            nodes.drain_node(request).await
        }
        Command::Leave { node } => {
            nodes.leave_node(LeaveNodeRequest { node: node.to_string(), options }).await
        }
        Command::Fence { node, reason } => {
            let request = FenceNodeRequest { node: node.to_string(), reason: reason.clone(), options };
            nodes.fence_node(request).await
        }
        Command::AttestDead { node, reason } => {
            let request = AttestNodeRequest { node: node.to_string(), reason: reason.clone(), options };
            nodes.attest_node(request).await
        }
        Command::Deploy { spec } => {
            services
                .deploy_service(DeployServiceRequest { spec: spec.to_yaml(), options, ..Default::default() })
                .await
        }
        Command::DeployServices { specs } => {
            let texts: Vec<String> = specs.iter().map(|spec| spec.to_yaml()).collect();
            let spec = texts.join("---\n");
            services.deploy_service(DeployServiceRequest { spec, options, ..Default::default() }).await
        }
        Command::Scale { service, replicas } => {
            let request = ScaleServiceRequest { service: text(service), replicas: *replicas, options };
            services.scale_service(request).await
        }
        Command::Restart { service } => {
            services.restart_service(ServiceRequest { service: text(service), options }).await
        }
        Command::StopService { service } => {
            services.stop_service(ServiceRequest { service: text(service), options }).await
        }
        Command::DeleteService { service } => {
            services.delete_service(ServiceRequest { service: text(service), options }).await
        }
        Command::PurgeService { service } => {
            services.purge_service(ServiceRequest { service: text(service), options }).await
        }
        Command::Migrate { slot, to, parent: _ } => {
            let to = to.as_ref().map(ToString::to_string).unwrap_or_default();
            services.migrate_service(MigrateServiceRequest { slot: slot.to_string(), to, options }).await
        }
        Command::CancelOperation { operation } => {
            services.cancel_operation(CancelOperationRequest { operation: operation.0, options }).await
        }
        Command::Bootstrap { .. }
        | Command::Recover(_)
        | Command::TakeInventory { .. }
        | Command::ChangeSettings(_)
        | Command::AdmitNode(_)
        | Command::UpdateNode(_)
        | Command::MarkLost { .. }
        | Command::Rejoin { .. }
        | Command::RemoveNode { .. }
        | Command::Grant { .. }
        | Command::StopClaim { .. }
        | Command::EndClaim { .. }
        | Command::Advance { .. }
        | Command::KvPut { .. }
        | Command::KvDelete { .. }
        | Command::KvExpire { .. }
        | Command::RecordRunEnd { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::AdmitByToken { .. }
        | Command::ChangeSecret { .. }
        | Command::ConfirmSecret { .. }
        | Command::EndOldSecret
        | Command::RequireEncryption { .. }
        | Command::RaiseLevel { .. } => {
            return Err(Status::invalid_argument("the cockpit cannot ask for this"));
        }
    };
    answer.map(Response::into_inner)
}

/// Asks what these commands would lead to.
pub(super) fn plan_request(commands: &[Command]) -> PlanChangesRequest {
    let change = |command: &Command| {
        Some(match command {
            Command::Drain { node, max_in_flight } => Change::Drain(DrainNodeRequest {
                node: node.to_string(),
                max_in_flight: *max_in_flight,
                options: None,
            }),
            Command::Migrate { slot, to, .. } => Change::Migrate(MigrateServiceRequest {
                slot: slot.to_string(),
                to: to.iter().map(ToString::to_string).collect(),
                options: None,
            }),
            Command::Restart { service } => {
                Change::Restart(ServiceRequest { service: service.to_string(), options: None })
            }
            Command::Scale { service, replicas } => Change::Scale(ScaleServiceRequest {
                service: service.to_string(),
                replicas: *replicas,
                options: None,
            }),
            _ => return None,
        })
    };
    PlanChangesRequest {
        changes: commands.iter().map(|command| PlannedChange { change: change(command) }).collect(),
    }
}

//! Translates each of an operator's commands into its API call.

use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceSpec;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::job_service_client::JobServiceClient;
use quorate_proto::node_service_client::NodeServiceClient;
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    AttestNodeRequest, CallResult, CancelOperationRequest, CancelRunsRequest, CordonNodeRequest,
    DeployServiceRequest, DrainNodeRequest, FenceNodeRequest, JobRequest, MigrateServiceRequest,
    PlanChangesRequest, PlannedChange, ResumeJobRequest, RollBackServiceRequest, ScaleServiceRequest,
    ServiceRequest, SilenceRequest, SteerRolloutRequest, SwitchOverServiceRequest, UncordonNodeRequest,
    WriteOptions, WriteResponse,
};
use quorate_state::command::{Command, JobAction, PrimaryChange};
use tonic::{Response, Status};

use crate::messages::data_request;
use crate::node_channel::NodeChannel;

async fn steer_job(
    channel: NodeChannel,
    job: String,
    action: JobAction,
    options: Option<WriteOptions>,
) -> CallResult<WriteResponse> {
    let mut jobs = JobServiceClient::new(channel);
    match action {
        JobAction::Run => Ok(jobs.run_job(JobRequest { job, options }).await?.map(|it| WriteResponse {
            revision: it.revision,
            changed: true,
            ..WriteResponse::default()
        })),
        JobAction::Pause => jobs.pause_job(JobRequest { job, options }).await,
        JobAction::Resume | JobAction::Rewind => {
            jobs.resume_job(ResumeJobRequest { job, options, rewind: action == JobAction::Rewind }).await
        }
        JobAction::Cancel(run) => jobs.cancel_runs(CancelRunsRequest { job, options, run }).await,
    }
}

pub(super) async fn call_api(
    channel: NodeChannel,
    command: &Command,
    options: WriteOptions,
) -> Result<WriteResponse, Status> {
    let unknown = || Status::invalid_argument("the cockpit does not support this command");
    let deploy = async |channel, specs: &[Arc<ServiceSpec>], options| {
        let spec = specs.iter().map(|spec| spec.to_yaml()).collect::<Vec<_>>().join("---\n");
        ServiceServiceClient::new(channel)
            .deploy_service(DeployServiceRequest { spec, options: Some(options), ..Default::default() })
            .await
    };
    // These four kinds of write are not a `Change`: they have their own dry run, or none.
    let answer = match command {
        Command::Deploy { spec } => deploy(channel, std::slice::from_ref(spec), options).await,
        Command::DeployServices { specs } => deploy(channel, specs, options).await,
        Command::Fence { node, reason } => {
            let request =
                FenceNodeRequest { node: node.to_string(), reason: reason.clone(), options: Some(options) };
            NodeServiceClient::new(channel).fence_node(request).await
        }
        Command::SteerJob(job, action) => steer_job(channel, job.to_string(), *action, Some(options)).await,
        Command::Silence { key, span, reason } => {
            let request = SilenceRequest {
                key: key.clone(),
                for_ms: span.0,
                comment: reason.clone(),
                options: Some(options),
            };
            ClusterServiceClient::new(channel).silence(request).await
        }
        other => build_change(other).ok_or_else(unknown)?.send(channel, options).await,
    };
    answer.map(Response::into_inner)
}

/// Returns the change for a command, which serves both its preview and the write.
fn build_change(command: &Command) -> Option<Change> {
    let options = None;
    let name_service = |name: &ServiceName| ServiceRequest { service: name.to_string(), options: None };
    Some(match command {
        Command::Cordon { node, on } => {
            Change::Cordon(CordonNodeRequest { node: node.to_string(), on: *on, options })
        }
        Command::Uncordon { node } => {
            Change::Uncordon(UncordonNodeRequest { node: node.to_string(), options })
        }
        Command::Drain { node, max_in_flight } => {
            Change::Drain(DrainNodeRequest { node: node.to_string(), max_in_flight: *max_in_flight, options })
        }
        Command::AttestDead { node, reason } => {
            Change::Attest(AttestNodeRequest { node: node.to_string(), reason: reason.clone(), options })
        }
        Command::Migrate { slot, to, .. } => Change::Migrate(MigrateServiceRequest {
            slot: slot.to_string(),
            to: to.iter().map(ToString::to_string).collect(),
            options,
        }),
        Command::ChangeData(slot, change) => Change::ChooseData(data_request(slot.to_string(), change)?),
        Command::Scale { service, replicas } => {
            Change::Scale(ScaleServiceRequest { service: service.to_string(), replicas: *replicas, options })
        }
        Command::Restart { service } => Change::Restart(name_service(service)),
        Command::StopService { service } => Change::Stop(name_service(service)),
        Command::DeleteService { service } => Change::Delete(name_service(service)),
        Command::CancelOperation { operation } => {
            Change::Cancel(CancelOperationRequest { operation: operation.0, options })
        }
        Command::RollBack { service, to } | Command::RollBackWithValues { service, to } => {
            Change::RollBack(RollBackServiceRequest {
                with_values: matches!(command, Command::RollBackWithValues { .. }),
                service: service.to_string(),
                to: to.map(|to| to.0),
                options,
                ..Default::default()
            })
        }
        Command::SteerRollout { service, action } => Change::Steer(SteerRolloutRequest {
            service: service.to_string(),
            action: action.name().to_owned(),
            options,
        }),
        Command::ChangePrimary(service, PrimaryChange::Request(request)) => {
            Change::SwitchOver(SwitchOverServiceRequest {
                service: service.to_string(),
                to: request.to.as_ref().map(ToString::to_string).unwrap_or_default(),
                accept_loss: request.accepts_loss,
                options,
            })
        }
        Command::AdmitByToken { .. }
        | Command::AdmitNode { .. }
        | Command::Advance { .. }
        | Command::AdvanceRun { .. }
        | Command::Bootstrap { .. }
        | Command::ChangeAsset { .. }
        | Command::ChangeDelegation { .. }
        | Command::ChangeHold { .. }
        | Command::ChangePrimary { .. }
        | Command::ChangeSecret { .. }
        | Command::ChangeSession { .. }
        | Command::ChangeSettings { .. }
        | Command::ConfirmSecret { .. }
        | Command::CreateToken { .. }
        | Command::Deploy { .. }
        | Command::DeployServices { .. }
        | Command::DeployWithData { .. }
        | Command::DeployRelease { .. }
        | Command::DeployClone { .. }
        | Command::SteerClone(..)
        | Command::RecordCloneResult(..)
        | Command::AdvanceRelease { .. }
        | Command::RollBackWithData(_)
        | Command::EndClaim { .. }
        | Command::EndOldSecret
        | Command::RecordExec(_)
        | Command::StartOneOff(_)
        | Command::SetExecRole(_)
        | Command::Fence { .. }
        | Command::Grant { .. }
        | Command::KvDelete { .. }
        | Command::KvExpire { .. }
        | Command::KvPut { .. }
        | Command::Leave { .. }
        | Command::MarkLost { .. }
        | Command::PurgeService { .. }
        | Command::RaiseLevel { .. }
        | Command::Rebalance { .. }
        | Command::RecordBackup { .. }
        | Command::RecordMissedWrite(..)
        | Command::ChangeClones(..)
        | Command::RecordIncident { .. }
        | Command::TrackIncident(_)
        | Command::RecordRunEnd { .. }
        | Command::Recover { .. }
        | Command::Rejoin { .. }
        | Command::RemoveNode { .. }
        | Command::RequireEncryption { .. }
        | Command::RevokeToken { .. }
        | Command::SetGroupLimits { .. }
        | Command::SetGroupRules { .. }
        | Command::SetMaxLoss { .. }
        | Command::SetIsolationDefault(_)
        | Command::SetAddressRange(_)
        | Command::SetBackupSettings(_)
        | Command::AdvanceClusterBackup(_)
        | Command::SeparateValues(..)
        | Command::ReserveVariables(_)
        | Command::SteerDatabase(..)
        | Command::ReportDatabaseDuty(..)
        | Command::ExpireDatabase(..)
        | Command::ChangePatience(_)
        | Command::SetOnFailure { .. }
        | Command::Silence { .. }
        | Command::SteerJob { .. }
        | Command::StopClaim { .. }
        | Command::TakeInventory { .. }
        | Command::UpdateNode { .. } => return None,
    })
}

/// Builds the request for a dry run of these commands.
pub(super) fn plan_request(commands: &[Command]) -> PlanChangesRequest {
    PlanChangesRequest {
        changes: commands.iter().map(|command| PlannedChange { change: build_change(command) }).collect(),
    }
}

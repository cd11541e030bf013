//! Makes the API call for each command that an operator can give. Decides nothing.

use quorate_core::command::{Command, JobAction};
use quorate_core::ids::ServiceName;
use tonic::{Response, Status};

use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::api::proto::job_service_client::JobServiceClient;
use crate::api::proto::node_service_client::NodeServiceClient;
use crate::api::proto::planned_change::Change;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::api::proto::{
    AttestNodeRequest, CancelOperationRequest, CancelRunsRequest, ChooseDataRequest, CordonNodeRequest,
    DeployServiceRequest, DrainNodeRequest, FenceNodeRequest, JobRequest, MigrateServiceRequest,
    PlanChangesRequest, PlannedChange, ResumeJobRequest, RollBackServiceRequest, ScaleServiceRequest,
    ServiceRequest, SilenceRequest, SteerRolloutRequest, UncordonNodeRequest, WriteOptions, WriteResponse,
};
use crate::cockpit::node_channel::NodeChannel;

async fn steer_job(
    line: NodeChannel,
    job: String,
    action: JobAction,
    options: Option<WriteOptions>,
) -> Result<Response<WriteResponse>, Status> {
    let mut jobs = JobServiceClient::new(line);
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
    line: NodeChannel,
    command: &Command,
    options: WriteOptions,
) -> Result<WriteResponse, Status> {
    let options = Some(options);
    let (mut nodes, mut services) =
        (NodeServiceClient::new(line.clone()), ServiceServiceClient::new(line.clone()));
    let deployment = |spec| DeployServiceRequest { spec, options: options.clone(), ..Default::default() };
    let answer = match (command, build_change(command, options.clone())) {
        (Command::Deploy { spec }, _) => services.deploy_service(deployment(spec.to_yaml())).await,
        (Command::DeployServices { specs }, _) => {
            let texts: Vec<String> = specs.iter().map(|spec| spec.to_yaml()).collect();
            services.deploy_service(deployment(texts.join("---\n"))).await
        }
        (Command::Fence { node, reason }, _) => {
            nodes
                .fence_node(FenceNodeRequest { node: node.to_string(), reason: reason.clone(), options })
                .await
        }
        (Command::SteerJob(job, action), _) => steer_job(line, job.to_string(), *action, options).await,
        (Command::Silence { key, span, reason }, _) => {
            ClusterServiceClient::new(line)
                .silence(SilenceRequest {
                    key: key.clone(),
                    for_ms: span.0,
                    comment: reason.clone(),
                    options,
                })
                .await
        }
        (_, Some(Change::Cordon(request))) => nodes.cordon_node(request).await,
        (_, Some(Change::Uncordon(request))) => nodes.uncordon_node(request).await,
        (_, Some(Change::Drain(request))) => nodes.drain_node(request).await,
        (_, Some(Change::Attest(request))) => nodes.attest_node(request).await,
        (_, Some(Change::Scale(request))) => services.scale_service(request).await,
        (_, Some(Change::Restart(request))) => services.restart_service(request).await,
        (_, Some(Change::Stop(request))) => services.stop_service(request).await,
        (_, Some(Change::Delete(request))) => services.delete_service(request).await,
        (_, Some(Change::Migrate(request))) => services.migrate_service(request).await,
        (_, Some(Change::ChooseData(request))) => services.choose_data(request).await,
        (_, Some(Change::Cancel(request))) => services.cancel_operation(request).await,
        (_, Some(Change::RollBack(request))) => services.roll_back_service(request).await,
        (_, Some(Change::Steer(request))) => services.steer_rollout(request).await,
        _ => return Err(Status::invalid_argument("the cockpit cannot ask for this")),
    };
    answer.map(Response::into_inner)
}

/// The request for a command: the same for its plan and for the write.
fn build_change(command: &Command, options: Option<WriteOptions>) -> Option<Change> {
    let name_service =
        |name: &ServiceName| ServiceRequest { service: name.to_string(), options: options.clone() };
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
        Command::ChangeData(slot, change) => {
            Change::ChooseData(ChooseDataRequest::for_change(slot.to_string(), change, options)?)
        }
        Command::Scale { service, replicas } => {
            Change::Scale(ScaleServiceRequest { service: service.to_string(), replicas: *replicas, options })
        }
        Command::Restart { service } => Change::Restart(name_service(service)),
        Command::StopService { service } => Change::Stop(name_service(service)),
        Command::DeleteService { service } => Change::Delete(name_service(service)),
        Command::CancelOperation { operation } => {
            Change::Cancel(CancelOperationRequest { operation: operation.0, options })
        }
        Command::RollBack { service, to } => Change::RollBack(RollBackServiceRequest {
            service: service.to_string(),
            to: to.map(|to| to.0),
            options,
        }),
        Command::SteerRollout { service, action } => Change::Steer(SteerRolloutRequest {
            service: service.to_string(),
            action: action.name().to_owned(),
            options,
        }),
        _ => return None,
    })
}

/// Asks what these commands would lead to.
pub(super) fn plan_request(commands: &[Command]) -> PlanChangesRequest {
    PlanChangesRequest {
        changes: commands
            .iter()
            .map(|command| PlannedChange { change: build_change(command, None) })
            .collect(),
    }
}

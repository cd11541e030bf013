//! ServiceService: services, their instances, and the operations on them.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_core::command::Command;
use quorate_core::ids::{OperationId, ServiceName, SlotId};
use quorate_core::plan_report::Preview;
use quorate_core::state::State;
use quorate_core::units::WallMs;
use quorate_core::view::explain_subjects;
use tonic::{Request, Response, Status};

use super::error::{ApiError, ErrorCode};
use super::proto::service_service_server::ServiceService;
use super::proto::{
    CancelOperationRequest, ChooseDataRequest, DeployServiceRequest, GetRequest, ListInstancesResponse,
    ListOperationsResponse, ListRequest, ListServicesResponse, LogNote, LogsRequest, LogsResponse,
    MigrateServiceRequest, PlanChangesRequest, PlanResponse, RollBackServiceRequest, RunStart,
    ScaleServiceRequest, Service, ServiceRequest, SteerRolloutRequest, WhyRequest, WhyResponse,
    WriteResponse,
};
use super::{data, deploy, not_found_error, read, rollouts, run_logs, what_if, write};
use crate::api::stream_limit::StreamLimit;
use crate::ports::{InstanceLogPart, InstanceLogSelection, InstanceLogStart, NodeApi};

/// For a service where one of its instances belongs.
pub(super) const NAME_ONE_REMEDY: &str = "name one, such as";

/// Serves services from a running node.
pub(super) struct ServicesApi(pub(super) Arc<dyn NodeApi>, pub(super) StreamLimit);

fn parse_service_name(text: &str) -> Result<ServiceName, ApiError> {
    Ok(text.parse::<ServiceName>()?)
}

/// The slot that `SERVICE/ORDINAL` names, or `SERVICE` if it has one instance.
pub(super) fn find_slot(state: &State, text: &str) -> Result<SlotId, ApiError> {
    if text.contains('/') {
        return Ok(text.parse::<SlotId>()?);
    }
    let service =
        state.services.get(&parse_service_name(text)?).ok_or_else(|| not_found_error("service", text))?;
    if service.wanted_count() > 1 {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("service {text} has {} instances", service.wanted_count()),
            format!("{NAME_ONE_REMEDY} {text}/0"),
        ));
    }
    Ok(SlotId { service: service.spec.name.clone(), ordinal: 0 })
}

impl ServicesApi {
    /// What would be refused is an error, as it would be if it were asked for.
    async fn preview_commands(&self, commands: Vec<Command>) -> Result<Preview, ApiError> {
        let preview = self.0.preview_commands(commands, true).await?;
        match &preview.rejected {
            Some(rejection) => Err(ApiError::from_rejection(rejection, preview.revision)),
            None => Ok(preview),
        }
    }
}

#[tonic::async_trait]
impl ServiceService for ServicesApi {
    async fn deploy_service(
        &self,
        request: Request<DeployServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let DeployServiceRequest { spec, options, keep_replicas } = request.into_inner();
        let options = options.unwrap_or_default();
        Ok(Response::new(deploy::deploy_text(&*self.0, &spec, keep_replicas, options).await?))
    }

    async fn plan_service(
        &self,
        request: Request<DeployServiceRequest>,
    ) -> Result<Response<PlanResponse>, Status> {
        let DeployServiceRequest { spec, options: _, keep_replicas } = request.into_inner();
        let state = self.0.applied_state();
        let specs = deploy::read_services(&*self.0, &state, &spec, keep_replicas)?;
        let changes = specs.iter().flat_map(|spec| deploy::list_changes(&state, spec)).collect();
        let notes = deploy::list_notes(&state, &specs);
        let commands = deploy::deploy_commands(&state, &specs);
        let preview = self.preview_commands(commands).await?;
        Ok(Response::new(PlanResponse { changes, notes, ..read::plan_to_proto(preview) }))
    }

    async fn plan_changes(
        &self,
        request: Request<PlanChangesRequest>,
    ) -> Result<Response<PlanResponse>, Status> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let commands = what_if::parse_changes(&state, request.get_ref())?;
        let changes =
            commands.iter().flat_map(|command| rollouts::list_spec_changes(&state, command)).collect();
        Ok(Response::new(PlanResponse {
            changes,
            ..read::plan_to_proto(self.preview_commands(commands).await?)
        }))
    }

    async fn roll_back_service(
        &self,
        request: Request<RollBackServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let command = rollouts::rollback_command(&state, request.get_ref())?;
        let mut changes = rollouts::list_spec_changes(&state, &command);
        let options = write::bind_to_state(request.into_inner().options, &state);
        let answer = write::submit_command(&*self.0, Some(options), command).await?;
        // An answer that is given again was not made from this State.
        changes.retain(|_| answer.revision > state.revision);
        Ok(Response::new(WriteResponse { changes, ..write::answer_to_proto(&answer) }))
    }

    async fn steer_rollout(
        &self,
        request: Request<SteerRolloutRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let command = rollouts::steering_command(request.get_ref())?;
        write::submit_for_response(&*self.0, request.into_inner().options, command).await
    }

    async fn start_service(
        &self,
        request: Request<ServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ServiceRequest { service, options } = request.into_inner();
        let (service, options) = (parse_service_name(&service)?, options.unwrap_or_default());
        Ok(Response::new(deploy::start_service(&*self.0, &service, options).await?))
    }

    async fn stop_service(
        &self,
        request: Request<ServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ServiceRequest { service, options } = request.into_inner();
        let command = Command::StopService { service: parse_service_name(&service)? };
        write::submit_for_response(&*self.0, options, command).await
    }

    async fn restart_service(
        &self,
        request: Request<ServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ServiceRequest { service, options } = request.into_inner();
        write::submit_for_response(
            &*self.0,
            options,
            Command::Restart { service: parse_service_name(&service)? },
        )
        .await
    }

    async fn delete_service(
        &self,
        request: Request<ServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ServiceRequest { service, options } = request.into_inner();
        let command = Command::DeleteService { service: parse_service_name(&service)? };
        write::submit_for_response(&*self.0, options, command).await
    }

    async fn purge_service(
        &self,
        request: Request<ServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ServiceRequest { service, options } = request.into_inner();
        let command = Command::PurgeService { service: parse_service_name(&service)? };
        write::submit_for_response(&*self.0, options, command).await
    }

    async fn scale_service(
        &self,
        request: Request<ScaleServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let ScaleServiceRequest { service, replicas, options } = request.into_inner();
        let service = parse_service_name(&service)?;
        let command = Command::Scale { service: service.clone(), replicas };
        let answer = write::submit_command(&*self.0, options, command).await?;
        let mut response = write::answer_to_proto(&answer);
        if self.0.applied_state().services.get(&service).is_some_and(|record| record.stopped) {
            let way = format!(
                "{service} is stopped, so nothing of it runs: start it with `quorate start {service}`"
            );
            response.notes.push(way);
        }
        Ok(Response::new(response))
    }

    async fn migrate_service(
        &self,
        request: Request<MigrateServiceRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let MigrateServiceRequest { slot: text, to, options } = request.into_inner();
        let slot = find_slot(&self.0.applied_state(), &text)?;
        let to = if to.is_empty() { None } else { Some(to.parse().map_err(ApiError::from)?) };
        write::submit_for_response(&*self.0, options, Command::Migrate { slot, to, parent: None }).await
    }

    async fn choose_data(
        &self,
        request: Request<ChooseDataRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let command = data::data_command(&self.0.applied_state(), request.get_ref())?;
        data::check_copy_exists(&read::load_view(&*self.0, true).await?.0, &command)?;
        write::submit_for_response(&*self.0, request.into_inner().options, command).await
    }

    async fn list_services(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListServicesResponse>, Status> {
        let (view, origin) = read::load_view(&*self.0, request.into_inner().local).await?;
        let services = view.services.values().map(|service| read::service_to_proto(service)).collect();
        Ok(Response::new(ListServicesResponse { origin: Some(origin), services }))
    }

    async fn get_service(&self, request: Request<GetRequest>) -> Result<Response<Service>, Status> {
        let GetRequest { name: wanted, local } = request.into_inner();
        let (view, _) = read::load_view(&*self.0, local).await?;
        let service = view
            .services
            .get(&parse_service_name(&wanted)?)
            .ok_or_else(|| not_found_error("service", &wanted))?;
        Ok(Response::new(read::service_to_proto(service)))
    }

    async fn list_instances(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListInstancesResponse>, Status> {
        let (view, origin) = read::load_view(&*self.0, request.into_inner().local).await?;
        let instances = view.instances.values().map(|instance| read::instance_to_proto(instance)).collect();
        Ok(Response::new(ListInstancesResponse { origin: Some(origin), instances }))
    }

    async fn list_operations(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListOperationsResponse>, Status> {
        let (view, origin) = read::load_view(&*self.0, request.into_inner().local).await?;
        let operations =
            view.operations.values().map(|operation| read::operation_to_proto(operation)).collect();
        Ok(Response::new(ListOperationsResponse { origin: Some(origin), operations }))
    }

    async fn cancel_operation(
        &self,
        request: Request<CancelOperationRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let CancelOperationRequest { operation, options } = request.into_inner();
        let command = Command::CancelOperation { operation: OperationId(operation) };
        write::submit_for_response(&*self.0, options, command).await
    }

    async fn why(&self, request: Request<WhyRequest>) -> Result<Response<WhyResponse>, Status> {
        let subject = request.into_inner().subject;
        // Read locally: this is asked most when there is no quorum.
        let (view, _) = read::load_view(&*self.0, true).await?;
        let mut found = explain_subjects(&view, &subject).into_iter();
        let first =
            found.next().ok_or_else(|| not_found_error("node, service, instance or operation", &subject))?;
        let others = found.map(|why| read::explanation_to_proto(&why)).collect();
        Ok(Response::new(WhyResponse { others, ..read::explanation_to_proto(&first) }))
    }

    type LogsStream = Pin<Box<dyn Stream<Item = Result<LogsResponse, Status>> + Send>>;

    async fn logs(&self, request: Request<LogsRequest>) -> Result<Response<Self::LogsStream>, Status> {
        let LogsRequest { slot: text, tail, follow, since_ms, node, offset } = request.into_inner();
        if let Some(request) = run_logs::parse_run_name(&self.0.applied_state(), &text, follow) {
            let parts = run_logs::stream_run_logs(self.0.clone(), request).await?;
            return Ok(Response::new(Box::pin(self.1.admit_stream(parts)?)));
        }
        let slot = find_slot(&self.0.applied_state(), &text)?;
        let from = match (offset, since_ms) {
            (Some(offset), _) => InstanceLogStart::Offset(offset),
            (None, 0) => InstanceLogStart::from_tail(tail),
            (None, since) => InstanceLogStart::Since(WallMs(since)),
        };
        let node = if node.is_empty() { None } else { Some(node.parse().map_err(ApiError::from)?) };
        let selection = InstanceLogSelection { slot: slot.clone(), node, from, follow };
        let parts = self.0.stream_logs(selection).await.map_err(ApiError::from)?;
        let stream = parts.map(move |part| match part {
            Ok(part) => Ok(log_part_to_proto(&slot, part)),
            Err(error) => Err(ApiError::from(error).into()),
        });
        Ok(Response::new(Box::pin(self.1.admit_stream(stream)?)))
    }
}

pub(super) fn log_part_to_proto(slot: &SlotId, part: InstanceLogPart) -> LogsResponse {
    let InstanceLogPart { node, start: offset, bytes: chunk, notes } = part;
    let notes = notes.into_iter().map(|note| LogNote {
        offset: note.offset,
        at_ms: note.at.0,
        start: note.start.map(|start| RunStart {
            token: start.token.to_string(),
            restart: start.restart,
            after: start.after,
        }),
    });
    LogsResponse { slot: slot.to_string(), node: node.to_string(), chunk, offset, notes: notes.collect() }
}

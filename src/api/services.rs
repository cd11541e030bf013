//! ServiceService: services, their instances, and the operations on them.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_host::ports::InstanceLogStart;
use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_server::ServiceService;
use quorate_proto::{
    CallResult, CancelOperationRequest, ChooseDataRequest, DeployServiceRequest, GetRequest,
    HoldServiceRequest, ListInstancesResponse, ListOperationsResponse, ListRequest, ListServicesResponse,
    LogsRequest, LogsResponse, MigrateServiceRequest, PlanChangesRequest, PlanResponse, RebalanceRequest,
    RollBackServiceRequest, ScaleServiceRequest, Service, ServiceRequest, SteerRolloutRequest,
    SwitchOverServiceRequest, ViewSelection, WhyRequest, WhyResponse, WriteResponse,
};
use quorate_state::command::Command;
use quorate_state::plan_report::Preview;
use quorate_view::explain_subjects;
use tonic::{Request, Response, Status};

use crate::changes::submit_change;
use crate::lookup::{find_slot, not_found_error};
use crate::ports::{InstanceLogSelection, NodeApi};
use crate::stream_limit::StreamLimit;
use crate::write::WriteResult;
use crate::{data, deploy, operator_access, read, rollouts, run_logs, write};

/// Serves ServiceService.
pub(super) struct ServicesApi(pub(super) Arc<dyn NodeApi>, pub(super) StreamLimit);

fn parse_service_name(text: &str) -> Result<ServiceName, ApiError> {
    Ok(text.parse::<ServiceName>()?)
}

impl ServicesApi {
    /// Previews commands, and returns the same error as the real write if they would be rejected.
    async fn preview_commands(&self, commands: Vec<Command>) -> Result<Preview, ApiError> {
        operator_access::check_commands(&*self.0, &commands).await?;
        let preview = self.0.preview_commands(commands, true).await?;
        match &preview.rejected {
            Some(rejection) => Err(write::rejection_error(rejection, preview.revision)),
            None => Ok(preview),
        }
    }
}

#[tonic::async_trait]
impl ServiceService for ServicesApi {
    async fn deploy_service(&self, request: Request<DeployServiceRequest>) -> WriteResult {
        let DeployServiceRequest { spec, options, keep_replicas } = request.into_inner();
        let options = options.unwrap_or_default();
        Ok(Response::new(deploy::deploy_text(&*self.0, &spec, keep_replicas, options).await?))
    }

    async fn plan_service(&self, request: Request<DeployServiceRequest>) -> CallResult<PlanResponse> {
        let DeployServiceRequest { spec, options: _, keep_replicas } = request.into_inner();
        let state = self.0.applied_state();
        let specs = deploy::read_services(&*self.0, &state, &spec, keep_replicas)?;
        let changes = specs.iter().flat_map(|spec| deploy::list_changes(&state, spec)).collect();
        let mut notes = deploy::list_notes(&state, &specs);
        let commands = deploy::deploy_commands(&state, &specs);
        let preview = self.preview_commands(commands).await?;
        notes.extend(crate::env_notes::notes_on_deploy(&*self.0, &state, &specs).await);
        Ok(Response::new(PlanResponse { changes, notes, ..read::plan_to_proto(preview) }))
    }

    async fn plan_changes(&self, request: Request<PlanChangesRequest>) -> CallResult<PlanResponse> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let commands = crate::changes::parse_changes(&state, request.get_ref())?;
        let changes =
            commands.iter().flat_map(|command| rollouts::list_spec_changes(&state, command)).collect();
        Ok(Response::new(PlanResponse {
            changes,
            ..read::plan_to_proto(self.preview_commands(commands).await?)
        }))
    }

    async fn roll_back_service(&self, request: Request<RollBackServiceRequest>) -> WriteResult {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let command = rollouts::rollback_command(&state, request.get_ref())?;
        let mut changes = rollouts::list_spec_changes(&state, &command);
        let options = write::bind_to_state(request.into_inner().options, &state);
        let answer = write::submit_command(&*self.0, Some(options), command).await?;
        // A repeated answer was not decided on this State, so the computed changes do not apply to it.
        changes.retain(|_| answer.revision > state.revision);
        Ok(Response::new(WriteResponse { changes, ..write::answer_to_proto(&answer) }))
    }

    async fn steer_rollout(&self, request: Request<SteerRolloutRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Steer(request.into_inner())).await
    }

    async fn start_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        let ServiceRequest { service, options } = request.into_inner();
        let service = parse_service_name(&service)?;
        let options = options.unwrap_or_default();
        Ok(Response::new(deploy::start_service(&*self.0, &service, options).await?))
    }

    async fn stop_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Stop(request.into_inner())).await
    }

    async fn restart_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Restart(request.into_inner())).await
    }

    async fn delete_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Delete(request.into_inner())).await
    }

    async fn purge_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Purge(request.into_inner())).await
    }

    async fn switch_over_service(&self, request: Request<SwitchOverServiceRequest>) -> WriteResult {
        let request = request.into_inner();
        data::check_successor(&read::load_view(&*self.0, true).await?.0, &request)?;
        submit_change(&*self.0, Change::SwitchOver(request)).await
    }

    async fn hold_service(&self, request: Request<HoldServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Hold(request.into_inner())).await
    }

    async fn unhold_service(&self, request: Request<ServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Unhold(request.into_inner())).await
    }

    async fn rebalance(&self, request: Request<RebalanceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Rebalance(request.into_inner())).await
    }

    async fn scale_service(&self, request: Request<ScaleServiceRequest>) -> WriteResult {
        let service = parse_service_name(&request.get_ref().service)?;
        let mut response = submit_change(&*self.0, Change::Scale(request.into_inner())).await?;
        if self.0.applied_state().services.get(&service).is_some_and(|record| record.stopped) {
            let note = format!(
                "{service} is stopped, so nothing of it runs: start it with `quorate start {service}`"
            );
            response.get_mut().notes.push(note);
        }
        Ok(response)
    }

    async fn migrate_service(&self, request: Request<MigrateServiceRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Migrate(request.into_inner())).await
    }

    async fn choose_data(&self, request: Request<ChooseDataRequest>) -> WriteResult {
        let command = data::data_command(&self.0.applied_state(), request.get_ref())?;
        data::check_copy_exists(&read::load_view(&*self.0, true).await?.0, &command)?;
        write::submit_for_response(&*self.0, request.into_inner().options, command).await
    }

    async fn list_services(&self, request: Request<ListRequest>) -> CallResult<ListServicesResponse> {
        let (view, origin) = read::load_view(&*self.0, request.into_inner().local).await?;
        let services = view.services.values().map(|service| read::service_to_proto(service)).collect();
        Ok(Response::new(ListServicesResponse { origin: Some(origin), services }))
    }

    async fn get_service(&self, request: Request<GetRequest>) -> CallResult<Service> {
        let GetRequest { name: wanted, local } = request.into_inner();
        let (page, _) =
            read::load_selection(&*self.0, local, &ViewSelection::of_services(&[&wanted])).await?;
        let service = page
            .view
            .services
            .get(&parse_service_name(&wanted)?)
            .ok_or_else(|| not_found_error("service", &wanted))?;
        Ok(Response::new(read::service_to_proto(service)))
    }

    async fn list_instances(&self, request: Request<ListRequest>) -> CallResult<ListInstancesResponse> {
        let (view, origin) = read::load_unmasked_view(&*self.0, request.into_inner().local).await?;
        let instances = view.instances.values().map(|instance| read::instance_to_proto(instance)).collect();
        Ok(Response::new(ListInstancesResponse { origin: Some(origin), instances }))
    }

    async fn list_operations(&self, request: Request<ListRequest>) -> CallResult<ListOperationsResponse> {
        let (view, origin) = read::load_unmasked_view(&*self.0, request.into_inner().local).await?;
        let operations =
            view.operations.values().map(|operation| read::operation_to_proto(operation)).collect();
        Ok(Response::new(ListOperationsResponse { origin: Some(origin), operations }))
    }

    async fn cancel_operation(&self, request: Request<CancelOperationRequest>) -> WriteResult {
        submit_change(&*self.0, Change::Cancel(request.into_inner())).await
    }

    async fn why(&self, request: Request<WhyRequest>) -> CallResult<WhyResponse> {
        let subject = request.into_inner().subject;
        // Read locally, because `why` is needed most when there is no quorum.
        let (view, _) = read::load_unmasked_view(&*self.0, true).await?;
        let mut found = explain_subjects(&view, &subject).into_iter();
        let first =
            found.next().ok_or_else(|| not_found_error("node, service, instance or operation", &subject))?;
        let others = found.map(|why| read::explanation_to_proto(&why)).collect();
        Ok(Response::new(WhyResponse { others, ..read::explanation_to_proto(&first) }))
    }

    type LogsStream = Pin<Box<dyn Stream<Item = Result<LogsResponse, Status>> + Send>>;

    async fn logs(&self, request: Request<LogsRequest>) -> CallResult<Self::LogsStream> {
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
            Ok(part) => Ok(read::log_part_to_proto(&slot, part)),
            Err(error) => Err(ApiError::from(error).into()),
        });
        Ok(Response::new(Box::pin(self.1.admit_stream(stream)?)))
    }
}

//! ServiceService: services, their instances, and the operations on them.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_host::ports::InstanceLogStart;
use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_proto::error::ApiError;
use quorate_proto::service_service_server::ServiceService;
use quorate_proto::{
    CallResult, ClonePageRequest, ClonePageResponse, DeployCloneRequest, DeployCloneResponse,
    DeployServiceRequest, GetRequest, ListInstancesResponse, ListOperationsResponse, ListReleasesRequest,
    ListReleasesResponse, ListRequest, ListServicesResponse, LogsRequest, LogsResponse, PlanChangesRequest,
    PlanResponse, RecordRehearsalRequest, Service, ServiceRequest, ViewSelection, WhyRequest, WhyResponse,
    change_handlers,
};
use quorate_state::command::Command;
use quorate_state::plan_report::Preview;
use quorate_view::explain_subjects;
use tonic::{Request, Response, Status};

use crate::changes::submit_change;
use crate::lookup::{find_access_log, find_slot, not_found_error};
use crate::ports::{InstanceLogSelection, NodeApi};
use crate::release_orders::DeployTerms;
use crate::stream_limit::StreamLimit;
use crate::write::WriteResult;
use crate::{clones, deploy, operator_access, read, rollouts, run_logs, way_back, write};

pub(super) struct ServicesApi(pub(super) Arc<dyn NodeApi>, pub(super) StreamLimit);

fn parse_service_name(text: &str) -> Result<ServiceName, ApiError> {
    Ok(text.parse::<ServiceName>()?)
}

impl ServicesApi {
    /// Previews commands, and returns the same error as the real write if they would be rejected.
    async fn preview_commands(&self, commands: Vec<Command>) -> Result<Preview, ApiError> {
        operator_access::check_commands(&*self.0, &commands).await?;
        self.preview_allowed_commands(commands).await
    }

    async fn preview_allowed_commands(&self, commands: Vec<Command>) -> Result<Preview, ApiError> {
        let preview = self.0.preview_commands(commands, true).await?;
        match &preview.rejected {
            Some(rejection) => Err(write::rejection_error(rejection, preview.revision)),
            None => Ok(preview),
        }
    }
}

#[tonic::async_trait]
impl ServiceService for ServicesApi {
    change_handlers!(ServiceService, |api, change| submit_change(&*api.0, change));

    async fn deploy_service(&self, request: Request<DeployServiceRequest>) -> WriteResult {
        let terms = DeployTerms::parse(request.get_ref())?;
        let DeployServiceRequest { spec, options, keep_replicas, .. } = request.into_inner();
        let options = options.unwrap_or_default();
        Ok(Response::new(deploy::deploy_text(&*self.0, &spec, keep_replicas, &terms, options).await?))
    }

    async fn plan_service(&self, request: Request<DeployServiceRequest>) -> CallResult<PlanResponse> {
        let terms = DeployTerms::parse(request.get_ref())?;
        let DeployServiceRequest { spec, keep_replicas, pull, .. } = request.into_inner();
        let state = self.0.applied_state();
        let missing = crate::generated_passwords::MissingPasswords::find(&*self.0, &state, &spec);
        let state = missing.assume_stored(state);
        let specs = deploy::read_services(&*self.0, &state, &spec, keep_replicas, &terms)?;
        terms.check_project(&specs)?;
        let (specs, image_notes) = self.0.assets().pin_images(&state, specs, pull).await;
        deploy::check_new_addresses(&*self.0, &state, &specs).await?;
        let changes =
            specs.iter().flat_map(|spec| crate::field_changes::list_changes(&state, spec)).collect();
        let deploy::DeployNotes { all: mut notes, mut informing } = deploy::list_notes(&state, &specs);
        notes.extend(missing.note_on_plan());
        informing.extend(missing.note_on_plan());
        let order = terms.plan_order(&state, &specs);
        notes.extend(deploy::note_on_size(&specs, order.as_ref()));
        let commands = deploy::deploy_commands(&state, &specs, terms.data.as_ref(), order);
        let preview = self.preview_commands([missing.list_stand_ins(), commands.clone()].concat()).await?;
        let databases = crate::database_checks::check_deploy(&*self.0, &state, &commands).await?;
        notes.extend(databases.list_notes());
        informing.extend(databases.news);
        notes.extend(deploy::note_on_kept_front(&state, &specs));
        notes.extend(image_notes);
        notes.extend(crate::trace_notes::note_on_untraced_copies(&specs, || {
            self.0.list_untraced_nodes(&state)
        }));
        notes.extend(crate::env_notes::notes_on_deploy(&*self.0, &state, &specs).await);
        notes.extend(crate::front_notes::notes_on_deploy(&*self.0, &state, &specs).await);
        let mut plan = PlanResponse { changes, ..read::plan_to_proto(preview) };
        plan.notes.extend(notes);
        plan.meaning.get_or_insert_default().informing_notes.extend(informing);
        Ok(Response::new(plan))
    }

    async fn deploy_clone(&self, request: Request<DeployCloneRequest>) -> CallResult<DeployCloneResponse> {
        Ok(Response::new(clones::deploy_clone(&*self.0, request.into_inner()).await?))
    }

    async fn plan_clone(&self, request: Request<DeployCloneRequest>) -> CallResult<PlanResponse> {
        Ok(Response::new(clones::plan_clone(&*self.0, request.get_ref()).await?))
    }

    async fn empty_clone(&self, request: Request<ServiceRequest>) -> WriteResult {
        clones::empty_clone(&*self.0, request.into_inner()).await
    }

    async fn request_clone_page(&self, request: Request<ClonePageRequest>) -> CallResult<ClonePageResponse> {
        Ok(Response::new(clones::request_page(&*self.0, request.into_inner()).await?))
    }

    async fn record_rehearsal(&self, request: Request<RecordRehearsalRequest>) -> WriteResult {
        clones::record_rehearsal(&*self.0, request.into_inner()).await
    }

    async fn plan_changes(&self, request: Request<PlanChangesRequest>) -> CallResult<PlanResponse> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let commands = crate::changes::parse_changes(&state, request.get_ref())?;
        let changes =
            commands.iter().flat_map(|command| rollouts::list_spec_changes(&state, command)).collect();
        let mut notes =
            Vec::from_iter(commands.iter().filter_map(|command| rollouts::note_on_rollback(&state, command)));
        for command in &commands {
            notes.extend(crate::rollback_notes::note_on_values(&*self.0, &state, command).await);
        }
        notes.extend(crate::database_checks::list_database_notes(&state, &commands));
        // A node is asked to check a restore only for a caller who may make it.
        operator_access::check_commands(&*self.0, &commands).await?;
        let preview = self.preview_allowed_commands(commands.clone()).await.map(read::plan_to_proto);
        let mut plan = PlanResponse {
            changes,
            ..way_back::complete_dry_run(&*self.0, &state, &commands, preview).await?
        };
        plan.notes.extend(notes);
        Ok(Response::new(plan))
    }

    async fn list_releases(&self, request: Request<ListReleasesRequest>) -> CallResult<ListReleasesResponse> {
        let request = request.into_inner();
        let state = read::load_state(&*self.0, request.local).await?;
        Ok(Response::new(crate::releases::list_releases(&state, &request)?))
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

    async fn why(&self, request: Request<WhyRequest>) -> CallResult<WhyResponse> {
        let subject = request.into_inner().subject;
        // Read locally, because `why` is needed most when there is no quorum.
        let (view, _) = read::load_view_with_decisions(&*self.0, true).await?;
        let mut found = explain_subjects(&view, &subject).into_iter();
        let first =
            found.next().ok_or_else(|| not_found_error("node, service, instance or operation", &subject))?;
        let others = found.map(|why| read::explanation_to_proto(&why)).collect();
        Ok(Response::new(WhyResponse { others, ..read::explanation_to_proto(&first) }))
    }

    type LogsStream = Pin<Box<dyn Stream<Item = Result<LogsResponse, Status>> + Send>>;

    async fn logs(&self, request: Request<LogsRequest>) -> CallResult<Self::LogsStream> {
        let LogsRequest {
            slot: text,
            tail,
            follow,
            since_ms,
            node,
            offset,
            across_slots,
            access_of,
            near_words,
            search_end,
        } = request.into_inner();
        let sieve = crate::log_search::PartSieve::new(&near_words, search_end)?;
        if let Some(request) =
            run_logs::parse_run_name(&self.0.applied_state(), &text, follow).filter(|_| access_of.is_empty())
        {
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
        let service = find_access_log(&self.0.applied_state(), &slot, &access_of)?;
        let selection = InstanceLogSelection { slot, node, from, follow, across_slots, access_of: service };
        let mut parts = self.0.stream_logs(selection).await.map_err(ApiError::from)?;
        if let Some(sieve) = sieve {
            parts = sieve.apply(parts);
        }
        let stream = parts.map(move |part| match part {
            Ok(part) => Ok(LogsResponse {
                access_of: access_of.clone(),
                ..read::log_part_to_proto(&part.slot.clone(), part)
            }),
            Err(error) => Err(ApiError::from(error).into()),
        });
        Ok(Response::new(Box::pin(self.1.admit_stream(stream)?)))
    }
}

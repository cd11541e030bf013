//! The REST routes, and the location of each message field in an HTTP request.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FieldDescriptor, MethodDescriptor};
use quorate_proto::calls::{CALLS, Call, rest_field};
use quorate_proto::{DESCRIPTORS, RestField};
use quorate_view::{
    Alert, DataView, EventView, InstanceView, JobView, LinkRow, NodeView, OperationView, ServiceView,
    SessionGroupView,
};

use super::lists::{ViewList, status_list, view_list};

#[derive(Clone, Copy)]
pub(super) struct RestRoute {
    /// Method and path.
    line: &'static str,
    pub(super) target: RouteTarget,
}

#[derive(Clone, Copy)]
pub(super) enum RouteTarget {
    Call(&'static Call),
    List(ViewList),
    Metrics,
    OpenApi,
}

const fn list(line: &'static str, list: ViewList) -> RestRoute {
    RestRoute { line, target: RouteTarget::List(list) }
}

/// The routes that read the view. The routes of calls are options in the `.proto` files.
const VIEW_ROUTES: &[RestRoute] = &[
    RestRoute { line: "GET /metrics", target: RouteTarget::Metrics },
    RestRoute { line: "GET /openapi.json", target: RouteTarget::OpenApi },
    list("GET /status", status_list()),
    list("GET /events", view_list::<EventView>("event")),
    list("GET /links", view_list::<LinkRow>("link")),
    list("GET /alerts", view_list::<Alert>("alert")),
    list("GET /nodes", view_list::<NodeView>("node")),
    list("GET /nodes/{id}", view_list::<NodeView>("node")),
    list("GET /services", view_list::<ServiceView>("service")),
    list("GET /services/{id}", view_list::<ServiceView>("service")),
    list("GET /instances", view_list::<InstanceView>("instance")),
    list("GET /state", view_list::<DataView>("instance with data")),
    list("GET /jobs", view_list::<JobView>("job")),
    list("GET /jobs/{id}", view_list::<JobView>("job")),
    list("GET /sessions", view_list::<SessionGroupView>("session group")),
    list("GET /sessions/{id}", view_list::<SessionGroupView>("session group")),
    list("GET /operations", view_list::<OperationView>("operation")),
    list("GET /operations/{id}", view_list::<OperationView>("operation")),
];

pub(super) fn list_routes() -> impl Iterator<Item = RestRoute> {
    let of_call = |call: &'static Call| {
        call.rest.iter().map(move |line| RestRoute { line, target: RouteTarget::Call(call) })
    };
    VIEW_ROUTES.iter().copied().chain(CALLS.iter().flat_map(of_call))
}

/// The location of a message field in an HTTP request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldPlace {
    Path,
    Query,
    /// In the JSON object of the body.
    Object,
    /// The whole body.
    Body,
    /// `WriteOptions`, whose fields are separate query parameters.
    Options,
    /// Implied by the route: the field is always true.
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

    /// The gRPC call whose required role applies to this route.
    pub(super) fn call_name(&self) -> &'static str {
        if let RouteTarget::Call(call) = &self.target { call.name } else { "ViewService/Get" }
    }

    pub(super) fn place_of(&self, field: &FieldDescriptor) -> FieldPlace {
        let is_body = |field: &FieldDescriptor| rest_field(field.full_name()) == RestField::RestBody;
        match rest_field(field.full_name()) {
            RestField::RestAlwaysTrue => FieldPlace::AlwaysTrue,
            RestField::RestBody => FieldPlace::Body,
            _ if field.kind().as_message().is_some_and(|message| message.name() == "WriteOptions") => {
                FieldPlace::Options
            }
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

pub(super) fn is_required(field: &FieldDescriptor) -> bool {
    rest_field(field.full_name()) == RestField::RestRequired
}

pub(super) fn grpc_path(call: &str) -> String {
    format!("/quorate.v1.{call}")
}

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).unwrap_or_default());

/// Finds a method by `SERVICE/METHOD`.
pub(super) fn find_method(call: &str) -> Option<MethodDescriptor> {
    let (service, method) = call.split_once('/')?;
    POOL.get_service_by_name(&format!("quorate.v1.{service}"))?.methods().find(|it| it.name() == method)
}

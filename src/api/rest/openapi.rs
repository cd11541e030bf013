//! Generates the OpenAPI document from the routes, the message descriptors and the types of the view.

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use quorate_model::access::Role;
use quorate_proto::calls::{Call, act_of_call};
use quorate_state::command::{DatabaseAction, RolloutAction};
use quorate_state::plan_report::JointLoss;
use quorate_trends::Trends;
use quorate_view::Outlook;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::calls::streams_text;
use super::error::RestError;
use super::lists::{INDEX_HEADER, ViewList};
use super::messages::{enum_word, holds_json};
use super::routes::{FieldPlace, RestRoute, RouteTarget, find_method, grpc_path, is_required, list_routes};
use crate::cluster::RaftJson;

const NAME: &str = "[A-Za-z0-9][A-Za-z0-9._-]{0,62}";
const FAILURES: [(&str, &str); 8] = [
    ("400", "The request is invalid."),
    ("401", "The token is missing, unknown or expired."),
    ("403", "The token's role does not allow this call."),
    ("404", "The object does not exist."),
    ("409", "It has changed since (`stale_revision`), or a rule forbids it (`rejected`)."),
    ("413", "The body is too large."),
    ("503", "This node has no quorum, or is stopping. Nothing was changed."),
    ("504", "It may or may not have happened. Repeat it with the `request_id` of this answer."),
];

pub(super) fn describe_api() -> Value {
    let settings = SchemaSettings::draft2020_12()
        .for_serialize()
        .with(|it| it.definitions_path = "/components/schemas".into());
    let schemas = &mut settings.into_generator();
    let mut paths = json!({});
    for route in list_routes() {
        let path = route.full_path();
        let method = route.method().to_lowercase();
        let answers = |summary: &str, media: &str| json!({"summary": summary, "responses": {"200": describe_content(summary, media, json!({}))}});
        let mut operation = match &route.target {
            RouteTarget::Call(call) => describe_call(schemas, &route, call).unwrap_or_default(),
            RouteTarget::List(list) => describe_list(schemas, list, path.contains("{id}")),
            RouteTarget::Metrics => answers("Metrics for Prometheus.", "text/plain"),
            RouteTarget::OpenApi => answers("This document.", "application/json"),
        };
        let words = path.trim_start_matches("/api/v1").replace("{id}", "one").replace("/{ordinal}", "");
        operation["operationId"] = json!(method.clone() + &words.replace(['/', '-', '.'], "_"));
        operation["x-role"] =
            json!(act_of_call(&grpc_path(route.call_name())).map(|act| act.required_role()));
        for (status, _) in FAILURES {
            operation["responses"][status] = json!({"$ref": format!("#/components/responses/{status}")});
        }
        paths[path][method] = operation;
    }
    let failures = Value::from_iter(FAILURES.map(|(status, what)| {
        (status, describe_content(what, "application/json", schemas.subschema_for::<RestError>().into()))
    }));
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Quorate", "version": env!("CARGO_PKG_VERSION")},
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": failures,
            "schemas": schemas.take_definitions(true),
        },
    })
}

fn describe_content(description: &str, media: &str, schema: Value) -> Value {
    json!({"description": description, "content": {media: {"schema": schema}}})
}

fn query_parameter(name: &str, schema: Value, description: &str) -> Value {
    json!({"name": name, "in": "query", "schema": schema, "description": description})
}

fn path_parameter(name: &str, schema: Value) -> Value {
    json!({"name": name, "in": "path", "required": true, "schema": schema})
}

fn whole_number(most: impl Into<u64>) -> Value {
    json!({"type": "integer", "minimum": 0, "maximum": most.into()})
}

fn text_like(pattern: &str) -> Value {
    json!({"type": "string", "pattern": format!("^{pattern}$")})
}

fn describe_list(schemas: &mut SchemaGenerator, list: &ViewList, is_one: bool) -> Value {
    let mut parameters = vec![
        query_parameter("local", json!({"type": "boolean"}), "Answer without a quorum round."),
        query_parameter(
            "index",
            json!({"type": "string"}),
            "The header of an earlier answer: wait for a change.",
        ),
        query_parameter(
            "wait_ms",
            whole_number(u64::MAX),
            "How long to wait; 45 s by default, ten minutes at most.",
        ),
    ];
    if list.is_paged() && !is_one {
        let key = if list.noun == "instance" {
            json!({"type": "string"})
        } else {
            text_like(&format!("({NAME})?"))
        };
        parameters.extend([
            query_parameter("service", json!({"type": "string"}), "Only the rows of this service or job."),
            query_parameter("filter", json!({"type": "string"}), "Only the rows that contain this text."),
            query_parameter("limit", whole_number(u32::MAX), "The most rows of a page; 0 means all."),
            query_parameter("after", key, "The field `next` of the previous page."),
        ]);
    }
    parameters.extend(is_one.then(|| {
        path_parameter("id", if list.noun == "operation" { whole_number(u64::MAX) } else { text_like(NAME) })
    }));
    let summary = format!("The {}{}.", list.noun, if is_one || list.noun.ends_with('s') { "" } else { "s" });
    let mut answer = describe_content(&summary, "application/json", (list.schema)(schemas, is_one).into());
    answer["headers"][INDEX_HEADER] = json!({"required": true, "schema": {"type": "string"}});
    json!({"summary": summary, "parameters": parameters, "responses": {"200": answer}})
}

fn describe_call(schemas: &mut SchemaGenerator, route: &RestRoute, call: &Call) -> Option<Value> {
    let method = find_method(call.name)?;
    let mut operation = describe_request(schemas, route, &method.input());
    let mut answer = match method.name() {
        "GetOutlook" => schemas.subschema_for::<Outlook>().into(),
        "GetTrends" => schemas.subschema_for::<Trends>().into(),
        "ForecastLoss" => schemas.subschema_for::<JointLoss>().into(),
        "RaftStatus" | "TransferLeader" => schemas.subschema_for::<RaftJson>().into(),
        "GetPast" => json!({"type": "object"}),
        _ => message_schema(schemas, &method.output()),
    };
    operation["summary"] = json!(read_comment(&method.parent_file(), method.path()));
    if method.output().get_field_by_name("operation").is_some() {
        operation["responses"]["202"] = describe_content(
            "The change is committed; the operation continues in the background.",
            "application/json",
            answer.clone(),
        );
    }
    let parameters = operation["parameters"].as_array_mut()?;
    if call.dry_run.is_some() {
        parameters.push(query_parameter(
            "dry_run",
            json!({"type": "boolean"}),
            "Answer with the plan, and change nothing.",
        ));
        answer = json!({"anyOf": [answer, message_schema(schemas, &find_method("ServiceService/PlanChanges")?.output())]});
    }
    parameters.extend(
        method
            .is_server_streaming()
            .then(|| query_parameter("for_ms", whole_number(u64::MAX), "Close the stream after this time.")),
    );
    operation["responses"]["200"] = if streams_text(&method) {
        describe_content("What it wrote.", "text/plain", json!({}))
    } else if method.is_server_streaming() {
        describe_content(
            &format!("Events whose data is a {}.", method.output().name()),
            "text/event-stream",
            json!({}),
        )
    } else {
        describe_content("Done.", "application/json", answer)
    };
    Some(operation)
}

fn describe_request(
    schemas: &mut SchemaGenerator,
    route: &RestRoute,
    descriptor: &MessageDescriptor,
) -> Value {
    let mut operation = json!({});
    let mut parameters = Vec::new();
    let mut properties = json!({});
    let mut required = Vec::new();
    for field in descriptor.fields() {
        let mut schema = || request_field_schema(schemas, &field);
        match route.place_of(&field) {
            FieldPlace::AlwaysTrue => {}
            FieldPlace::Path => parameters.push(path_parameter("id", if field.kind() == Kind::String { text_like(NAME) } else { schema() })),
            FieldPlace::Query => parameters.push(json!({"name": field.name(), "in": "query", "required": is_required(&field), "schema": schema()})),
            FieldPlace::Object => {
                properties[field.name()] = schema();
                required.extend(is_required(&field).then(|| field.name().to_owned()));
            }
            FieldPlace::Body if field.kind() == Kind::Bytes => operation["requestBody"] = describe_content("The value.", "application/octet-stream", json!({"type": "string", "format": "binary"})),
            FieldPlace::Body => {
                let file = json!({"schema": {"type": ["object", "array"]}, "example": {"name": "web", "group": "shop", "spec": {"command": ["sleep", "600"]}}});
                operation["requestBody"] = json!({"description": "A service file.", "required": true, "content": {"application/json": file, "application/yaml": file}});
            }
            FieldPlace::Options => parameters.extend([
                query_parameter("request_id", text_like("[A-Za-z0-9._-]{1,64}(:[1-9][0-9]{0,17})?"), "A write that is repeated with the same id is applied only once."),
                query_parameter("expected_revision", whole_number(u64::MAX), "Refuse it if its subject changed after this."),
                query_parameter("expected_plan", json!({"type": "string"}), "Refuse it unless its dry run has this `digest`."),
                query_parameter("operator", json!({"type": "string"}), "Who asks, for the audit trail."),
            ]),
        }
    }
    if properties != json!({}) {
        let schema = json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false});
        operation["requestBody"] =
            json!({"required": !required.is_empty(), "content": {"application/json": {"schema": schema}}});
    }
    parameters.extend(
        route.full_path().contains("{ordinal}").then(|| path_parameter("ordinal", whole_number(u32::MAX))),
    );
    operation["parameters"] = parameters.into();
    operation
}

/// Returns a request field's schema, including constraints that the services enforce but protobuf cannot express.
fn request_field_schema(schemas: &mut SchemaGenerator, field: &FieldDescriptor) -> Value {
    let narrowed = match field.name() {
        "name" | "nodes" | "services" => text_like(NAME),
        "to" | "node" if field.kind() == Kind::String => text_like(&format!("({NAME})?")),
        "slots" => text_like(&format!("{NAME}/[0-9]{{1,9}}")),
        "sums" => text_like(&format!("{NAME}={NAME}(,{NAME})*")),
        "span" => json!({"enum": crate::trends::SPANS.map(|(word, _)| word)}),
        "reason" => json!({"type": "string", "pattern": "\\S"}),
        "states" => json!({"enum": crate::jobs::list_run_states()}),
        "role" => json!({"enum": Role::ALL.map(|(name, _)| name)}),
        "action" if field.parent_message().name() == "ChooseDataRequest" => {
            json!({"enum": crate::data::ACTIONS})
        }
        "action" if field.parent_message().name() == "SteerDatabaseRequest" => {
            json!({"enum": DatabaseAction::ALL.map(DatabaseAction::name)})
        }
        "action" => json!({"enum": RolloutAction::ALL.map(|action| action.name())}),
        _ if field.kind() == Kind::Bytes => json!({"type": "string"}),
        _ => value_schema(schemas, field),
    };
    let mut schema = complete_schema(field, narrowed);
    if field.is_list() && is_required(field) {
        schema["minItems"] = json!(1);
    }
    schema
}

fn message_schema(schemas: &mut SchemaGenerator, message: &MessageDescriptor) -> Value {
    let name = message.full_name();
    if !schemas.definitions().contains_key(name) {
        // Insert a placeholder first, because a message may contain itself.
        schemas.definitions_mut().insert(name.to_owned(), Value::Null);
        let describe = |field: FieldDescriptor| {
            let schema = value_schema(schemas, &field);
            (
                field.name().to_owned(),
                complete_schema(
                    &field,
                    if field.supports_presence() {
                        json!({"anyOf": [schema, {"type": "null"}]})
                    } else {
                        schema
                    },
                ),
            )
        };
        let properties: serde_json::Map<String, Value> = message.fields().map(describe).collect();
        schemas.definitions_mut()[name] = json!({"type": "object", "required": Vec::from_iter(properties.keys()), "properties": properties});
    }
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Returns the schema of a field's value, or of its items if the field is a list.
fn value_schema(schemas: &mut SchemaGenerator, field: &FieldDescriptor) -> Value {
    match field.kind() {
        _ if holds_json(field) => json!({}),
        _ if field.is_map() => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        Kind::Bool => json!({"type": "boolean"}),
        Kind::String => json!({"type": "string"}),
        Kind::Bytes => json!({"type": "string", "contentEncoding": "base64"}),
        Kind::Uint32 => whole_number(u32::MAX),
        Kind::Uint64 => whole_number(u64::MAX),
        Kind::Sint32 => json!({"type": "integer", "minimum": i32::MIN, "maximum": i32::MAX}),
        Kind::Enum(all) => json!({"enum": Vec::from_iter(all.values().map(|it| enum_word(&it)))}),
        Kind::Message(message) => message_schema(schemas, &message),
        _ => json!({"type": "number"}),
    }
}

fn complete_schema(field: &FieldDescriptor, value: Value) -> Value {
    let mut schema = if field.is_list() { json!({"type": "array", "items": value}) } else { value };
    let comment = read_comment(&field.parent_file(), field.path());
    if !comment.is_empty() {
        schema["description"] = comment.into();
    }
    schema
}

fn read_comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut places = file.file_descriptor_proto().source_code_info.iter().flat_map(|it| &it.location);
    places
        .find(|place| place.path == path)
        .map(|place| place.leading_comments().trim().replace('\n', ""))
        .unwrap_or_default()
}

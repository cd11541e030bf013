//! The sessions of programs.

use clap::Args;
use quorate_core::state::format_address;
use quorate_core::view::ClusterView;
use serde_json::json;

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::show::{ListArgs, ListFormat, print_list};
use super::table::{TextTable, format_duration, format_time};
use crate::api::error::ApiError;
use crate::api::proto::EvictMemberRequest;
use crate::api::proto::session_service_client::SessionServiceClient;
use crate::output_format::OutputFormat;

#[derive(Debug, Args)]
pub(super) struct EvictArgs {
    /// Its group
    group: String,
    /// Its name in `quorate sessions`
    member: String,
}

pub(super) async fn list_sessions(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    let format = ListFormat {
        rows: |view| view.sessions.values().map(|row| json!(row)).collect(),
        table: sessions_table,
    };
    print_list(client, output, args, format).await
}

fn sessions_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["GROUP", "MEMBER", "ROLE", "TOKEN", "ADDRESS", "TTL", "SINCE"]);
    for group in view.sessions.values().filter(|group| json!(group).to_string().contains(filter)) {
        for it in group.members.iter().cloned() {
            table.add_row([
                group.group.to_string(),
                it.identifier,
                it.role,
                it.token.unwrap_or_default(),
                format_address(&it.host, it.port),
                format_duration(it.ttl_ms),
                format_time(it.since.0),
            ]);
        }
    }
    table.render("no program holds a session")
}

pub(super) async fn evict_member(
    client: &mut ApiClient,
    output: OutputFormat,
    args: EvictArgs,
) -> Result<(), ApiError> {
    let what =
        format!("evicted {} from {}; its session ends once it must have noticed", args.member, args.group);
    let request = EvictMemberRequest {
        group: args.group,
        identifier: args.member,
        options: Some(client.write_options()),
    };
    let answer = write_call!(client, SessionServiceClient::evict_member, request)?;
    report_write(client, output, &what, answer, None).await
}

//! The commands that list and evict the sessions of programs.

use clap::Args;
use quorate_proto::EvictMemberRequest;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_proto::session_service_client::SessionServiceClient;
use quorate_state::format_address;
use quorate_view::ClusterView;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::list::{ListArgs, ListFormat, print_list};
use crate::report::report_write;
use crate::table::{TextTable, format_duration, format_time};

#[derive(Debug, Args)]
pub struct EvictArgs {
    /// Name of the session's group
    group: String,
    /// Name of the member, as `quorate sessions` shows it
    member: String,
}

pub(super) async fn list_sessions(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let format = ListFormat {
        reads: &[ViewTable::Sessions],
        rows: |view| view.sessions.values().map(|row| json!(row)).collect(),
        table: sessions_table,
    };
    print_list(client, args, format).await
}

fn sessions_table(view: &ClusterView, filter: &str) -> String {
    let mut table = TextTable::new(["GROUP", "MEMBER", "ROLE", "TOKEN", "ADDRESS", "TTL", "SINCE"]);
    for group in view.sessions.values() {
        for it in group.members.iter().cloned() {
            table.add_match(
                filter,
                &json!(it),
                [
                    group.group.to_string(),
                    it.identifier,
                    it.role,
                    it.token.unwrap_or_default(),
                    format_address(&it.host, it.port),
                    format_duration(it.ttl_ms),
                    format_time(it.since.0),
                ],
            );
        }
    }
    table.render_matches(filter, "no program holds a session")
}

pub(super) async fn evict_member(client: &mut ApiClient, args: EvictArgs) -> Result<(), ApiError> {
    let what =
        format!("evicted {} from {}; its session will end when its lease expires", args.member, args.group);
    let request = EvictMemberRequest {
        group: args.group,
        identifier: args.member,
        options: Some(client.write_options()),
    };
    let answer = write_call!(client, SessionServiceClient::evict_member, request)?;
    report_write(client, &what, answer, None).await
}

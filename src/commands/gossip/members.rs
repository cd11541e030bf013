//! Shows and changes members of gossip.

use std::collections::{BTreeMap, HashMap};

use clap::Args;
use serde::Serialize;
use serde_json::json;

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::gossip_service_client::GossipServiceClient;
use crate::api::proto::{self, ListMembersRequest, MemberRow};
use crate::cli::actions::write_call;
use crate::cli::client::ApiClient;
use crate::cli::table::{TextTable, format_duration};
use crate::output_format::{OutputFormat, print, print_json};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate members
  quorate members 'web-*' --tag zone=a
  quorate members --status 'suspect|failed' -o json

In a pattern * stands for any characters, and | separates alternatives. What gossip believes is a hint:
only the lease decides that a node is lost.")]
pub(in crate::cli) struct MembersArgs {
    /// Only members whose name matches one of these
    #[arg(value_name = "PATTERN")]
    names: Vec<String>,
    /// Only members with this tag
    #[arg(long, value_name = "KEY=PATTERN")]
    tag: Vec<String>,
    /// Only members that are alive, suspect, failed or left
    #[arg(long, value_name = "PATTERN")]
    status: Option<String>,
}

fn print_either(output: OutputFormat, value: &impl Serialize, text: &str) -> Result<(), ApiError> {
    if output == OutputFormat::Json { print_json(value) } else { print(text) }
}

fn format_tags(tags: &HashMap<String, String>) -> String {
    let pairs = BTreeMap::from_iter(tags).into_iter().map(|(key, value)| format!("{key}={value}"));
    pairs.collect::<Vec<_>>().join(",")
}

fn format_rtt(micros: u64) -> String {
    format!("{:.2}ms", micros as f64 / 1_000.0)
}

fn print_members(output: OutputFormat, items: &[MemberRow]) -> Result<(), ApiError> {
    let mut table = TextTable::new(["NAME", "ADDRESS", "STATUS", "FOR", "RTT", "ACCUSED BY", "TAGS"]);
    for it in items {
        table.add_row([
            it.name.clone(),
            it.address.clone(),
            it.status.clone(),
            format_duration(it.age_ms),
            it.rtt_us.filter(|micros| *micros > 0).map(format_rtt).unwrap_or_default(),
            it.accusers.join(","),
            format_tags(&it.tags),
        ]);
    }
    print_either(output, &json!({ "items": items }), &table.render("no member matches"))
}

pub(super) async fn list_members(
    client: &mut ApiClient,
    output: OutputFormat,
    args: MembersArgs,
) -> Result<(), ApiError> {
    let (members, tags, status) = (args.names, args.tag, args.status.unwrap_or_default());
    let request = ListMembersRequest { members, tags, status, near: String::new() };
    print_members(output, &write_call!(client, GossipServiceClient::list_members, request)?.items)
}

/// What gossip holds against a node, for `why`. Nothing if it is alive, or if gossip is off.
pub(in crate::cli) async fn fetch_hint(client: &mut ApiClient, node: &str) -> Option<String> {
    let (members, status) = (vec![node.to_owned()], "suspect|failed".to_owned());
    let request = ListMembersRequest { members, status, ..Default::default() };
    let member = write_call!(client, GossipServiceClient::list_members, request).ok()?.items.pop()?;
    let accusers = if member.accusers.is_empty() { "others".to_owned() } else { member.accusers.join(", ") };
    let (status, age) = (member.status, format_duration(member.age_ms));
    Some(format!(
        "gossip has listed it as {status} for {age}: {accusers} got no answer; that is a hint, and decides nothing"
    ))
}

pub(super) async fn show_own_member(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let own = write_call!(client, GossipServiceClient::get_own_member, proto::GetOwnMemberRequest {})?;
    let lines = [
        format!("member    {} at {}", own.name, own.address),
        format!("tags      {}", if own.tags.is_empty() { "none".to_owned() } else { format_tags(&own.tags) }),
        format!(
            "doubt     {} of 7; stalls {}, accusations {}",
            own.health_score, own.stalls, own.accusations
        ),
        format!(
            "packets   {} sent with {} bytes, {} received",
            own.packets_sent, own.bytes_sent, own.packets_received
        ),
        format!(
            "refused   {} not sealed, {} of another key or cluster, {} repeated, {} not understood\n",
            own.refused_unsealed, own.refused_foreign, own.refused_repeated, own.refused_unreadable
        ),
    ];
    print_either(output, &own, &lines.join("\n"))
}

pub(super) async fn join_members(
    client: &mut ApiClient,
    output: OutputFormat,
    addresses: Vec<String>,
) -> Result<(), ApiError> {
    let request = proto::JoinMembersRequest { addresses };
    print_members(output, &write_call!(client, GossipServiceClient::join_members, request)?.items)
}

pub(super) async fn leave_members(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let own = write_call!(client, GossipServiceClient::leave_members, proto::LeaveMembersRequest {})?;
    print_either(output, &json!({ "left": own.name }), &format!("{} leaves\n", own.name))
}

pub(super) async fn force_leave(
    client: &mut ApiClient,
    output: OutputFormat,
    member: String,
    prune: bool,
) -> Result<(), ApiError> {
    write_call!(
        client,
        GossipServiceClient::force_leave,
        proto::ForceLeaveRequest { member: member.clone(), prune }
    )?;
    let text = format!("{member} {}\n", if prune { "is forgotten" } else { "has left" });
    print_either(output, &json!({ "left": member }), &text)
}

pub(super) async fn change_tags(
    client: &mut ApiClient,
    output: OutputFormat,
    set: Vec<(String, String)>,
    remove: Vec<String>,
) -> Result<(), ApiError> {
    let own = if set.is_empty() && remove.is_empty() {
        write_call!(client, GossipServiceClient::get_own_member, proto::GetOwnMemberRequest {})?
    } else {
        let request = proto::ChangeTagsRequest { set: set.into_iter().collect(), remove };
        write_call!(client, GossipServiceClient::change_tags, request)?
    };
    let tags = BTreeMap::from_iter(own.tags);
    let lines: String = tags.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
    print_either(output, &json!({ "tags": tags }), &lines)
}

pub(super) async fn show_rtt(
    client: &mut ApiClient,
    output: OutputFormat,
    member: String,
    other: Option<String>,
) -> Result<(), ApiError> {
    let request = ListMembersRequest { near: other.unwrap_or_default(), ..Default::default() };
    let items = write_call!(client, GossipServiceClient::list_members, request)?.items;
    let row = items.iter().find(|row| row.name == member);
    let row =
        row.ok_or_else(|| ApiError::from(quorate_gossip::GossipError::UnknownMember(member.clone())))?;
    let micros = row.rtt_us.ok_or_else(|| {
        let remedy = "only members that are alive have coordinates, and they spread with the probes";
        ApiError::new(ErrorCode::NotFound, "the coordinates of the two are not both known here", remedy)
    })?;
    print_either(output, &json!({ "rtt_us": micros }), &format!("{}\n", format_rtt(micros)))
}

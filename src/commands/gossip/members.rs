//! Shows and changes members of gossip.

use std::collections::{BTreeMap, HashMap};

use clap::Args;
use quorate_cli::client::{ApiClient, write_call};
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_cli::table::{TextTable, format_duration};
use quorate_proto as proto;
use quorate_proto::error::ApiError;
use quorate_proto::gossip_service_client::GossipServiceClient;
use quorate_proto::{ListMembersRequest, MemberRow};
use serde::Serialize;
use serde_json::json;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate members
  quorate members 'web-*' --tag zone=a
  quorate members --status 'suspect|failed' -o json

In a pattern, * matches any characters and | separates alternatives. A regular expression such as
web-[0-9]+ works too, and must match the whole value. Gossip status is only a hint: the cluster uses
leases, not gossip, to decide that a node is lost.")]
pub(crate) struct MembersArgs {
    /// Only members whose name matches one of these
    #[arg(value_name = "PATTERN")]
    names: Vec<String>,
    /// Only members with this tag
    #[arg(long, value_name = "KEY=PATTERN")]
    tag: Vec<String>,
    /// Filter by status: alive, suspect, failed or left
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
    for member in items {
        table.add_row([
            member.name.clone(),
            member.address.clone(),
            member.status.clone(),
            format_duration(member.age_ms),
            member.rtt_us.filter(|micros| *micros > 0).map(format_rtt).unwrap_or_default(),
            member.accusers.join(","),
            format_tags(&member.tags),
        ]);
    }
    print_either(output, &json!({ "items": items }), &table.render("no member matches"))
}

pub(super) async fn list_members(client: &mut ApiClient, args: MembersArgs) -> Result<(), ApiError> {
    let output = client.output;
    let members = args.names;
    let tags = args.tag;
    let status = args.status.unwrap_or_default();
    let request = ListMembersRequest { members, tags, status, near: String::new() };
    print_members(output, &write_call!(client, GossipServiceClient::list_members, request)?.items)
}

pub(super) async fn show_own_member(client: &mut ApiClient) -> Result<(), ApiError> {
    let output = client.output;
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

pub(super) async fn join_members(client: &mut ApiClient, addresses: Vec<String>) -> Result<(), ApiError> {
    let output = client.output;
    let request = proto::JoinMembersRequest { addresses };
    print_members(output, &write_call!(client, GossipServiceClient::join_members, request)?.items)
}

pub(super) async fn leave_members(client: &mut ApiClient) -> Result<(), ApiError> {
    let output = client.output;
    let own = write_call!(client, GossipServiceClient::leave_members, proto::LeaveMembersRequest {})?;
    print_either(output, &json!({ "left": own.name }), &format!("{} leaves\n", own.name))
}

pub(super) async fn force_leave(client: &mut ApiClient, member: String, prune: bool) -> Result<(), ApiError> {
    let output = client.output;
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
    set: Vec<(String, String)>,
    remove: Vec<String>,
) -> Result<(), ApiError> {
    let output = client.output;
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
    member: String,
    other: Option<String>,
) -> Result<(), ApiError> {
    let output = client.output;
    let request = ListMembersRequest { near: other.unwrap_or_default(), ..Default::default() };
    let items = write_call!(client, GossipServiceClient::list_members, request)?.items;
    let row = items.iter().find(|row| row.name == member);
    let row = row.ok_or_else(|| {
        quorate_api::gossip_error(quorate_gossip::GossipError::UnknownMember(member.clone()))
    })?;
    let micros = row.rtt_us.ok_or_else(|| {
        let remedy = "only members that are alive have coordinates, and they spread with the probes";
        ApiError::not_found("the coordinates of the two are not both known here", remedy)
    })?;
    print_either(output, &json!({ "rtt_us": micros }), &format!("{}\n", format_rtt(micros)))
}

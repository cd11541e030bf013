//! Sends events and queries by gossip, and prints what others send. Their bytes reach a terminal only as harmless text.

use std::io::Read;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use quorate_core::units::Millis;
use quorate_core::view::clean_line;
use quorate_gossip::limits::MAX_PAYLOAD_BYTES;
use serde_json::{Value, json};
use tonic::Streaming;

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::gossip_service_client::GossipServiceClient;
use crate::api::proto::{self, GossipNotice};
use crate::cli::actions::write_call;
use crate::cli::client::ApiClient;
use crate::cli::table::{format_time, indent_lines};
use crate::host;
use crate::output_format::{OutputFormat, json_line, print, print_bytes, print_json, print_note};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate event deploy v42
  quorate event reload - < settings.json

Each member gets it at most once, with quorum or without. `quorate events` shows what happened in a cluster.")]
pub(in crate::cli) struct EventArgs {
    /// What kind of event it is; handlers choose by it
    name: String,
    /// Up to 1,024 bytes; - reads them from stdin
    payload: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate query load --tag role=web
  quorate query ping                   without a handler: who can be reached

Ends with 8 if a member that was asked is silent, or has not finished in time.")]
pub(in crate::cli) struct QueryArgs {
    /// What kind of question it is; handlers choose by it
    name: String,
    /// Up to 1,024 bytes; - reads them from stdin
    payload: Option<String>,
    /// Only members whose name matches
    #[arg(long, value_name = "PATTERN")]
    member: Vec<String>,
    /// Only members with this tag
    #[arg(long, value_name = "KEY=PATTERN")]
    tag: Vec<String>,
    /// How long answers are waited for; on a LAN 3s for up to 9 members, 6s for up to 99
    #[arg(long, value_name = "TIME")]
    timeout: Option<Millis>,
}

fn read_payload(argument: Option<String>) -> Result<Vec<u8>, ApiError> {
    if argument.as_deref() != Some("-") {
        return Ok(argument.unwrap_or_default().into_bytes());
    }
    let mut payload = Vec::new();
    let read = std::io::stdin().take(MAX_PAYLOAD_BYTES as u64 + 1).read_to_end(&mut payload);
    if read.map_err(|error| ApiError::from_error(&error.into()))? > MAX_PAYLOAD_BYTES {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("stdin has more than {MAX_PAYLOAD_BYTES} bytes"),
            "",
        ));
    }
    Ok(payload)
}

async fn read_next<T>(stream: &mut Streaming<T>) -> Result<Option<T>, ApiError> {
    stream.message().await.map_err(|status| match std::error::Error::source(&status) {
        Some(_) => ApiError::new(ErrorCode::Unreachable, "the member that was asked has gone away", ""),
        None => ApiError::from_status(&status),
    })
}

pub(super) async fn send_event(
    client: &mut ApiClient,
    output: OutputFormat,
    args: EventArgs,
) -> Result<(), ApiError> {
    let request =
        proto::SendEventRequest { name: args.name.clone(), payload: read_payload(args.payload)?.into() };
    let time = write_call!(client, GossipServiceClient::send_event, request)?.time;
    match output {
        OutputFormat::Json => print_json(&json!({ "name": args.name, "time": time })),
        OutputFormat::Table => print(&format!("sent {}\n", args.name)),
    }
}

pub(super) async fn ask_members(
    client: &mut ApiClient,
    output: OutputFormat,
    args: QueryArgs,
) -> Result<(), ApiError> {
    let request = proto::AskMembersRequest {
        name: args.name,
        payload: read_payload(args.payload)?.into(),
        members: args.member,
        tags: args.tag,
        timeout_ms: args.timeout.map_or(0, |timeout| timeout.0),
    };
    let mut replies = write_call!(client, GossipServiceClient::ask_members, request)?;
    let (mut acks, mut answers, mut silent, mut unfinished) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    while let Some(proto::MemberReply { kind, member, answer }) = read_next(&mut replies).await? {
        match kind.as_str() {
            "ack" => acks.push(member),
            "silent" => silent.push(member),
            "unfinished" => unfinished.push(member),
            "answer" => {
                let text = String::from_utf8_lossy(&answer);
                if output == OutputFormat::Table {
                    // Indented, so that no line of an answer passes for another member's.
                    print(&format!("{member}: {}\n", indent_lines(&text, member.len() + 2)))?;
                }
                answers.push(
                    json!({ "member": member, "text": text, "base64": BASE64_STANDARD.encode(&answer) }),
                );
            }
            _ => {}
        }
    }
    acks.sort();
    answers.sort_by(|a, b| a["member"].as_str().cmp(&b["member"].as_str()));
    match output {
        OutputFormat::Json => {
            print_json(
                &json!({ "acks": acks, "answers": answers, "silent": silent, "unfinished": unfinished }),
            )?;
        }
        OutputFormat::Table => {
            let asked = acks.len() + silent.len();
            print_note(&format!("{asked} asked, {} reached, {} answered", acks.len(), answers.len()));
        }
    }
    let missing = [("not reached", silent), ("failed or not finished in time", unfinished)].into_iter();
    let missing = missing
        .filter(|(_, names)| !names.is_empty())
        .map(|(why, names)| format!("{why}: {}", names.join(", ")));
    match missing.collect::<Vec<_>>().join("; ") {
        message if message.is_empty() => Ok(()),
        message => Err(ApiError::new(ErrorCode::Unknown, message, "")),
    }
}

/// One line, harmless on a terminal.
pub(super) fn format_notice(notice: &GossipNotice, output: OutputFormat) -> String {
    let GossipNotice { kind, name, detail, member, from, time, payload } = notice;
    let (at, text) = (host::wall_now().0, String::from_utf8_lossy(payload));
    if output == OutputFormat::Table {
        let payload = if text.is_empty() { String::new() } else { format!(": {text}") };
        return clean_line(format!("{} {kind} {name} {detail}{payload}", format_time(at)).trim_end()) + "\n";
    }
    let mut line = json!({ "at": at, "kind": kind, "name": name, "detail": detail });
    if let Some(member) = member {
        line["member"] = json!(member);
    }
    if !from.is_empty() {
        let base64 = BASE64_STANDARD.encode(payload);
        let more: [(_, Value); 4] =
            [("from", json!(from)), ("time", json!(time)), ("text", json!(text)), ("base64", json!(base64))];
        more.into_iter().for_each(|(key, value)| line[key] = value);
    }
    json_line(&line).unwrap_or_default() + "\n"
}

pub(super) async fn follow_notices(client: &mut ApiClient, output: OutputFormat) -> Result<(), ApiError> {
    let mut notices = write_call!(client, GossipServiceClient::watch_gossip, proto::WatchGossipRequest {})?;
    print_note(&format!("following gossip at {}", client.endpoint()));
    while let Some(notice) = read_next(&mut notices).await? {
        print_bytes(format_notice(&notice, output).as_bytes())?;
    }
    Ok(())
}

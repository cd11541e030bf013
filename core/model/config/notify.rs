//! The `notify:` and `traces:` sections of a node's file. They hold secrets and name programs, so they are not cluster
//! settings.

use super::mail::{MAIL_REMEDY, SmtpReceiver};
use super::parse::ConfigFile;
use super::webhook_format::WebhookFormat;
use super::{HiddenText, PluginConfig};
use crate::document::Field;
use crate::plugin::plugin_name;
use crate::spec::parse_header;
use crate::units::Millis;

pub(super) const MAX_RECEIVERS: usize = 16;
const RECEIVER_REMEDY: &str = "write {webhook: URL}, {mail: ADDRESS} or {command: [program]}";

/// Who is notified of incidents, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotifyConfig {
    /// How long an alert must last before it is notified, and how long it must be absent before it is resolved.
    pub after: Millis,
    /// Replaces `after` on a side without quorum, while another side may have one.
    pub cut_off_after: Millis,
    pub receivers: Vec<(String, NotifyReceiver)>,
}

impl Default for NotifyConfig {
    fn default() -> Self {
        Self { after: Millis(30_000), cut_off_after: Millis(30_000), receivers: Vec::new() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotifyReceiver {
    Webhook(HttpTarget, WebhookFormat),
    /// A program with its arguments, which reads JSON.
    Command(Vec<String>),
    /// Recipient addresses, and the program that sends the mail.
    Mail(String, Vec<String>),
    Smtp(Box<SmtpReceiver>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTarget {
    /// The URL. It is hidden because a webhook's URL is often a secret.
    pub url: HiddenText,
    /// Sent with each request.
    pub headers: Vec<(String, HiddenText)>,
}

impl HttpTarget {
    pub(super) fn recognize_format(&self) -> WebhookFormat {
        WebhookFormat::recognize(&self.url.0, self.headers.iter().map(|(name, _)| name.as_str()))
    }
}

/// Adds a receiver. If its name is taken, its position in the list is appended.
pub fn add_receiver(
    receivers: &mut Vec<(String, NotifyReceiver)>,
    mut name: String,
    receiver: NotifyReceiver,
) {
    while receivers.iter().any(|(other, _)| *other == name) {
        name = format!("{name} {}", receivers.len() + 1);
    }
    receivers.push((name, receiver));
}

impl ConfigFile<'_> {
    pub(super) fn parse_notify(&self, plugins: &[PluginConfig]) -> NotifyConfig {
        let defaults = NotifyConfig::default();
        let time = |key| self.get(key)?.parse_duration(Millis(1_000)..=Millis(86_400_000));
        let mut receivers: Vec<(String, NotifyReceiver)> = Vec::new();
        for item in
            self.get("notify.receivers").and_then(|field| field.parse_list(MAX_RECEIVERS)).unwrap_or_default()
        {
            for (name, receiver) in parse_receivers(&item, plugins).unwrap_or_default() {
                add_receiver(&mut receivers, name, receiver);
            }
        }
        let after = time("notify.after").unwrap_or(defaults.after);
        NotifyConfig { after, cut_off_after: time("notify.cut_off_after").unwrap_or(after), receivers }
    }

    pub(super) fn parse_traces(&self) -> Option<HttpTarget> {
        let mut target = parse_target(&self.get("traces.endpoint")?, self.get("traces.headers"))?;
        let (path, query) =
            target.url.0.split_at(target.url.0.find(['?', '#']).unwrap_or(target.url.0.len()));
        let base = path.trim_end_matches('/').trim_end_matches("/v1/traces");
        target.url.0 = format!("{base}/v1/traces{query}");
        Some(target)
    }
}

fn parse_receivers(item: &Field<'_>, plugins: &[PluginConfig]) -> Option<Vec<(String, NotifyReceiver)>> {
    let map = item.parse_fields(&[
        "name", "webhook", "format", "headers", "mail", "smtp", "user", "password", "from", "command",
    ])?;
    let name_as = |kind: &str| {
        map.get("name").and_then(|field| field.parse_text(64)).unwrap_or_else(|| kind.to_owned())
    };
    if map.get("smtp").is_some() {
        if let Some(other) =
            ["webhook", "format", "headers", "command"].into_iter().find_map(|key| map.get(key))
        {
            return other.report_error("a receiver with smtp cannot have this key", "remove it");
        }
        return match SmtpReceiver::parse(item, &name_as("mail")) {
            Ok(receivers) => Some(receivers),
            Err(fault) => fault.field.report_error(fault.cause, fault.remedy),
        };
    }
    if let Some(stray) = ["user", "password", "from"].into_iter().find_map(|key| map.get(key)) {
        return stray.report_error("only a receiver with smtp has this key", MAIL_REMEDY);
    }
    if let Some(format) = map.get("format").filter(|_| map.get("webhook").is_none()) {
        return format.report_error("only a webhook has a format", "remove it");
    }
    let parse_command = |field: Field<'_>| {
        let command = field.parse_text_list(64, 4_096)?;
        match command.first().map(|program| plugin_name(program)) {
            None => field.report_error("the command names no program", RECEIVER_REMEDY),
            Some(Some(name)) if plugins.iter().all(|plugin| plugin.name.as_str() != name) => field
                .report_error(
                    format!("there is no plugin {name:?}"),
                    "list it under plugin.plugins, with enable: true",
                ),
            Some(_) => Some(command),
        }
    };
    let (kind, receiver) = match (map.get("webhook"), map.get("headers"), map.get("mail"), map.get("command"))
    {
        (Some(url), headers, None, None) => {
            let target = parse_target(&url, headers)?;
            let format = match map.get("format") {
                Some(field) => field.parse_with(16, WebhookFormat::REMEDY, |name| {
                    WebhookFormat::from_name(name).ok_or("this format is unknown")
                })?,
                None => target.recognize_format(),
            };
            ("webhook", NotifyReceiver::Webhook(target, format))
        }
        (None, None, None, Some(command)) => ("command", NotifyReceiver::Command(parse_command(command)?)),
        (None, None, Some(field), command) => {
            let to = if field.is_list() {
                field.parse_text_list(16, 900)?.join(", ")
            } else {
                field.parse_text(900)?
            };
            if to.trim().is_empty() || to.trim().contains(char::is_control) {
                return field.report_error("this is not a valid address", "write mail: oncall@example.org");
            }
            let command = command
                .map_or_else(|| Some(["sendmail", "-t", "-i"].map(str::to_owned).into()), parse_command)?;
            ("mail", NotifyReceiver::Mail(to.trim().to_owned(), command))
        }
        _ => return item.report_error("a receiver needs exactly one destination", RECEIVER_REMEDY),
    };
    Some(vec![(name_as(kind), receiver)])
}

pub(super) fn parse_target(url: &Field<'_>, headers: Option<Field<'_>>) -> Option<HttpTarget> {
    let url = url.parse_with(4_096, "write one that begins with https:// or http://", |text| {
        let text = text.trim();
        let is_http = |(scheme, rest): (&str, &str)| {
            ["http", "https"].contains(&&*scheme.to_ascii_lowercase()) && !rest.is_empty()
        };
        if text.split_once("://").is_some_and(is_http) && !text.contains(char::is_whitespace) {
            Ok(HiddenText(text.to_owned()))
        } else {
            Err("this is no URL")
        }
    });
    let pairs = headers.and_then(|field| field.parse_pairs(32)).unwrap_or_default();
    let headers = pairs.iter().filter_map(|(name, value)| parse_header(name, value));
    Some(HttpTarget { headers: headers.map(|(name, value)| (name, HiddenText(value))).collect(), url: url? })
}

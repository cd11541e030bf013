//! Parses the secret with the cluster's receivers. The general parsers quote the text that they refuse, so every error
//! here has its own words and keeps only the line.

use super::mail::{MAIL_REMEDY, SmtpReceiver};
use super::notify::{HttpTarget, MAX_RECEIVERS, NotifyReceiver, add_receiver, parse_target};
use super::webhook_format::{WebhookFormat, split_address};
use crate::document::{ErrorCollector, Field, decode_text, parse_documents};

pub const RECEIVERS_SECRET: &str = "notify";
/// The name of the heartbeat address among the results of a test.
pub const HEARTBEAT_NAME: &str = "heartbeat";

const ADDRESS_REMEDY: &str = "write one address that begins with https:// or http:// on each line";
const KEYS_REMEDY: &str = "write {webhook: URL}, and optionally name, format and headers";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterReceivers {
    pub receivers: Vec<(String, NotifyReceiver)>,
    /// The address of a dead man's switch.
    pub heartbeat: Option<HttpTarget>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the secret notify: {cause}")]
pub struct ReceiversError {
    pub line: u32,
    pub cause: &'static str,
    pub remedy: &'static str,
}

fn error_at(field: &Field<'_>, cause: &'static str, remedy: &'static str) -> ReceiversError {
    ReceiversError { line: field.position().line, cause, remedy }
}

impl ClusterReceivers {
    /// Nodes before 0.14 cannot read a secret with such a receiver.
    pub fn has_mail(&self) -> bool {
        self.receivers.iter().any(|(_, receiver)| matches!(receiver, NotifyReceiver::Smtp(_)))
    }

    /// `is_url` is the judgement of the URL parser that will send the requests.
    pub fn parse(bytes: &[u8], is_url: fn(&str) -> bool) -> Result<Self, ReceiversError> {
        let text = decode_text(bytes).map_err(|error| ReceiversError {
            line: error.line,
            cause: "this is not text",
            remedy: "save the file as UTF-8",
        })?;
        let errors = ErrorCollector::default();
        let documents = parse_documents(&convert_to_yaml(&text), &errors);
        if let Some(error) = errors.into_sorted().first() {
            let cause = "this is neither an address nor valid YAML";
            let has_password = text
                .lines()
                .nth(error.line.saturating_sub(1) as usize)
                .is_some_and(|line| line.contains("password:"));
            let remedy = if has_password { "put the password in single quotes" } else { ADDRESS_REMEDY };
            return Err(ReceiversError { line: error.line, cause, remedy });
        }
        let mut parser = ReceiversParser { found: Self::default(), is_url };
        let unreported = ErrorCollector::default();
        for document in &documents {
            parser.add_section(&Field::root(document, &unreported))?;
        }
        if parser.found == Self::default() {
            let remedy = "to notify nobody, run `quorate config delete notify`";
            return Err(ReceiversError { line: 1, cause: "there is no address", remedy });
        }
        Ok(parser.found)
    }
}

/// Makes each line an item of a list, unless the text is YAML already. The line numbers stay the same.
fn convert_to_yaml(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let is_yaml =
        |line: &str| ["notify:", "receivers:", "-", "{", "["].iter().any(|start| line.starts_with(start));
    if text.lines().map(str::trim).any(is_yaml) {
        return text;
    }
    let to_item = |line: &str| {
        if line.is_empty() || line.starts_with('#') { "\n".to_owned() } else { format!("- {line}\n") }
    };
    text.lines().map(str::trim).map(to_item).collect()
}

struct ReceiversParser {
    found: ClusterReceivers,
    is_url: fn(&str) -> bool,
}

impl ReceiversParser {
    fn add_section(&mut self, section: &Field<'_>) -> Result<(), ReceiversError> {
        if section.is_list() || section.is_scalar() {
            return self.add_list(section);
        }
        for (key, value) in section.entries() {
            match key {
                "notify" => self.add_section(&value)?,
                "receivers" => self.add_list(&value)?,
                "heartbeat" => self.set_heartbeat(&value, None)?,
                _ => {
                    let remedy =
                        "write only receivers and heartbeat here; the times belong in the node's file";
                    return Err(error_at(&value, "this key is unknown", remedy));
                }
            }
        }
        Ok(())
    }

    fn add_list(&mut self, list: &Field<'_>) -> Result<(), ReceiversError> {
        for item in list.parse_list(usize::MAX).unwrap_or_default() {
            if item.is_scalar() {
                self.add_address(&item)?;
            } else {
                self.add_mapping(&item)?;
            }
        }
        Ok(())
    }

    fn add_address(&mut self, address: &Field<'_>) -> Result<(), ReceiversError> {
        if address.parse_text(4_096).is_some_and(|text| text.to_ascii_lowercase().starts_with("smtp")) {
            return Err(error_at(address, "a mail server needs a recipient", MAIL_REMEDY));
        }
        let target = self.parse_address(address, None)?;
        let (host, path, _) = split_address(&target.url.0);
        // Such a service would take each alert for a sign of life.
        if host == "hc-ping.com" || path.starts_with("/api/push/") {
            return Err(error_at(address, "this is the address of a heartbeat", "write heartbeat: URL"));
        }
        self.add_webhook(address, target, None, None)
    }

    fn add_mapping(&mut self, item: &Field<'_>) -> Result<(), ReceiversError> {
        if item.entries().iter().any(|(key, _)| matches!(*key, "mail" | "smtp")) {
            return self.add_mail(item);
        }
        let mut addresses = Vec::new();
        let mut name = None;
        let mut format = None;
        let mut headers = None;
        for (key, value) in item.entries() {
            match key {
                "webhook" | "slack" | "discord" | "ntfy" | "heartbeat" => addresses.push((key, value)),
                "headers" => headers = Some(value).filter(|value| !value.is_null()),
                "name" => name = Some(parse_name(&value)?),
                "format" => {
                    let known = value.parse_text(16).and_then(|text| WebhookFormat::from_name(&text));
                    format =
                        Some(known.ok_or_else(|| {
                            error_at(&value, "this format is unknown", WebhookFormat::REMEDY)
                        })?);
                }
                "command" => {
                    let cause = "a receiver of the cluster cannot run a command";
                    return Err(error_at(&value, cause, "add it to notify.receivers in each node's file"));
                }
                _ => return Err(error_at(&value, "this key is unknown", KEYS_REMEDY)),
            }
        }
        match &addresses[..] {
            [("heartbeat", address)] => self.set_heartbeat(address, headers),
            [(key, address)] => {
                let target = self.parse_address(address, headers)?;
                self.add_webhook(address, target, format.or(WebhookFormat::from_name(key)), name)
            }
            _ => Err(error_at(item, "a receiver needs exactly one address", KEYS_REMEDY)),
        }
    }

    fn add_mail(&mut self, item: &Field<'_>) -> Result<(), ReceiversError> {
        let mut name = "mail".to_owned();
        for (key, value) in item.entries() {
            match key {
                "name" => name = parse_name(&value)?,
                "mail" | "smtp" | "user" | "password" | "from" => {}
                _ => return Err(error_at(&value, "a receiver of mail cannot have this key", MAIL_REMEDY)),
            }
        }
        let parsed = SmtpReceiver::parse(item, &name);
        let receivers = parsed.map_err(|fault| error_at(&fault.field, fault.cause, fault.remedy))?;
        receivers.into_iter().try_for_each(|(name, receiver)| self.add_named(item, name, receiver))
    }

    fn add_named(
        &mut self,
        item: &Field<'_>,
        name: String,
        receiver: NotifyReceiver,
    ) -> Result<(), ReceiversError> {
        if self.found.receivers.len() == MAX_RECEIVERS {
            return Err(error_at(item, "there are more than 16 receivers", "remove some"));
        }
        add_receiver(&mut self.found.receivers, name, receiver);
        Ok(())
    }

    fn add_webhook(
        &mut self,
        address: &Field<'_>,
        target: HttpTarget,
        format: Option<WebhookFormat>,
        name: Option<String>,
    ) -> Result<(), ReceiversError> {
        let format = format.unwrap_or_else(|| target.recognize_format());
        if format == WebhookFormat::Ntfy && split_address(&target.url.0).1.trim_matches('/').is_empty() {
            return Err(error_at(address, "this address of ntfy has no topic", "add /TOPIC to it"));
        }
        let kind = if format == WebhookFormat::Json { "webhook" } else { format.name() };
        let name = name.unwrap_or_else(|| kind.to_owned());
        self.add_named(address, name, NotifyReceiver::Webhook(target, format))
    }

    fn set_heartbeat(
        &mut self,
        address: &Field<'_>,
        headers: Option<Field<'_>>,
    ) -> Result<(), ReceiversError> {
        if self.found.heartbeat.is_some() {
            return Err(error_at(address, "there is a heartbeat already", "keep only one"));
        }
        self.found.heartbeat = Some(self.parse_address(address, headers)?);
        Ok(())
    }

    fn parse_address(
        &self,
        address: &Field<'_>,
        headers: Option<Field<'_>>,
    ) -> Result<HttpTarget, ReceiversError> {
        let target = parse_target(address, headers.clone())
            .filter(|target| (self.is_url)(&target.url.0))
            .ok_or_else(|| error_at(address, "this is not a valid address", ADDRESS_REMEDY))?;
        if let Some(headers) = headers
            && headers.parse_pairs(usize::MAX).map(|pairs| pairs.len()) != Some(target.headers.len())
        {
            let remedy = "write at most 32 in printable ASCII, such as {Authorization: Bearer KEY}";
            return Err(error_at(&headers, "these headers are not valid", remedy));
        }
        Ok(target)
    }
}

/// Viewers read the name, so it must not be an address.
fn parse_name(field: &Field<'_>) -> Result<String, ReceiversError> {
    let remedy = "write a name of at most 64 bytes without a slash, other than heartbeat";
    field
        .parse_text(64)
        .filter(|name| !name.trim().is_empty() && name != HEARTBEAT_NAME)
        .filter(|name| !name.contains('/') && !name.contains(char::is_control))
        .ok_or_else(|| error_at(field, "this name cannot be used", remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ClusterReceivers, ReceiversError> {
        ClusterReceivers::parse(text.as_bytes(), |url| !url.contains(":99999"))
    }

    #[test]
    fn lines_and_yaml_give_the_same_receivers() {
        let lines = "\u{feff}# ops\r\n https://ntfy.example/a \r\n\r\nntfy: http://push.example/b # own\r\n\
                     https://c.example/\r\nheartbeat: https://d.example/api/push/x?status=up&ping=";
        let yaml = "notify:\n  heartbeat: https://d.example/api/push/x?status=up&ping=\n  receivers:\n  \
                    - https://ntfy.example/a\n  - {webhook: 'http://push.example/b', format: ntfy}\n  \
                    - webhook: https://c.example/\n";
        let found = parse(lines).unwrap();
        assert_eq!(found, parse(yaml).unwrap());
        let names = Vec::from_iter(found.receivers.iter().map(|(name, _)| name.as_str()));
        assert_eq!(names, ["ntfy", "ntfy 2", "webhook"]);
        assert_eq!(found.heartbeat.unwrap().url.0, "https://d.example/api/push/x?status=up&ping=");
    }

    #[test]
    fn the_wording_of_a_refusal_names_its_line_and_cause() {
        let many = "https://a.example/\n".repeat(17);
        for (text, line, words) in [
            ("# nobody\n", 1, "no address"),
            ("https://a.example/\n\nntfy.example/ops", 3, "not a valid address"),
            ("https://a.example:99999/", 1, "not a valid address"),
            ("https://ntfy.example/", 1, "no topic"),
            ("https://a.example/api/push/x", 1, "of a heartbeat"),
            ("heartbeat: http://a/\nheartbeat: http://b/", 2, "already"),
            ("receivers:\n- command: [page]", 2, "cannot run a command"),
            ("mail: ann@example.org", 1, "needs both"),
            ("smtp://ann:hush@mail.example.org", 1, "needs a recipient"),
            ("- mail: ann\n  smtp: smtp://m.example", 1, "mail address"),
            ("- mail: a@b.org\n  smtp: imap://m.example", 2, "mail server"),
            ("- mail: a@b.org\n  smtp: smtp://m.example\n  user: ann", 3, "password"),
            ("- webhook: http://a/\n  headers: Bearer x", 2, "headers"),
            ("- webhook: http://a/\n  name: http://a/", 2, "name"),
            ("- webhook: http://a/\n  format: teams", 2, "format"),
            (many.as_str(), 17, "more than 16"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.line == line && error.cause.contains(words), "{text}: {error}");
        }
    }
}

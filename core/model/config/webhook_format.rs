//! The formats in which a webhook gets its messages, and how an address reveals its format.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookFormat {
    /// Quorate's own JSON, with all fields.
    Json,
    Slack,
    Discord,
    Ntfy,
}

impl WebhookFormat {
    pub(super) const REMEDY: &'static str = "write json, slack, discord or ntfy";

    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Json, Self::Slack, Self::Discord, Self::Ntfy].into_iter().find(|format| format.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
        }
    }

    /// Slack's workflows and ntfy's templates pick their fields from any JSON, so they get Quorate's own.
    pub(super) fn recognize<'a>(url: &'a str, header_names: impl Iterator<Item = &'a str>) -> Self {
        let (host, path, query) = split_address(url);
        let has_template = query
            .split('&')
            .filter_map(|pair| pair.split('=').next())
            .chain(header_names)
            .any(|name| matches!(&*name.to_ascii_lowercase(), "template" | "tpl" | "x-template"));
        match host.trim_start_matches("ptb.").trim_start_matches("canary.") {
            "hooks.slack.com" | "hooks.slack-gov.com" if path.starts_with("/services/") => Self::Slack,
            "discord.com" | "discordapp.com" if path.trim_end_matches('/').ends_with("/slack") => Self::Slack,
            "discord.com" | "discordapp.com" => Self::Discord,
            host if host.split('.').next() == Some("ntfy") && !has_template => Self::Ntfy,
            _ => Self::Json,
        }
    }
}

/// Returns the host name in lower case, the path and the query. This only serves to recognize known services.
pub(super) fn split_address(url: &str) -> (String, &str, &str) {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let server = authority.rsplit_once('@').map_or(authority, |(_, server)| server);
    (server.split(':').next().unwrap_or_default().to_ascii_lowercase(), path, query)
}

#[cfg(test)]
mod tests {
    use super::WebhookFormat::{self, Discord, Json, Ntfy, Slack};

    #[test]
    fn an_address_reveals_its_format() {
        for (url, format) in [
            ("https://hooks.slack.com/services/T/B/x", Slack),
            ("https://hooks.slack.com/triggers/T/1/x", Json),
            ("https://ptb.discord.com/api/webhooks/1/x?thread_id=2", Discord),
            ("https://discord.com/api/webhooks/1/x/slack", Slack),
            ("https://ann:pw@NTFY.example.org:8443/ops", Ntfy),
            ("https://ntfy.sh/ops?tpl=yes&m={{.title}}", Json),
            ("https://example.org/ntfy.sh/@discord.com", Json),
        ] {
            assert_eq!(WebhookFormat::recognize(url, std::iter::empty()), format, "{url}");
        }
    }
}

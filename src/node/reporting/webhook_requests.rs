//! Shapes a message for Slack, Discord or ntfy, within the limits that each of them publishes.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_model::config::{HiddenText, HttpTarget, WebhookFormat};
use quorate_model::text::clean_line;
use serde_json::{Value, json};
use url::Url;

/// Slack splits a longer text, which would break the quotation.
const SLACK_CHARS: usize = 4_000;
const DISCORD_CHARS: usize = 2_000;
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;
/// ntfy turns a message of about 4,096 bytes or more into an attachment.
const NTFY_BYTES: usize = 4_000;
/// ntfy allows 1 KB, which this does not exceed even when it is encoded.
const NTFY_TITLE_BYTES: usize = 512;
const FENCE_CHARS: usize = "```\n\n```".len();
const ELLIPSIS: &str = "...";

/// Returns where to post, and the body. `message` is the JSON that a plain webhook gets.
pub(super) fn shape_request(
    target: &HttpTarget,
    format: WebhookFormat,
    message: &Value,
    is_urgent: bool,
) -> (HttpTarget, String) {
    let [title, details] = ["title", "details"].map(|field| message[field].as_str().unwrap_or_default());
    let text = format!("{title}\n{details}");
    let mut target = target.clone();
    let body = match format {
        WebhookFormat::Json => message.to_string(),
        WebhookFormat::Slack => {
            let escaped_width = |c: char| if "&<>".contains(c) { "&amp;".len() } else { c.len_utf16() };
            let text = quote_for_chat(&shorten(&text, SLACK_CHARS - FENCE_CHARS, escaped_width));
            json!({"text": text, "unfurl_links": false, "unfurl_media": false}).to_string()
        }
        WebhookFormat::Discord => {
            // Without `wait`, Discord reports success even if it drops the message.
            if let Ok(mut url) = Url::parse(&target.url.0)
                && url.query_pairs().all(|(name, _)| name != "wait")
            {
                url.query_pairs_mut().append_pair("wait", "true");
                target.url.0 = url.into();
            }
            let text = put_in_fence(&shorten(&text, DISCORD_CHARS - FENCE_CHARS, char::len_utf16));
            json!({"content": text, "allowed_mentions": {"parse": []}, "flags": DISCORD_SUPPRESS_EMBEDS})
                .to_string()
        }
        WebhookFormat::Ntfy => {
            let mut headers = vec![
                ("Content-Type", "text/plain; charset=utf-8".to_owned()),
                ("Title", encode_header(shorten(&clean_line(title), NTFY_TITLE_BYTES, char::len_utf8))),
            ];
            headers.extend(is_urgent.then(|| ("Priority", "high".to_owned())));
            // The receiver's own headers come last, and so replace these.
            let headers = headers.into_iter().map(|(name, value)| (name.to_owned(), HiddenText(value)));
            target.headers = headers.chain(target.headers).collect();
            shorten(if details.trim().is_empty() { title } else { details }, NTFY_BYTES, char::len_utf8)
        }
    };
    (target, body)
}

/// Quotes text, so that a service's output cannot become a link or a mention in Slack or Mattermost.
pub(super) fn quote_for_chat(text: &str) -> String {
    put_in_fence(&text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

fn put_in_fence(text: &str) -> String {
    format!("```\n{}\n```", text.replace('`', "'"))
}

/// Encodes by RFC 2047, unless the text is ASCII and cannot be mistaken for that encoding.
fn encode_header(text: String) -> String {
    if text.is_ascii() && !text.contains("=?") {
        return text;
    }
    format!("=?UTF-8?B?{}?=", BASE64_STANDARD.encode(text))
}

fn shorten(text: &str, limit: usize, width: fn(char) -> usize) -> String {
    if text.chars().map(width).sum::<usize>() <= limit {
        return text.to_owned();
    }
    let mut used = ELLIPSIS.len();
    let beginning = text.chars().take_while(|c| {
        used += width(*c);
        used <= limit
    });
    let mut beginning: String = beginning.collect();
    if let Some(end) = beginning.rfind([' ', '\n']).filter(|at| *at > beginning.len() / 2) {
        beginning.truncate(end);
    }
    beginning + ELLIPSIS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(format: WebhookFormat) -> (HttpTarget, String) {
        let target = HttpTarget {
            url: HiddenText("http://127.0.0.1/hook?thread_id=7".to_owned()),
            headers: vec![("Priority".to_owned(), HiddenText("max".to_owned()))],
        };
        let message =
            json!({"title": "caf\u{e9}\nis down", "details": "``` <!here> @everyone \u{1f525}".repeat(500)});
        shape_request(&target, format, &message, true)
    }

    fn assert_quoted_within(text: &Value, limit: usize) {
        let text = text.as_str().unwrap();
        assert!((limit / 2..=limit).contains(&text.encode_utf16().count()), "{text}");
        assert!(text.starts_with("```\ncaf") && text.ends_with("...\n```"), "{text}");
        assert_eq!(text.matches('`').count(), 6);
    }

    #[test]
    fn slack_gets_one_quotation_without_mentions() {
        let (_, body) = shape(WebhookFormat::Slack);
        assert!(!body.contains('<'), "{body}");
        assert_quoted_within(&serde_json::from_str::<Value>(&body).unwrap()["text"], 4_000);
    }

    #[test]
    fn discord_gets_content_within_its_limit_and_confirms_it() {
        let (target, body) = shape(WebhookFormat::Discord);
        let body: Value = serde_json::from_str(&body).unwrap();
        assert_quoted_within(&body["content"], 2_000);
        assert_eq!(body["allowed_mentions"], json!({"parse": []}));
        assert_eq!(target.url.0, "http://127.0.0.1/hook?thread_id=7&wait=true");
    }

    #[test]
    fn ntfy_gets_plain_text_and_an_encoded_title() {
        let (target, body) = shape(WebhookFormat::Ntfy);
        assert!(body.len() < 4_096 && body.starts_with("``` <!here>"), "{body}");
        let values = Vec::from_iter(target.headers.iter().map(|(_, value)| value.0.as_str()));
        assert_eq!(values, ["text/plain; charset=utf-8", "=?UTF-8?B?Y2Fmw6kgaXMgZG93bg==?=", "high", "max"]);
    }
}

//! Sends a notification to a mail server. Viewers read the errors, so these have our own words and the server's code.

use std::error::Error as _;
use std::time::Duration;

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, Message};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::Credentials;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use quorate_model::config::{MailSecurity, SmtpReceiver};

use crate::reporting::http_client::DeliveryError;

/// A mail takes about ten round trips, and some servers delay their greeting or a refusal on purpose.
/// The other receivers wait for it, so it cannot be long.
const MAIL_TIMEOUT: Duration = Duration::from_secs(20);

type MailTransport = AsyncSmtpTransport<Tokio1Executor>;

pub(super) async fn send_mail(
    receiver: &SmtpReceiver,
    subject: &str,
    text: String,
) -> Result<(), DeliveryError> {
    let message =
        build_mail(receiver, subject, text).ok_or_else(|| "one of its addresses is not valid".to_owned())?;
    let send = async { build_transport(receiver)?.send(message).await };
    match tokio::time::timeout(MAIL_TIMEOUT, send).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => {
            let mut body = error.to_string();
            if let Some((_, password)) = &receiver.login {
                body = body.replace(&password.0, "***");
            }
            Err(DeliveryError { message: describe_error(receiver, &error), body, ..DeliveryError::default() })
        }
        Err(_) => Err(format!("no answer within {} s", MAIL_TIMEOUT.as_secs()).into()),
    }
}

fn parse_mailbox(text: &str) -> Option<Mailbox> {
    Some(match text.strip_suffix('>').and_then(|rest| rest.split_once('<')) {
        Some((name, address)) => {
            Mailbox::new(Some(name.trim().trim_matches('"').to_owned()), address.parse().ok()?)
        }
        None => Mailbox::new(None, text.parse().ok()?),
    })
}

fn build_mail(receiver: &SmtpReceiver, subject: &str, text: String) -> Option<Message> {
    // This header keeps absence notes from answering.
    let automatic =
        HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".to_owned());
    Message::builder()
        .from(parse_mailbox(&receiver.from)?)
        .to(parse_mailbox(&receiver.to)?)
        .subject(subject)
        .message_id(None)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(automatic)
        .body(text)
        .ok()
}

fn build_transport(receiver: &SmtpReceiver) -> Result<MailTransport, Error> {
    let mut builder = match receiver.security {
        MailSecurity::StartTls => MailTransport::starttls_relay(&receiver.host)?,
        MailSecurity::Tls => MailTransport::relay(&receiver.host)?,
        MailSecurity::Plain => MailTransport::builder_dangerous(&receiver.host),
    };
    if let Some((user, password)) = &receiver.login {
        builder = builder.credentials(Credentials::new(user.0.clone(), password.0.clone()));
    }
    Ok(builder.port(receiver.port).build())
}

/// The codes for logins are those of RFC 4954.
fn describe_error(receiver: &SmtpReceiver, error: &Error) -> String {
    let cause = error.source().map(ToString::to_string).unwrap_or_default();
    match error.status().map(u16::from) {
        Some(code @ (534 | 535)) => format!("the mail server refused the user or the password ({code})"),
        Some(530) if receiver.login.is_none() => {
            "the mail server wants a user and a password (530)".to_owned()
        }
        Some(code @ (550 | 553)) => format!("the mail server refused the recipient or the sender ({code})"),
        Some(code) => format!("the mail server answered {code}; the node's log has its words"),
        None if error.is_response() => {
            "the server's answer is not SMTP; check the port, and smtp:// or smtps://".to_owned()
        }
        None if error.is_client() => {
            format!("the mail server offers no STARTTLS, or no login with a password: {cause}")
        }
        // The library has no kinds for the errors of TLS.
        None if cause.contains("certificate") => {
            format!("this host does not accept the mail server's certificate: {cause}")
        }
        None if receiver.security == MailSecurity::Tls && receiver.port != 465 => {
            format!("{cause}; if this port begins in plain text, write smtp:// for STARTTLS")
        }
        None => cause,
    }
}

//! A receiver that gets mail by SMTP, in a node's file or in the cluster's secret. No error repeats a value, because any
//! of them may be a password in the wrong place.

use percent_encoding::percent_decode_str;

use super::{HiddenText, NotifyReceiver};
use crate::document::Field;

pub(super) const MAIL_REMEDY: &str = "write - {mail: ADDRESS, smtp: smtp://HOST, user: NAME, password: PASSWORD}, and the other receivers as a list too";
const SERVER_REMEDY: &str = "write smtp://HOST for STARTTLS on port 587, or smtps://HOST for TLS on port 465; add :PORT for another port";
const MAX_RECIPIENTS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailSecurity {
    /// The connection begins in plain text, and nothing is sent unless the server then switches to TLS.
    StartTls,
    Tls,
    /// Only for a relay on this host that needs no login.
    Plain,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SmtpReceiver {
    pub host: String,
    pub port: u16,
    pub security: MailSecurity,
    /// The user name and the password.
    pub login: Option<(HiddenText, HiddenText)>,
    pub from: String,
    pub to: String,
}

pub(super) struct MailFault<'a> {
    pub field: Field<'a>,
    pub cause: &'static str,
    pub remedy: &'static str,
}

fn fault_at<'a>(field: &Field<'a>, cause: &'static str, remedy: &'static str) -> MailFault<'a> {
    MailFault { field: field.clone(), cause, remedy }
}

/// Accepts `ann@example.org` and `Ann <ann@example.org>`.
fn is_address(text: &str) -> bool {
    let named = text.strip_suffix('>').and_then(|rest| rest.split_once('<'));
    let (name, address) = named.unwrap_or(("", text));
    let is_part = |part: &str| {
        part.split('.').all(|word| !word.is_empty())
            && !part.contains(|c: char| c.is_whitespace() || c.is_control() || "@<>()[],;:\\\"".contains(c))
    };
    !name.contains(|c: char| c.is_control() || "@>".contains(c))
        && address.split_once('@').is_some_and(|(user, domain)| is_part(user) && is_part(domain))
}

fn parse_addresses<'a>(field: &Field<'a>) -> Result<Vec<String>, MailFault<'a>> {
    let invalid = || {
        fault_at(
            field,
            "this is not a valid mail address",
            "write one such as oncall@example.org, or a list of up to 16",
        )
    };
    let mut addresses = Vec::new();
    for item in field.parse_list(MAX_RECIPIENTS).ok_or_else(invalid)? {
        addresses.extend(item.parse_text(900).ok_or_else(invalid)?.split(',').map(|it| it.trim().to_owned()));
    }
    let is_valid =
        (1..=MAX_RECIPIENTS).contains(&addresses.len()) && addresses.iter().all(|it| is_address(it));
    if is_valid { Ok(addresses) } else { Err(invalid()) }
}

/// Returns a receiver without its sender and its recipients.
fn parse_server(url: &str) -> Option<SmtpReceiver> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let (login, place) = rest.rsplit_once('@').map_or((None, rest), |(login, place)| (Some(login), place));
    let place = place.trim_end_matches('/');
    let (host, port) = match place.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse::<u16>().ok().filter(|port| *port > 0)?)),
        None => (place, None),
    };
    let host = host.trim_matches(['[', ']']);
    if host.is_empty() || !host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c)) {
        return None;
    }
    let (security, usual_port) = match &*scheme.to_ascii_lowercase() {
        // No server speaks STARTTLS on this port, and waiting for its greeting would only time out.
        "smtp" if port == Some(465) => (MailSecurity::Tls, 465),
        "smtp" => (MailSecurity::StartTls, 587),
        "smtps" => (MailSecurity::Tls, 465),
        _ => return None,
    };
    let decode = |text| HiddenText(percent_decode_str(text).decode_utf8_lossy().into_owned());
    let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
    Some(SmtpReceiver {
        host: host.to_owned(),
        port: port.unwrap_or(usual_port),
        security,
        login: login.map(|(user, password)| (decode(user), decode(password))),
        from: String::new(),
        to: String::new(),
    })
}

impl SmtpReceiver {
    /// Reads the keys `mail`, `smtp`, `user`, `password` and `from`. Each recipient becomes a named receiver of its own, so
    /// that one whom the server refuses is retried and reported, while the others get each mail once.
    pub(super) fn parse<'a>(
        item: &Field<'a>,
        name: &str,
    ) -> Result<Vec<(String, NotifyReceiver)>, MailFault<'a>> {
        let entries = item.entries();
        let find = |key: &str| {
            entries.iter().find(|(name, value)| *name == key && !value.is_null()).map(|(_, value)| value)
        };
        let (Some(mail), Some(smtp)) = (find("mail"), find("smtp")) else {
            return Err(fault_at(item, "this receiver needs both mail and smtp", MAIL_REMEDY));
        };
        let to = parse_addresses(mail)?;
        let mut receiver = (smtp.parse_text(4_096).as_deref().and_then(parse_server))
            .ok_or_else(|| fault_at(smtp, "this is not the address of a mail server", SERVER_REMEDY))?;
        let read = |key| find(key).and_then(|field| field.parse_text(1_024)).map(HiddenText);
        let (user, password) = receiver.login.take().unzip();
        receiver.login =
            match (read("user").or(user), read("password").or(password).filter(|it| !it.0.is_empty())) {
                (Some(user), Some(password)) => Some((user, password)),
                (None, None) if find("password").is_none() => None,
                _ => {
                    let remedy = "write both keys, and put the password in single quotes";
                    return Err(fault_at(
                        find("user").unwrap_or(smtp),
                        "a login needs a user and a password",
                        remedy,
                    ));
                }
            };
        let is_local = receiver.host == "localhost"
            || receiver.host.parse::<core::net::IpAddr>().is_ok_and(|address| address.is_loopback());
        if is_local && receiver.login.is_none() && receiver.security == MailSecurity::StartTls {
            receiver.security = MailSecurity::Plain;
        }
        let user = receiver.login.as_ref().map(|(user, _)| &user.0).filter(|user| is_address(user));
        let from = match find("from") {
            Some(field) => parse_addresses(field)?.remove(0),
            None => user.unwrap_or(&to[0]).clone(),
        };
        let address_to = |address: &String| {
            let name = if to.len() == 1 { name.to_owned() } else { format!("{name} to {address}") };
            (
                name,
                NotifyReceiver::Smtp(Box::new(Self {
                    from: from.clone(),
                    to: address.clone(),
                    ..receiver.clone()
                })),
            )
        };
        Ok(to.iter().map(address_to).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterReceivers;

    fn parse(keys: &str) -> SmtpReceiver {
        let text = format!("- {{mail: 'a@example.org, Bo <b@example.org>', {keys}}}");
        match ClusterReceivers::parse(text.as_bytes(), |_| true).unwrap().receivers.remove(1) {
            (name, NotifyReceiver::Smtp(receiver)) if name == "mail to Bo <b@example.org>" => *receiver,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_login_is_the_same_in_the_address_and_in_its_own_keys() {
        let receiver = parse("smtp: smtp://mail.example.org, user: ops@example.org, password: 'a/b#:c'");
        assert_eq!(receiver, parse("smtp: 'smtp://ops@example.org:a%2Fb%23:c@mail.example.org:587/'"));
        assert_eq!(receiver.from, "ops@example.org");
        assert!(!format!("{receiver:?}").contains("a/b"));
    }

    #[test]
    fn only_a_local_relay_without_a_login_gets_plain_text() {
        for (keys, security, port) in [
            ("smtp: 'smtp://[::1]:25'", MailSecurity::Plain, 25),
            ("smtp: 'smtp://ann:hush@localhost'", MailSecurity::StartTls, 587),
            ("smtp: 'smtp://relay.example.org:25'", MailSecurity::StartTls, 25),
            ("smtp: 'smtp://mail.example.org:465'", MailSecurity::Tls, 465),
            ("smtp: 'smtps://mail.example.org'", MailSecurity::Tls, 465),
        ] {
            let receiver = parse(keys);
            assert_eq!((receiver.security, receiver.port), (security, port), "{keys}");
        }
    }
}

//! What an issuer offers to its fronts.
//!
//! `GET /changes?after=VERSION` waits for an offer of another version, and answers with it as JSON, or with `null` after
//! [`LONGEST_WAIT`]. Fronts and issuers from the recipe of 0.12 know only `/NAME.crt`, `/NAME.key` and `/failures`, which
//! has lines of Caddy's log. Every issuer answers an unknown path with an empty text.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use quorate_model::text::clean_line;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(super) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
pub(super) const CHANGES_PATH: &str = "/changes";
pub(super) const FAILURES_PATH: &str = "/failures";
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(30);
const MAX_REASON_CHARACTERS: usize = 400;

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct IssuedFiles {
    pub(super) chain: String,
    pub(super) key: String,
}

impl IssuedFiles {
    pub(super) fn to_pem(&self) -> String {
        format!("{}\n{}", self.chain.trim_end(), self.key)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct IssuerOffer {
    pub(super) version: String,
    pub(super) certificates: BTreeMap<String, IssuedFiles>,
    /// Why the last order has failed, by name.
    pub(super) failures: BTreeMap<String, String>,
}

impl IssuerOffer {
    pub(super) fn new(
        certificates: BTreeMap<String, IssuedFiles>,
        failures: BTreeMap<String, String>,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        (&certificates, &failures).hash(&mut hasher);
        Self { version: hasher.finish().to_string(), certificates, failures }
    }

    pub(super) fn find_file(&self, path: &str) -> Option<String> {
        if path == FAILURES_PATH {
            let lines = self.failures.iter().map(|(name, reason)| {
                json!({"logger": "tls.obtain", "identifier": name, "error": reason}).to_string() + "\n"
            });
            return Some(lines.collect());
        }
        let (name, extension) = path.strip_prefix('/')?.rsplit_once('.')?;
        let files = self.certificates.get(name)?;
        match extension {
            "crt" => Some(files.chain.clone()),
            "key" => Some(files.key.clone()),
            _ => None,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OrderLogLine {
    logger: String,
    msg: String,
    identifier: Option<String>,
    error: Option<String>,
}

/// Collects the failed orders from Caddy's log.
#[derive(Default)]
pub(super) struct OrderLog {
    pub(super) failures: BTreeMap<String, String>,
    /// After a failed challenge, Caddy 2.6 ends the order by saying only that it has no other kind to try.
    failed_challenges: BTreeMap<String, String>,
}

impl OrderLog {
    /// True if the authority does not know the stored account, or knows it by another key. Let's Encrypt and Pebble give
    /// the latter no error type of its own.
    pub(super) fn is_account_refused(&self) -> bool {
        let signs = ["acme:error:accountDoesNotExist", "acme:error:malformed - JWS verification error"];
        self.failures.values().any(|reason| signs.iter().any(|sign| reason.contains(sign)))
    }

    pub(super) fn read_line(&mut self, line: &str) {
        let Ok(OrderLogLine { logger, msg, identifier, error: Some(error) }) = serde_json::from_str(line)
        else {
            return;
        };
        let reason = shorten_reason(&error);
        let is_order = ["tls.obtain", "tls.renew"].contains(&logger.as_str());
        if let Some(name) = identifier {
            if is_order {
                let reason = self.failed_challenges.remove(&name).unwrap_or(reason);
                self.failures.insert(name, reason);
            } else if msg == "validating authorization" {
                self.failed_challenges.insert(name, reason);
            }
        } else if is_order
            && let Some((name, _)) = error.strip_prefix('[').and_then(|rest| rest.split_once(']'))
        {
            // This is the only line about an order that has failed before it reached the authority.
            self.failures.entry(name.to_owned()).or_insert(reason);
        }
    }
}

pub(super) fn shorten_reason(text: &str) -> String {
    clean_line(text).chars().take(MAX_REASON_CHARACTERS).collect()
}

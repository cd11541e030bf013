//! Calls the REST API of one node, and turns to the next when that fails.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The most that is read of `QUORATE_CA_FILE`.
const MAX_CA_BYTES: u64 = 16 * 1024 * 1024;

/// Why a call has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No node answers, or none has a quorum. It may work later.
    #[error("{0}")]
    Unavailable(String),
    /// There is no such thing, or not any more.
    #[error("{0}")]
    NotFound(String),
    /// The request, the token or the settings are wrong.
    #[error("{0}")]
    Refused(String),
}

/// The way to a cluster.
#[derive(Clone)]
pub struct Client {
    /// The HTTP client, with the text of the certificates that it trusts.
    agent: Arc<Mutex<(Vec<u8>, Agent)>>,
    /// The process that owns the connections of `agent`.
    pid: u32,
    first_ca_pem: Arc<[u8]>,
    ca_file: Option<PathBuf>,
    urls: Arc<[String]>,
    current: Arc<AtomicUsize>,
    authorization: String,
}

impl Client {
    /// `nodes` is their `HOST:HTTP_PORT`, separated by commas. With a node's `ca.pem` the calls are encrypted.
    pub fn new(nodes: &str, token: &str, ca_pem: Option<&[u8]>) -> Result<Self, Error> {
        let scheme = if ca_pem.is_some() { "https" } else { "http" };
        let nodes =
            nodes.split(',').map(|node| node.trim().trim_end_matches('/')).filter(|node| !node.is_empty());
        let urls: Arc<[String]> = nodes
            .map(|node| if node.contains("://") { node.to_owned() } else { format!("{scheme}://{node}") })
            .collect();
        let ca_pem = ca_pem.unwrap_or_default();
        let roots = parse_roots(ca_pem);
        if urls.is_empty() {
            return Err(Error::Refused("no node is named".to_owned()));
        }
        if roots.is_empty() && urls.iter().any(|url| url.starts_with("https:")) {
            return Err(Error::Refused("https takes the certificate in a node's ca.pem".to_owned()));
        }
        Ok(Self {
            agent: Arc::new(Mutex::new((ca_pem.to_vec(), make_agent(&roots)))),
            pid: std::process::id(),
            first_ca_pem: ca_pem.into(),
            ca_file: None,
            urls,
            current: Arc::default(),
            authorization: format!("Bearer {}", token.trim()),
        })
    }

    /// By `QUORATE_HTTP` (`127.0.0.1:7002` without it), `QUORATE_API_TOKEN` and, to encrypt, `QUORATE_CA_FILE`.
    /// That file is read again when it changes.
    pub fn from_env() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let token = variable("QUORATE_API_TOKEN").ok_or_else(|| {
            Error::Refused(
                "QUORATE_API_TOKEN is not set; see `quorate token create NAME --role program`".to_owned(),
            )
        })?;
        let ca = variable("QUORATE_CA_FILE").map(|file| {
            let mut pem = Vec::new();
            let read = File::open(&file).and_then(|opened| opened.take(MAX_CA_BYTES).read_to_end(&mut pem));
            read.map(|_| pem).map_err(|error| Error::Refused(format!("cannot read {file}: {error}")))
        });
        let client = Self::new(
            variable("QUORATE_HTTP").as_deref().unwrap_or("127.0.0.1:7002"),
            &token,
            ca.transpose()?.as_deref(),
        )?;
        let ca_file = variable("QUORATE_CA_FILE").and_then(|file| std::path::absolute(file).ok());
        Ok(Self { ca_file, ..client })
    }

    /// A CA file that is missing or empty leaves the previous certificates in use.
    fn current_agent(&self) -> Agent {
        let pem = self.ca_file.as_ref().and_then(|file| std::fs::read(file).ok());
        let mut agent = self.agent.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pem) = pem.filter(|pem| *pem != agent.0) {
            let roots = parse_roots(&pem);
            if !roots.is_empty() {
                *agent = (pem, make_agent(&roots));
            }
        }
        agent.1.clone()
    }

    pub(crate) fn node_count(&self) -> usize {
        self.urls.len()
    }

    /// The same, with a choice of node that is its own. In a forked child it also has its own connections, because
    /// parent and child would read each other's answers.
    pub(crate) fn detach(&self) -> Self {
        let pid = std::process::id();
        let pem = &self.first_ca_pem;
        let agent = if pid == self.pid {
            self.agent.clone()
        } else {
            Arc::new(Mutex::new((pem.to_vec(), make_agent(&parse_roots(pem)))))
        };
        Self {
            agent,
            pid,
            current: AtomicUsize::new(self.current.load(Ordering::Relaxed)).into(),
            ..self.clone()
        }
    }

    /// True in a forked child of the process that made this client.
    pub(crate) fn is_inherited(&self) -> bool {
        self.pid != std::process::id()
    }

    pub(crate) fn switch_node(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    /// A POST if there is a body.
    pub(crate) fn call_node<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<T, Error> {
        let node = &self.urls[self.current.load(Ordering::Relaxed) % self.urls.len()];
        let request = ureq::http::Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("{node}/api/v1/{path}"));
        let request = request
            .header("authorization", &self.authorization)
            .body(body.map(Value::to_string).unwrap_or_default());
        let request =
            request.map_err(|error| Error::Refused(format!("cannot ask {node} for {path}: {error}")))?;
        let hint = match request.uri().port() {
            Some(_) => "",
            None => " (no port is given; a node's HTTP port is 7002 by default)",
        };
        let fail = |why: &dyn std::fmt::Display| {
            self.switch_node();
            Error::Unavailable(format!("{node}{hint}: {why}"))
        };
        let agent = self.current_agent();
        let mut answer = agent
            .run(agent.configure_request(request).timeout_global(Some(timeout)).build())
            .map_err(|error| fail(&error))?;
        let bytes = answer.body_mut().read_to_vec().map_err(|error| fail(&error))?;
        let json: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let status = answer.status().as_u16();
        let message = json["error"]["message"].as_str();
        // A proxy's own 404 does not say that a session or a service is gone.
        if !json.is_object() || (status != 200 && message.is_none()) {
            return Err(fail(&format!("status {status}, and the answer is not from a Quorate node")));
        }
        let message = message.unwrap_or_default().to_owned();
        match status {
            200 => serde_json::from_value(json).map_err(|error| fail(&error)),
            404 => Err(Error::NotFound(message)),
            // A node that is behind may not know a new token yet.
            400..500 => Err(Error::Refused(fail(&message).to_string())),
            _ => Err(fail(&message)),
        }
    }

    /// Tries each node once.
    pub(crate) fn call_any<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<T, Error> {
        let mut outcome = self.call_node(path, body, timeout);
        for _ in 1..self.urls.len() {
            if matches!(outcome, Err(Error::Unavailable(_) | Error::Refused(_))) {
                outcome = self.call_node(path, body, timeout);
            }
        }
        outcome
    }
}

fn parse_roots(pem: &[u8]) -> Vec<Certificate<'static>> {
    parse_pem(pem)
        .filter_map(|item| if let Ok(PemItem::Certificate(it)) = item { Some(it) } else { None })
        .collect()
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the other provider needs a large C library"
)]
fn make_agent(roots: &[Certificate<'static>]) -> Agent {
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(roots))
        .unversioned_rustls_crypto_provider(rustls::crypto::ring::default_provider().into());
    Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .max_redirects(0)
        .tls_config(tls.build())
        .build()
        .into()
}

/// A name goes into a path as it is.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_name
        .then_some(())
        .ok_or_else(|| Error::Refused(format!("{name:?} is no name; use letters, digits, -, . and _")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_ca_file_is_taken_up_and_an_empty_or_missing_one_is_not() {
        let pem = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let old = pem("b2xk");
        let new = pem("bmV3");
        let file = std::env::temp_dir().join(format!("quorate-sdk-ca-{}.pem", std::process::id()));
        let client = Client::new("127.0.0.1:1", "token", Some(old.as_bytes())).unwrap();
        let client = Client { ca_file: Some(file.clone()), ..client };
        let trusted = || match client.current_agent().config().tls_config().root_certs() {
            RootCerts::Specific(roots) => roots[0].der().to_vec(),
            _ => Vec::new(),
        };
        assert_eq!(trusted(), b"old");
        for text in [new.as_str(), ""] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(trusted(), b"new");
        }
        std::fs::remove_file(&file).unwrap();
    }
}

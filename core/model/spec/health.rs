//! The section `health`: a service's check, if it has one, and how long a start may take.

use core::cell::Cell;
use core::net::Ipv6Addr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ExecutorKind;
use super::field_values::is_default;
use super::ports::{AUTO, port_yaml, read_word};
use super::process::{parse_command, parse_optional};
use crate::document::{
    Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, names_under, quote_shortened, yaml_map, yaml_text,
    yaml_text_list, yaml_text_map, yaml_unquoted,
};
use crate::units::{DAY, Millis};

/// How long an instance may take to become healthy for the first time, unless its file says otherwise.
const DEFAULT_START_PERIOD: Millis = Millis(60_000);
/// How long an instance has to run before it counts as healthy, unless its file or its node says otherwise.
pub const DEFAULT_MIN_UPTIME: Millis = Millis(5_000);
const PROBES: [&str; 4] = ["http", "tcp", "exec", "grpc"];
/// The names that other tools use for probes.
const FOREIGN_PROBES: [&str; 8] =
    ["httpGet", "http_get", "tcpSocket", "tcp_socket", "test", "command", "script", "cmd"];
const MAX_HEADERS: usize = 32;

/// When an instance counts as healthy, and what happens if it is not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthPolicy {
    /// Without a check, a running instance is healthy.
    pub check: Option<HealthCheck>,
    /// How long an instance has to run before it counts as healthy. `None` means the node's default.
    pub min_uptime: Option<Millis>,
    /// True if an instance that fails its check only leaves the catalogue, and is not restarted.
    pub withdraws: bool,
    /// The named port on which a front should serve a certificate for the host names of all services.
    pub certificate_port: Option<String>,
}

impl HealthPolicy {
    /// Only the values that affect a running instance.
    pub(super) fn instance_part(&self) -> Self {
        Self { check: self.check.clone(), certificate_port: self.certificate_port.clone(), ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub probe: HealthProbe,
    pub interval: Millis,
    /// A probe without an answer by then has failed.
    pub timeout: Millis,
    /// This many failures in a row make an instance unhealthy.
    pub failures: u32,
    /// This many successes in a row make it healthy.
    pub successes: u32,
    /// Failures within this time after the start are ignored until the instance first becomes healthy. `None` means the
    /// default.
    pub start_period: Option<Millis>,
    /// The address or name to probe; by default the address that the instance listens on.
    pub host: Option<String>,
    pub http: HttpOptions,
}

impl HealthCheck {
    /// The start period that is in force.
    pub fn start_period(&self) -> Millis {
        self.start_period.unwrap_or(DEFAULT_START_PERIOD)
    }

    /// The longest time from an instance's start until it is either healthy or known to be unhealthy.
    pub fn max_start_time(&self) -> Millis {
        let round = self.interval + self.timeout;
        self.start_period() + Millis(round.0.saturating_mul(u64::from(self.failures)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthProbe {
    /// A GET answered with 2xx or 3xx.
    Http {
        /// The port on the instance's host.
        port: u16,
        /// Starting with a slash.
        path: String,
    },
    /// A TCP connection that is accepted.
    Tcp {
        /// The port on the instance's host.
        port: u16,
    },
    /// A program that exits with 0, run in the instance's folder with its environment.
    Exec { command: Vec<String> },
    /// The standard gRPC health service says SERVING.
    Grpc {
        /// The port on the instance's host.
        port: u16,
        /// The service to check; empty means the whole server.
        service: String,
    },
}

/// The options of an HTTP probe, besides port and path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub tls: bool,
    /// True to accept any certificate.
    #[serde(skip_serializing_if = "is_default")]
    pub tls_skip_verify: bool,
    /// Sent with the request.
    #[serde(skip_serializing_if = "is_default")]
    pub headers: BTreeMap<String, String>,
    /// True to follow redirects and check the final response.
    #[serde(skip_serializing_if = "is_default")]
    pub follow_redirects: bool,
    /// The accepted statuses, as inclusive ranges. Empty means 2xx and 3xx.
    #[serde(skip_serializing_if = "is_default")]
    pub expected_status: Vec<(u16, u16)>,
}

impl HttpOptions {
    /// True if a response with this status counts as healthy.
    pub fn accepts_status(&self, status: u16) -> bool {
        if self.expected_status.is_empty() {
            return (200..400).contains(&status);
        }
        self.expected_status.iter().any(|(low, high)| (*low..=*high).contains(&status))
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("health", "mapping", "", "health: {http: {port: 8080, path: /healthz}}", "Health check of the instances: one probe and its timing").rank(14),
    key("health.http", "mapping", "none", "http: {port: 8080, path: /healthz}", "HTTP probe. It passes when a GET request returns 2xx or 3xx"),
    key("health.http.port", "1 to 65,535, or a name", "the main port", "port: 8080", "Port to probe"),
    key("health.http.path", "path", "`/`", "path: /healthz", "Path to request"),
    key("health.http.scheme", "http or https", "`http`", "scheme: https", "Protocol of the request"),
    key("health.http.headers", "mapping", "none", "headers: {Host: shop.example}", "Headers to send with the request"),
    key("health.http.tls_skip_verify", "true or false", "false", "tls_skip_verify: true", "Accepts any TLS certificate, including a self-signed one"),
    key("health.http.follow_redirects", "true or false", "false", "follow_redirects: true", "Follows redirects and checks the final response"),
    key("health.http.expected_status", "list", "2xx and 3xx", "expected_status: [200, 204]", "Status codes that count as healthy, such as 200, 200-299 or 2xx"),
    key("health.tcp", "mapping", "none", "tcp: {port: 5432}", "TCP probe. It passes when the connection is accepted"),
    key("health.tcp.port", "1 to 65,535, or a name", "the main port", "port: 5432", "Port to probe"),
    key("health.exec", "mapping", "none", "exec: {command: [/usr/bin/check]}", "Command probe. It passes when the command exits with code 0"),
    key("health.exec.command", "list", "required", "command: [/usr/bin/check]", "Program and arguments. For a container, the command runs inside the container"),
    key("health.grpc", "mapping", "none", "grpc: {port: 9000}", "gRPC probe. It passes when the standard health service returns SERVING"),
    key("health.grpc.port", "1 to 65,535, or a name", "the main port", "port: 9000", "Port to probe"),
    key("health.grpc.service", "text", "none", "service: shop.Orders", "gRPC service to check. By default the whole server is checked"),
    key("health.host", "host", "where the instance listens", "host: 10.0.0.1", "Address to probe"),
    key("health.interval", "time", "1s", "interval: 5s", "Time between probes"),
    key("health.timeout", "time", "500ms", "timeout: 2s", "Time after which an unanswered probe fails"),
    key("health.failures", "number", "3", "failures: 5", "Number of consecutive failed probes that make an instance unhealthy"),
    key("health.successes", "number", "1", "successes: 2", "Number of consecutive passed probes that make an instance healthy"),
    key("health.start_period", "time", "1m", "start_period: 5m", "Startup time during which failed probes are ignored. It ends early when the instance becomes healthy"),
    key("health.on_failure", "restart or withdraw", "`restart`", "on_failure: withdraw", "What happens to an unhealthy instance. With withdraw, it keeps running and leaves the catalogue until it is healthy again").rank_last(),
    key("health.certificate_port", "name of a port", "none", "certificate_port: https", "Port on which a proxy serves TLS for the host labels of all services. A certificate that is missing or will soon expire raises an alert").rank_last(),
    key("health.min_uptime", "time", "`service.min_uptime`", "min_uptime: 5s", "Time that an instance must run before it counts as healthy"),
];

/// With `has_ports`, the service declares ports, so a probe may name one or use the main one.
pub(super) fn parse_health(
    field: &Field<'_>,
    executor: Option<ExecutorKind>,
    has_ports: bool,
) -> Option<HealthPolicy> {
    let has_foreign_probe = Cell::new(false);
    let keys = field.list_keys();
    let map = field.parse_fields_with_hints(&keys, |key| {
        has_foreign_probe.set(has_foreign_probe.get() || FOREIGN_PROBES.contains(&key));
        explain_foreign_key(key)
    })?;
    let length = |key, least| parse_optional(map.get(key), |field| field.parse_duration(least..=DAY));
    let count = |key, default| {
        map.get(key).map_or(Some(default), |field| u32::try_from(field.parse_unsigned(1..=1_000)?).ok())
    };
    let min_uptime = length("min_uptime", Millis(0));
    let withdraws = map
        .get("on_failure")
        .map_or(Some(false), |field| field.parse_choice(&[("restart", false), ("withdraw", true)]));
    // A container may have the check of its image.
    let is_container = matches!(executor, Some(ExecutorKind::Docker | ExecutorKind::Podman));
    let given = Vec::from_iter(keys.into_iter().filter(|key| map.get(key).is_some()));
    if !given.is_empty()
        && given.iter().all(|key| *key == "min_uptime" || (is_container && *key == "on_failure"))
    {
        return Some(HealthPolicy {
            min_uptime: min_uptime?,
            withdraws: withdraws?,
            ..HealthPolicy::default()
        });
    }
    let is_misnamed = has_foreign_probe.get() && PROBES.iter().all(|probe| map.get(probe).is_none());
    // The error for the misnamed probe already suggests the right name; also reporting a missing probe would confuse.
    let probe = if is_misnamed { None } else { parse_probe(&map, executor, has_ports) };
    let host = parse_optional(map.get("host"), |field| parse_host(&field));
    let interval = length("interval", Millis(50));
    let timeout = length("timeout", Millis(10));
    let failures = count("failures", 3);
    let successes = count("successes", 1);
    let start_period = length("start_period", Millis(0));
    let certificate_port = parse_optional(map.get("certificate_port"), |field| field.parse_text(256));
    let (probe, http) = probe?;
    let check = HealthCheck {
        probe,
        interval: interval?.unwrap_or(Millis(1_000)),
        timeout: timeout?.unwrap_or(Millis(500)),
        failures: failures?,
        successes: successes?,
        start_period: start_period?,
        host: host?,
        http,
    };
    Some(HealthPolicy {
        check: Some(check),
        min_uptime: min_uptime?,
        withdraws: withdraws?,
        certificate_port: certificate_port?,
    })
}

/// Hints for keys from other orchestrators, and for keys at the wrong nesting level.
fn explain_foreign_key(key: &str) -> Option<(String, String)> {
    let remedy = match key {
        "httpGet" | "http_get" => "write http: {port: 8080, path: /healthz}",
        "tcpSocket" | "tcp_socket" => "write tcp: {port: 5432}",
        "test" | "command" | "script" | "cmd" => "write exec: {command: [program, argument]}",
        "periodSeconds" | "period" | "start_interval" => "write interval: 10s",
        "timeoutSeconds" => "write timeout: 1s",
        "failureThreshold" | "retries" => "write failures: 3",
        "successThreshold" => "write successes: 1",
        "initialDelaySeconds" | "initial_delay" | "grace" | "grace_period" => "write start_period: 30s",
        "min_healthy_time" | "minReadySeconds" => "write min_uptime: 5s",
        _ if names_under(KEYS, "health.http").contains(&key) => {
            return Some((
                format!("{key} belongs to a probe"),
                format!("write http: {{port: 8080, {key}: ..}}"),
            ));
        }
        _ => return None,
    };
    Some((format!("the key {} is unknown", quote_shortened(key)), remedy.to_owned()))
}

fn explain_foreign_http_key(key: &str) -> Option<(String, String)> {
    let remedy = match key {
        "httpHeaders" | "http_headers" => "write headers: {Host: shop.example}",
        "host" => {
            "the address to ask stands under health: {host: 10.0.0.1}, the header under headers: {Host: shop.example}"
        }
        "uri" | "url" => "write path: /healthz",
        "tls" | "ssl" | "https" | "protocol" => "write scheme: https",
        "insecure" | "insecure_skip_verify" | "skip_verify" | "verify" => "write tls_skip_verify: true",
        "redirect" | "redirects" => "write follow_redirects: true",
        "status" | "statuses" | "codes" | "matcher" | "accepted_status" | "expected_statuses"
        | "success_codes" | "expected_codes" => "write expected_status: [200, 204]",
        "method" => "remove it: the probe always uses GET",
        _ => return None,
    };
    Some((format!("the key {} is unknown", quote_shortened(key)), remedy.to_owned()))
}

fn parse_probe(
    map: &Fields<'_>,
    executor: Option<ExecutorKind>,
    has_ports: bool,
) -> Option<(HealthProbe, HttpOptions)> {
    let remedy = "write one of http, tcp, exec and grpc, such as http: {port: 8080, path: /healthz}";
    let given: Vec<_> = PROBES.iter().filter_map(|k| Some((*k, map.get(k)?))).collect();
    let (kind, field) = match given.as_slice() {
        [one] => one,
        [] => return map.as_field().report_error("the health check has no probe", remedy),
        [_, (second, field), ..] => {
            return field.report_error(format!("{second} is one probe too many"), remedy);
        }
    };
    if *kind == "exec" && executor.is_some_and(|kind| !kind.can_run_programs()) {
        return field.report_error(
            "nothing can be run inside of a virtual machine",
            "ask with http, tcp or grpc, or remove health: then running is healthy",
        );
    }
    if *kind == "exec"
        && let Some(host) = map.get("host")
    {
        return host.report_error("an exec probe does not use an address", "remove host");
    }
    let port = |map: &Fields<'_>| match map.get("port") {
        None if has_ports => Some(AUTO),
        Some(field) if has_ports && read_word(&field).is_some() => Some(AUTO),
        Some(field) => field.parse_unsigned(1..=65_535).and_then(|port| u16::try_from(port).ok()),
        None => map.report_missing("port", "write port: 8080"),
    };
    let probe = match *kind {
        "http" => {
            let map = field.parse_fields_with_hints(&field.list_keys(), explain_foreign_http_key)?;
            let path = map.get("path").map_or(Some("/".to_owned()), |field| parse_http_path(&field));
            let port = port(&map);
            let options = parse_http_options(&map);
            return Some((HealthProbe::Http { port: port?, path: path? }, options?));
        }
        "tcp" => HealthProbe::Tcp { port: port(&field.parse_section()?)? },
        "exec" => {
            let map = field.parse_section()?;
            let command = map.require("command", "write command: [program, argument]")?;
            HealthProbe::Exec { command: parse_command(&command)? }
        }
        _ => {
            let map = field.parse_section()?;
            let service = map.get("service").map_or(Some(String::new()), |field| field.parse_text(256));
            HealthProbe::Grpc { port: port(&map)?, service: service? }
        }
    };
    Some((probe, HttpOptions::default()))
}

fn parse_http_path(field: &Field<'_>) -> Option<String> {
    let path = field.parse_text(1_024)?;
    if path.starts_with('/') && path.chars().all(|c| c.is_ascii_graphic()) {
        return Some(path);
    }
    field.report_error(format!("{path:?} is not a path"), "start it with a slash, without blanks")
}

fn parse_http_options(map: &Fields<'_>) -> Option<HttpOptions> {
    let switch = |key| map.get(key).map_or(Some(false), |field| field.parse_bool());
    let scheme = map.get("scheme").map_or(Some(false), |field| {
        field.parse_with(16, "write http or https", |text| match text.to_ascii_lowercase().as_str() {
            "http" => Ok(false),
            "https" => Ok(true),
            _ => Err(format!("{} is not a scheme", quote_shortened(text))),
        })
    });
    let headers = map.get("headers").map_or(Some(BTreeMap::new()), |field| {
        field.parse_pairs(MAX_HEADERS)?.into_iter().map(|(name, value)| parse_header(name, &value)).collect()
    });
    let skip_verify = switch("tls_skip_verify");
    let follow_redirects = switch("follow_redirects");
    let expected_status = map.get("expected_status").map_or(Some(Vec::new()), |field| {
        if !field.is_list() {
            return Some(vec![parse_status(&field)?]);
        }
        field.parse_list(64)?.iter().map(parse_status).collect()
    });
    let tls = scheme?;
    let tls_skip_verify = skip_verify?;
    if tls_skip_verify && !tls {
        let field = map.get("tls_skip_verify")?;
        return field.report_error("there is no certificate without https", "write scheme: https beside it");
    }
    Some(HttpOptions {
        tls,
        tls_skip_verify,
        headers: headers?,
        follow_redirects: follow_redirects?,
        expected_status: expected_status?,
    })
}

pub(crate) fn parse_header(name: &str, value: &Field<'_>) -> Option<(String, String)> {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    if name.is_empty() || name.len() > 256 || !name.chars().all(is_token) {
        let message = format!("{} is not the name of a header", quote_shortened(name));
        return value.report_error(message, "write a name such as Host or Authorization");
    }
    let text = value.parse_text_or_empty(4_096)?;
    if !text.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
        return value.report_error(
            "a header may contain only printable ASCII characters",
            "remove the other characters",
        );
    }
    Some((name.to_owned(), text))
}

/// `200`, `200-299` or `2xx`.
fn parse_status(field: &Field<'_>) -> Option<(u16, u16)> {
    field.parse_with(16, "write statuses such as [200, 204] or [200-299]", |text| {
        let text = text.trim().to_ascii_lowercase();
        let (low, high) = match text.strip_suffix("xx") {
            Some(class) => (format!("{class}00"), format!("{class}99")),
            None => {
                let ends = text.split_once("..").or_else(|| text.split_once('-'));
                let (low, high) = ends.unwrap_or((&text, &text));
                (low.trim().to_owned(), high.trim().to_owned())
            }
        };
        let status = |text: String| text.parse().ok().filter(|status| (100..600).contains(status));
        match (status(low), status(high)) {
            (Some(low), Some(high)) if low <= high => Ok((low, high)),
            _ => Err(format!("{} is not a status", quote_shortened(&text))),
        }
    })
}

fn parse_host(field: &Field<'_>) -> Option<String> {
    let remedy =
        "write an address or a name without a port, such as 10.0.0.1, or remove host to ask where it listens";
    field.parse_with(256, remedy, |text| {
        let host = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let is_name = !host.contains(':') || host.parse::<Ipv6Addr>().is_ok();
        let known = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
        if host.is_empty() || !is_name || !host.chars().all(known) || ["0.0.0.0", "::"].contains(&host) {
            return Err(format!("{} is not a valid host", quote_shortened(text)));
        }
        Ok(host.to_owned())
    })
}

pub(super) fn health_yaml(health: &HealthPolicy, port_name: Option<&str>) -> Option<YamlValue> {
    let mut out = YamlMapBuilder::default();
    if let Some(check) = &health.check {
        let (kind, probe) = probe_yaml(check, port_name);
        out.insert(kind, probe);
        out.insert_if_some("host", check.host.as_ref().map(yaml_text));
        out.insert("interval", yaml_unquoted(check.interval));
        out.insert("timeout", yaml_unquoted(check.timeout));
        out.insert("failures", yaml_unquoted(check.failures));
        out.insert("successes", yaml_unquoted(check.successes));
        out.insert_if_some("start_period", check.start_period.map(yaml_unquoted));
    }
    out.insert_if_some("on_failure", health.withdraws.then(|| yaml_text("withdraw")));
    out.insert_if_some("certificate_port", health.certificate_port.as_ref().map(yaml_text));
    out.insert_if_some("min_uptime", health.min_uptime.map(yaml_unquoted));
    (!out.0.is_empty()).then(|| out.into_value())
}

fn probe_yaml(check: &HealthCheck, port_name: Option<&str>) -> (&'static str, YamlValue) {
    let write_port = |port| port_name.map_or_else(|| port_yaml(port), yaml_text);
    match &check.probe {
        HealthProbe::Http { port, path } => {
            let mut out = YamlMapBuilder::default();
            out.insert("port", write_port(*port));
            out.insert("path", yaml_text(path));
            insert_http_options(&mut out, &check.http);
            ("http", out.into_value())
        }
        HealthProbe::Tcp { port } => ("tcp", yaml_map([("port", write_port(*port))])),
        HealthProbe::Exec { command } => ("exec", yaml_map([("command", yaml_text_list(command))])),
        HealthProbe::Grpc { port, service } => {
            ("grpc", yaml_map([("port", write_port(*port)), ("service", yaml_text(service))]))
        }
    }
}

/// Inserts only the options that differ from their defaults.
fn insert_http_options(out: &mut YamlMapBuilder, options: &HttpOptions) {
    out.insert_if_some("scheme", options.tls.then(|| yaml_text("https")));
    out.insert_flag("tls_skip_verify", options.tls_skip_verify);
    out.insert_flag("follow_redirects", options.follow_redirects);
    out.insert_if_some("headers", (!options.headers.is_empty()).then(|| yaml_text_map(&options.headers)));
    out.insert_list("expected_status", &options.expected_status, |(low, high)| {
        if low == high { yaml_unquoted(low) } else { yaml_text(format!("{low}-{high}")) }
    });
}

#[cfg(test)]
mod tests {
    use super::super::tests::{error, one};
    use super::*;

    fn with(health: &str) -> String {
        format!("name: web\nspec: {{command: [web]}}\nhealth: {health}\n")
    }

    #[test]
    fn a_least_time_alive_needs_no_probe() {
        let spec = one(&with("{min_uptime: 2s}"));
        assert_eq!((spec.health.check, spec.health.min_uptime), (None, Some(Millis(2_000))));
        let spec = one(&with("{min_uptime: 0s, tcp: {port: 1}}"));
        assert_eq!((spec.health.check.is_some(), spec.health.min_uptime), (true, Some(Millis(0))));
        assert!(error(&with("{min_uptime: 2s, interval: 1s}")).message.contains("has no probe"));
    }

    #[test]
    fn an_http_probe_says_how_it_asks_and_what_it_accepts() {
        let spec = one(&with(
            "{host: '[::1]', http: {port: 1, scheme: HTTPS, tls_skip_verify: true, headers: {Host: shop.example}, \
             follow_redirects: true, expected_status: [200, 201-204, 3xx]}}",
        ));
        let check = spec.health.check.clone().unwrap();
        assert!(check.http.tls && check.http.tls_skip_verify && check.http.follow_redirects);
        assert_eq!(
            (check.host.as_deref(), check.http.headers["Host"].as_str()),
            (Some("::1"), "shop.example")
        );
        let accepted: Vec<u16> = [200, 203, 205, 302, 400]
            .into_iter()
            .filter(|status| check.http.accepts_status(*status))
            .collect();
        assert_eq!(accepted, [200, 203, 302]);
        assert_eq!(
            one(&with("{http: {port: 1, expected_status: 200}}")).health.check.unwrap().http.expected_status,
            [(200, 200)]
        );
        assert_eq!(one(&spec.to_yaml()), spec, "{}", spec.to_yaml());
    }

    #[test]
    fn words_of_other_orchestrators_lead_to_the_right_key() {
        for (health, field, remedy) in [
            ("{httpGet: {port: 1}}", "health.httpGet", "write http:"),
            ("{tcp: {port: 1}, initialDelaySeconds: 5}", "health.initialDelaySeconds", "start_period"),
            ("{tcp: {port: 1}, retries: 5}", "health.retries", "failures"),
            ("{test: [CMD, true]}", "health.test", "exec:"),
            ("{http: {port: 1}, tls_skip_verify: true}", "health.tls_skip_verify", "http: {"),
            ("{http: {port: 1, httpHeaders: []}}", "health.http.httpHeaders", "headers:"),
            ("{http: {port: 1, header: {}}}", "health.http.header", "did you mean headers"),
            ("{http: {port: 1, host: a}}", "health.http.host", "headers: {Host"),
            ("{http: {port: 1, tls_skip_verify: true}}", "health.http.tls_skip_verify", "scheme: https"),
            ("{http: {port: 1, scheme: tcp}}", "health.http.scheme", "http or https"),
            ("{http: {port: 1, expected_status: [2000]}}", "health.http.expected_status[0]", "[200, 204]"),
            ("{http: {port: 1, headers: {'a b': c}}}", "health.http.headers.a b", "such as Host"),
            ("{tcp: {port: 1}, host: '0.0.0.0'}", "health.host", "remove host"),
            ("{tcp: {port: 1}, host: 'a:80'}", "health.host", "without a port"),
            ("{exec: {command: [a]}, host: a}", "health.host", "remove host"),
        ] {
            let error = error(&with(health));
            assert_eq!(error.field, field, "{error}");
            assert!(error.remedy.contains(remedy), "{error}");
        }
    }
}

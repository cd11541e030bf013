//! The section `stop`: the signal that asks an instance to stop, and the time that it gets.

use super::ExecutorKind;
use super::field_values::{parse_signal, signal_name};
use crate::document::{Fields, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text, yaml_unquoted};
use crate::units::{DAY, Millis};

/// The default stop signal.
pub(super) const SIGTERM: i32 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopPolicy {
    /// The number of the stop signal.
    pub signal: i32,
    /// True if the file of a container names SIGTERM, which then takes the place of the image's own signal.
    pub names_sigterm: bool,
    /// The instance is killed if it still runs this long after the signal.
    pub grace: Millis,
    /// The grace period after the lease has expired. See `ServiceSpec::isolation_grace`.
    pub isolated_grace: Option<Millis>,
    /// The time from an instance's removal from the catalogue to its stop signal. See `ServiceSpec::linger_time`.
    pub linger: Option<Millis>,
}

impl StopPolicy {
    pub const DEFAULT: Self = Self {
        signal: SIGTERM,
        names_sigterm: false,
        grace: Millis(10_000),
        isolated_grace: None,
        linger: None,
    };

    /// Only the values that affect a running instance.
    pub(super) fn instance_part(self) -> Self {
        Self { signal: self.signal, grace: self.grace, isolated_grace: self.isolated_grace, ..Self::DEFAULT }
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("stop", "mapping", "none", "stop: {signal: SIGTERM, grace: 10s}", "How an instance is stopped").rank(19),
    key("stop.signal", "signal", "`SIGTERM`", "signal: SIGINT", "Signal that asks an instance to stop"),
    key("stop.grace", "time", "10s", "grace: 30s", "Time between the stop signal and SIGKILL. The cluster setting stop.max_grace is the maximum"),
    key("stop.isolated_grace", "time", "`stop.grace`; at most 2s with an address or a primary; 0s for low priority", "isolated_grace: 0s", "Grace period on a node whose lease has expired. A failover waits for it, so a shorter one is quicker"),
    key("stop.linger", "time", "1s for several instances with a port, up to 2s for one behind the front, else 0s", "linger: 5s", "Time that an instance keeps serving after it is removed from the service catalogue, before it is stopped"),
];

pub(super) fn parse_stop_policy(map: &Fields<'_>, executor: Option<ExecutorKind>) -> Option<StopPolicy> {
    let defaults = StopPolicy::DEFAULT;
    let Some(field) = map.get("stop") else { return Some(defaults) };
    let map = field.parse_section()?;
    let remedy = "write a name such as SIGTERM or a number from 1 to 64";
    let signal = map.get("signal").map_or(Some(defaults.signal), |field| {
        let signal = field.parse_with(32, remedy, parse_signal)?;
        if signal != defaults.signal && executor.is_some_and(|kind| !kind.can_run_programs()) {
            return field.report_error(
                "a virtual machine takes no signals: it is asked to shut down by ACPI",
                "remove signal, or write SIGTERM",
            );
        }
        Some(signal)
    });
    let grace = map.get("grace").map_or(Some(defaults.grace), |field| field.parse_duration(Millis(0)..=DAY));
    let linger = map.get("linger").and_then(|field| field.parse_duration(Millis(0)..=Millis(300_000)));
    let policy = StopPolicy { signal: signal?, grace: grace?, linger, ..defaults };
    let isolated_grace = map.get("isolated_grace").and_then(|field| {
        let grace = field.parse_duration(Millis(0)..=DAY)?;
        if grace > policy.grace {
            let message = format!("{grace} is longer than stop.grace, which is {}", policy.grace);
            return field.report_error(message, "shorten it, or raise stop.grace");
        }
        Some(grace)
    });
    let is_container = matches!(executor, Some(ExecutorKind::Docker | ExecutorKind::Podman));
    let names_sigterm = is_container && map.get("signal").is_some() && policy.signal == SIGTERM;
    Some(StopPolicy { names_sigterm, isolated_grace, ..policy })
}

pub(super) fn stop_yaml(policy: StopPolicy, takes_signal_of_image: bool) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    if !takes_signal_of_image {
        out.insert("signal", yaml_text(signal_name(policy.signal)));
    }
    out.insert("grace", yaml_unquoted(policy.grace));
    out.insert_if_some("isolated_grace", policy.isolated_grace.map(yaml_unquoted));
    out.insert_if_some("linger", policy.linger.map(yaml_unquoted));
    out.into_value()
}

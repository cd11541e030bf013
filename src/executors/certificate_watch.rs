//! Asks a front for the certificate of each host name, if its service has `health.certificate_port`. The result never
//! affects the instance's health: a restart would not bring a certificate, and would cut off all other names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_host::certificate_validity::read_validity;
use quorate_host::ports::{InstanceLogQuery, InstanceLogStart};
use quorate_host::system::{boot_now, wall_now};
use quorate_model::certificates::{
    CertificateState, CertificateValidity, CertificatesReport, NameCertificate,
};
use quorate_model::front::{FrontProblem, OWN_FOLDER};
use quorate_model::routes::{choose_sample_name, is_wildcard};
use quorate_model::spec::HealthCheck;
use quorate_model::text::clean_line;
use quorate_model::units::{BootMs, Millis};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::health_probe::ProbeTarget;
use crate::instances::{Instances, InstancesShared};
use crate::probe_address::ProbeAddress;
use crate::probe_tls::fetch_certificate;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which a valid certificate is not asked for again.
const RECHECK_INTERVAL: Millis = Millis(60_000);
const MAX_OUTPUT_BYTES: usize = 1024 * 1024;
const MAX_FAILURE_CHARACTERS: usize = 400;

impl Instances {
    /// Sets the names that a front on this node should have certificates for. Without a front, `list_names` is not called.
    pub fn expect_certificates(&self, list_names: impl FnOnce() -> BTreeSet<String>) {
        let has_front = self.shared.lock_inventory().runs.values().any(|run| run.certificate_task.is_some());
        let names = if has_front { list_names() } else { BTreeSet::new() };
        self.shared.lock_inventory().host_names = names;
    }
}

struct WatchedName {
    /// When the front first answered for this name.
    since: BootMs,
    /// `None` if the front may have got another certificate since it was last asked.
    asked_at: Option<BootMs>,
    served: Option<CertificateValidity>,
}

impl WatchedName {
    fn is_due(&self, now: BootMs) -> bool {
        let Some((validity, asked_at)) = self.served.zip(self.asked_at) else { return true };
        // A renewal has to be seen well before the old certificate would count as expiring.
        let interval = RECHECK_INTERVAL.min(Millis(validity.lifetime().0 / 20));
        now.duration_since(asked_at) >= interval
            || CertificateState::of_served(validity, wall_now()).is_trouble()
    }
}

#[derive(Default)]
struct WatchedNames {
    names: BTreeMap<String, WatchedName>,
    /// Why the last order for a name has failed, since its certificate last changed.
    failures: BTreeMap<String, String>,
}

impl WatchedNames {
    async fn ask_front(&mut self, address: &ProbeAddress, wanted: &BTreeSet<String>) {
        for name in wanted {
            let now = boot_now();
            if self.names.get(name).is_some_and(|known| !known.is_due(now)) {
                continue;
            }
            // A front that does not answer is a matter for its health check, and says nothing about a certificate.
            let asked = async {
                let (stream, _) = address.connect().await.ok()?;
                Some(fetch_certificate(stream, &choose_sample_name(name)).await)
            };
            let Ok(Some(answer)) = timeout(HANDSHAKE_TIMEOUT, asked).await else { return };
            let Ok(certificate) = answer else { continue };
            let served = certificate.and_then(|der| read_validity(&der).ok());
            let known =
                self.names.entry(name.clone()).or_insert(WatchedName { since: now, asked_at: None, served });
            if known.served != served {
                self.failures.remove(name);
            }
            (known.asked_at, known.served) = (Some(now), served);
        }
    }

    /// `problems` are those that the front has reported itself.
    fn to_report(&self, problems: &[FrontProblem]) -> CertificatesReport {
        let judge = |(name, known): (&String, &WatchedName)| {
            let failure = explain_failure(problems, name).or_else(|| self.failures.get(name).cloned());
            let state = match known.served {
                Some(validity) => CertificateState::of_served(validity, wall_now()),
                None => {
                    CertificateState::of_absent(boot_now().duration_since(known.since), failure.is_some())
                }
            };
            NameCertificate { state, name: name.clone(), failure: failure.filter(|_| state.is_trouble()) }
        };
        CertificatesReport::new(self.names.iter().map(judge).collect())
    }
}

fn explain_failure(problems: &[FrontProblem], wanted: &str) -> Option<String> {
    if is_wildcard(wanted) {
        return Some(
            "a wildcard needs a certificate of your own, because the front cannot order one".to_owned(),
        );
    }
    problems.iter().find_map(|problem| match problem {
        FrontProblem::OrderFailed { name, reason } if name == wanted => Some(reason.clone()),
        FrontProblem::CopyFailed { .. } => Some(problem.to_string()),
        _ => None,
    })
}

/// When each of the operator's own certificates was last written.
async fn read_own_stamps(target: &ProbeTarget) -> Vec<Option<SystemTime>> {
    let folder = target.layout.instance_dir(&target.run.instance.slot).join(OWN_FOLDER);
    let mut stamps = Vec::new();
    for secret in target.start.spec.front.iter().flat_map(|front| &front.certificates) {
        let file = tokio::fs::metadata(folder.join(format!("{secret}.pem"))).await;
        stamps.push(file.and_then(|file| file.modified()).ok());
    }
    stamps
}

/// Runs until the run's entry is removed from the inventory.
pub(super) async fn watch_certificates(
    shared: Arc<InstancesShared>,
    target: ProbeTarget,
    check: HealthCheck,
    port: u16,
) {
    let ProbeTarget { run, start, listeners, .. } = &target;
    let mut watched = WatchedNames::default();
    let mut unread = InstanceLogStart::Run(run.instance.token);
    let mut own_stamps = Vec::new();
    loop {
        // This comes before the pause, in which the front reads a replaced file.
        let stamps = read_own_stamps(&target).await;
        if stamps != own_stamps {
            own_stamps = stamps;
            watched.names.values_mut().for_each(|known| known.asked_at = None);
        }
        sleep(ROUND_INTERVAL).await;
        let wanted = shared.lock_inventory().host_names.clone();
        if let Ok(address) =
            ProbeAddress::find(&start.spec.workload, &check, port, listeners, &start.host).await
        {
            watched.ask_front(&address, &wanted).await;
        }
        let query = InstanceLogQuery { from: unread, max_bytes: MAX_OUTPUT_BYTES };
        // A Caddy that runs without the key `front` tells its failures only in its output. If the guard does not
        // answer, the next round reads the same output.
        if start.spec.front.is_none()
            && let Ok(chunk) = shared.guard.read_logs(run.instance.slot.clone(), query).await
        {
            // An incomplete last line is read again, unless it fills the whole chunk.
            let last_break = chunk.bytes.iter().rposition(|byte| *byte == b'\n');
            let length = last_break.map_or(chunk.bytes.len(), |at| at + 1);
            watched
                .failures
                .extend(chunk.bytes[..length].split(|byte| *byte == b'\n').filter_map(read_failure));
            unread = InstanceLogStart::Offset(chunk.start + length as u64);
        }
        watched.names.retain(|name, _| wanted.contains(name));
        watched.failures.retain(|name, _| wanted.contains(name));
        let mut inventory = shared.lock_inventory();
        let Some(observed) = inventory.runs.get_mut(run) else { return };
        let report =
            (!watched.names.is_empty()).then(|| Box::new(watched.to_report(&observed.front_problems)));
        if observed.certificates != report {
            observed.certificates = report;
            shared.notify_change();
        }
    }
}

/// The fields that Caddy logs when an issuer has failed for a name.
#[derive(Deserialize)]
struct FailedOrderLine {
    logger: String,
    identifier: String,
    error: String,
}

/// Returns the name and the reason, if this line of output reports a failed order.
fn read_failure(line: &[u8]) -> Option<(String, String)> {
    let FailedOrderLine { logger, identifier, error } = serde_json::from_slice(line).ok()?;
    // Other loggers report single challenges, after which the order may still succeed.
    let is_order = ["tls.obtain", "tls.renew"].contains(&logger.as_str());
    is_order.then(|| (identifier, clean_line(&error).chars().take(MAX_FAILURE_CHARACTERS).collect()))
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn the_validity_is_read_in_both_forms_of_time() {
        let mut parameters = rcgen::CertificateParams::new(["shop.example".to_owned()]).unwrap();
        // Years from 2050 on have another encoding.
        parameters.not_before = rcgen::date_time_ymd(2020, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(2060, 1, 1);
        let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let wanted =
            CertificateValidity { from: WallMs(1_577_836_800_000), until: WallMs(2_840_140_800_000) };
        assert_eq!(read_validity(certificate.der()).unwrap(), wanted);
        assert!(read_validity(&certificate.der()[..100]).is_err());
    }

    #[test]
    fn a_reported_order_is_trouble_at_once_and_for_its_name_alone() {
        let watch =
            |name: &str| (name.to_owned(), WatchedName { since: boot_now(), asked_at: None, served: None });
        let watched =
            WatchedNames { names: ["a.example", "b.example"].map(watch).into(), failures: BTreeMap::new() };
        let failed =
            FrontProblem::OrderFailed { name: "b.example".to_owned(), reason: "no route".to_owned() };
        let report = watched.to_report(&[failed]);
        assert_eq!((report.troubled, report.worst[0].name.as_str()), (1, "b.example"));
        assert_eq!(report.worst[0].failure.as_deref(), Some("no route"));
    }

    #[test]
    fn only_a_failed_order_gives_a_reason() {
        let line = |logger: &str| {
            format!(r#"{{"level":"error","logger":"{logger}","identifier":"a.example","error":"no\nroute"}}"#)
        };
        let failure = Some(("a.example".to_owned(), "no route".to_owned()));
        assert_eq!(read_failure(line("tls.renew").as_bytes()), failure);
        assert_eq!(read_failure(line("http.acme_client").as_bytes()), None);
        assert_eq!(read_failure(b"plain text"), None);
    }
}

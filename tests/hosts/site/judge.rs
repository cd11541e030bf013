//! Holds what Quorate says against what the client gets. Every test on the site ends with the first of these rules.
//!
//! 1. Once a service has failed the client for 30 s, no host says `HEALTHY`.
//! 2. A service that `what-if` expects to outlive a host does so, in about the time that it names.

use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::wait::await_within;
use quorate_state::plan_report::{JointLoss, NodeLoss};

use super::outcome::{Answer, Service};
use super::{PATIENCE, Site};
use crate::hosts::fleet::HOSTS;

pub const TIME_TO_NOTICE_MS: u64 = 30_000;
/// A forecast ends with the start of a program, which then needs a while on a shared machine.
const WARM_UP: Duration = Duration::from_secs(45);

/// Returns one line for each outage that a host has called healthy.
pub fn list_false_health(answers: &[Answer]) -> Vec<String> {
    let mut faults = Vec::new();
    for service in Service::ALL.into_iter().filter(|service| *service != Service::Control) {
        let mut served_at = answers.iter().find(|answer| answer.service == service).map(|first| first.sent);
        // A request may hang, so the status is taken from the answers of all services.
        for answer in answers {
            if answer.service == service && answer.error.is_none() {
                served_at = Some(answer.ended);
            } else if answer.status.iter().any(|word| word == "HEALTHY")
                && let Some(since) = served_at.take_if(|at| answer.ended >= *at + TIME_TO_NOTICE_MS)
            {
                let seconds = (answer.ended - since) / 1_000;
                faults.push(format!(
                    "{service:?} had failed for {seconds} s, and the hosts said {:?}",
                    answer.status
                ));
            }
        }
    }
    faults
}

/// The time within which the service is to be back, or `None` if the forecast admits an outage.
pub fn find_promise(loss: &NodeLoss, service: Service) -> Option<Duration> {
    let prefix = match service {
        Service::Control => return None,
        // Its other replicas go on serving.
        Service::Web => return Some(Duration::ZERO),
        Service::Notes => "notes",
        Service::Blog => "blog",
        Service::Front => "front",
        Service::Db | Service::Commits => "db",
    };
    let mut lost = loss.instances.iter().filter(|instance| instance.slot.starts_with(prefix));
    let slowest = lost.clone().filter_map(|instance| instance.back_in_ms).max().unwrap_or_default();
    (!loss.costs_quorum && lost.all(|instance| instance.is_replaced()))
        .then(|| Duration::from_millis(slowest.0))
}

impl Site {
    pub fn forecast_death(&self, host: usize) -> NodeLoss {
        let ask = || self.fleet.json((host + 1) % HOSTS, &["what-if", &self.fleet.hosts[host].name]);
        serde_json::from_value::<JointLoss>(await_within(PATIENCE, "a forecast", ask)).unwrap().loss
    }

    /// Cuts the host's power and leaves it off. Returns the promises that were broken.
    pub fn kill_as_foretold(&mut self, host: usize, loss: &NodeLoss) -> Vec<String> {
        self.act(&format!("note host {} loses its power", host + 1));
        self.fleet.cut_power(host);
        let died = wall_now().0;
        let began = Instant::now();
        let mut faults = Vec::new();
        for service in self.list_services() {
            let Some(promised) = find_promise(loss, service) else { continue };
            let back = await_within(PATIENCE, "a service is back or overdue", || {
                let is_served = |it: &Answer| it.service == service && it.sent >= died && it.error.is_none();
                match self.read_answers(died).into_iter().find(is_served) {
                    None if began.elapsed() < promised + WARM_UP => Err(format!("{service:?} is down")),
                    first => Ok(first.map(|answer| Duration::from_millis(answer.ended - died))),
                }
            });
            let line = format!(
                "without host {}, {service:?} was promised in {promised:.0?}, and took {back:.0?}",
                host + 1
            );
            println!("  {line}");
            faults.extend(back.is_none_or(|back| back > promised + WARM_UP).then_some(line));
        }
        faults
    }
}

#[test]
fn the_judge_objects_only_to_health_in_a_long_outage() {
    let count_faults = |seconds: u64, word: &str| {
        let answer = |second: u64| Answer {
            service: Service::Front,
            host: None,
            sent: second * 1_000,
            ended: second * 1_000,
            error: (1..=seconds).contains(&second).then(String::new),
            status: vec!["DEGRADED".to_owned(), word.to_owned()],
        };
        list_false_health(&Vec::from_iter((0..60).map(answer))).len()
    };
    assert_eq!(
        [count_faults(29, "HEALTHY"), count_faults(40, "HEALTHY"), count_faults(40, "DOWN")],
        [0, 1, 0]
    );
}

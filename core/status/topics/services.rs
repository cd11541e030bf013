//! The status lines of services and jobs that need attention while their nodes answer.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::ExitKind;
use quorate_view::{
    ClusterView, DataCopyKind, DataView, Health, InstanceState, InstanceView, ProblemKind, ServiceView,
    Severity, SiteCause, SiteView, VerdictWord,
};

use super::elections::word_election;
use super::gone_hosts::{advise_moving_pin, advise_restore, word_gone_members};
use super::hosts::word_remedy;
use crate::damage::Damage;
use crate::fitted_text::{FittedText, NARROWEST_LINE, cut_to_width, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::phrases::{capitalize, count_noun, format_share, format_span, quote_text};
use crate::remedy::{Remedy, RemedySubject};
use crate::trouble::{is_down, list_ailing_instances, runs_twice};

#[derive(Debug, Clone)]
pub(crate) enum ServiceTopic {
    SilentGuard(NodeId, Damage),
    FailingOn(NodeId, Damage),
    NoRoom(Damage),
    Restarting(Damage),
    /// A service has no primary.
    Election(ServiceName),
    /// A service with a cause of its own.
    Single(ServiceName),
    Job(ServiceName),
}

/// True if a service has no primary, and that is not part of a planned change. Members that were never placed elect nobody.
pub(crate) fn lacks_primary(service: &ServiceView) -> bool {
    service.verdict.level == Severity::Critical
        && service
            .primary
            .as_ref()
            .is_some_and(|it| it.instance.is_none() && (it.term > 0 || !service.nodes.is_empty()))
}

fn word_site(
    narrator: &Narrator<'_>,
    state: &'static str,
    name: &ServiceName,
    site: &SiteView,
) -> StatusLines {
    let host = quote_text(&site.name);
    let sentence = quote_text(&site.sentence);
    let share = site.failed_percent.unwrap_or(100);
    let (happened, advice) = if site.cause == Some(SiteCause::Certificate) {
        (
            forms!["Visitors refuse the certificate of {host}.", "Visitors refuse a certificate."],
            advise_asking_why(narrator, name),
        )
    } else {
        let advice = match &site.rollback {
            Some(project) => {
                narrator.advise(&Remedy::RollBack(project.clone()), "undo that release", "undo it")
            }
            None => narrator.advise(
                &Remedy::Logs(name.clone()),
                &format!("read the output of {name}"),
                "read its output",
            ),
        };
        (forms!["{host}: {share} % of requests fail.", "{share} % of a site's requests fail."], advice)
    };
    let cost = match &site.preceded_by {
        Some(what) => {
            let what = quote_text(what);
            forms!["That began {what}.", "{name} runs, but it fails its visitors.", "Visitors are affected."]
        }
        None => forms!["{name} runs, but it fails its visitors.", "Visitors are affected."],
    };
    // The second line has what came before.
    let whole =
        if site.preceded_by.is_none() { forms!["{name}: {sentence}."] } else { FittedText::default() };
    narrator.lines(state, whole.or(happened), cost, advice)
}

impl ServiceTopic {
    /// Returns `None` if the view lacks the subject.
    pub fn word(&self, narrator: &Narrator<'_>) -> Option<StatusLines> {
        let state = |damage: &Damage| if damage.down.is_empty() { "DEGRADED" } else { "DOWN" };
        Some(match self {
            Self::SilentGuard(node, damage) => narrator.lines(
                state(damage),
                forms![
                    "{node} answers, but its guard or an engine does not.",
                    "A node answers, but its guard or an engine does not.",
                ],
                damage.word(),
                forms!["Check the host of {node}.", "Check that host."]
                    .followed_by(&narrator.ask_about_node(node)),
            ),
            Self::FailingOn(node, damage) => {
                let services = count_noun(damage.down.len() + damage.degraded.len(), "service");
                let worst = damage.worst()?;
                let logs =
                    narrator.point_to(&Remedy::Logs(worst.clone()), &format!("read the output of {worst}"));
                narrator.lines(
                    state(damage),
                    forms![
                        "The instances of {services} fail on {node}.",
                        "The instances of {services} fail on one node."
                    ],
                    damage.word(),
                    forms!["Check the host of {node}.", "Check that host."].followed_by(&logs),
                )
            }
            Self::NoRoom(damage) => {
                let worst = damage.worst()?;
                let count = damage.down.len() + damage.degraded.len();
                let counted = count_noun(count, "service");
                let whom = if count == 1 { worst.to_string() } else { counted.clone() };
                let why = Remedy::Why(RemedySubject::Service(worst.clone()));
                let pin = narrator.find_service(worst).and_then(|service| service.spec.find_pin());
                let mut waits = list_ailing_instances(narrator.view, worst).flat_map(|it| &it.waiting);
                let advice = if waits.any(|wait| wait.own_port_taken) {
                    forms![
                        "A fixed port allows one instance on each node: ask for fewer replicas, set `port: auto`, or add a node.",
                        "Ask for fewer replicas, set `port: auto`, or add a node.",
                    ]
                } else if let Some(pin) = pin {
                    let repair = if narrator.find_node(&pin).is_some() {
                        "make it fit there"
                    } else {
                        "let that node join"
                    };
                    forms![
                        "{worst} may only run on {pin}: {repair}, or deploy it for another node.",
                        "It may only run on one node: {repair}.",
                    ]
                } else {
                    forms!["Make room, or add a node."]
                };
                narrator.lines(
                    "STUCK",
                    forms!["No node fits an instance of {whom}.", "No node fits an instance of {counted}."],
                    damage.word(),
                    advice.followed_by(&narrator.point_to(&why, "see what each lacks")),
                )
            }
            Self::Restarting(damage) => {
                let services = count_noun(damage.down.len() + damage.degraded.len(), "service");
                let advice = forms!["Wait until they are healthy."]
                    .followed_by(&narrator.ask_about_service(damage.worst()?));
                narrator.lines(
                    "RESTARTING",
                    forms!["Instances of {services} are starting again."],
                    damage.word(),
                    advice,
                )
            }
            Self::Election(name) => word_election(narrator, narrator.find_service(name)?),
            Self::Single(name) => word_service(narrator, narrator.find_service(name)?),
            Self::Job(name) => word_job(narrator, name)?,
        })
    }
}

/// Says how much of a service still runs.
pub(crate) fn word_health(service: &ServiceView) -> FittedText {
    let name = &service.name;
    let healthy = format_share(service.replicas.healthy.into(), service.replicas.wanted.into());
    match service.replicas.healthy {
        0 if service.replicas.wanted > 0 => forms!["{name} is down.", "The service is down."],
        _ => forms![
            "{name} still serves: {healthy} instances are healthy.",
            "{healthy} instances are healthy."
        ],
    }
}

/// Returns the instance of a service that has failed or is unhealthy.
pub(crate) fn find_failing_instance<'a>(
    view: &'a ClusterView,
    service: &ServiceName,
) -> Option<&'a InstanceView> {
    list_ailing_instances(view, service).find(|instance| {
        instance.observed
            && (instance.state == InstanceState::Failed
                || instance.health == Health::Unhealthy
                || instance.restarts > 0)
    })
}

/// The cause of such a failure lies with the node, and the instance's output says nothing about it.
fn has_lost_lease(instance: &InstanceView) -> bool {
    !(instance.state == InstanceState::Running && instance.health == Health::Unhealthy)
        && instance.exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::LeaseExpired)
}

fn word_pause(instance: &InstanceView) -> FittedText {
    let slot = &instance.slot;
    let placed = instance.node.as_ref().map(|node| format!("{slot} is paused on {node}."));
    FittedText::new(placed).or(forms!["{slot} is paused.", "A virtual machine is paused."])
}

/// Says how an instance fails, with its last words if they fit.
pub(crate) fn word_failure(instance: &InstanceView) -> FittedText {
    let slot = &instance.slot;
    let place = instance.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    if let Some(why) = instance.pause_reason.as_deref().map(quote_text) {
        return forms!["{slot} is paused{place}: {why}."].or(word_pause(instance));
    }
    let is_unhealthy = instance.state == InstanceState::Running && instance.health == Health::Unhealthy;
    let how = match &instance.exit {
        _ if is_unhealthy => "fails its health check".to_owned(),
        Some(exit) if exit.oom => "ran out of memory".to_owned(),
        // The exit code of an instance that Quorate ended says nothing about the cause.
        Some(exit) if exit.kind == ExitKind::LeaseExpired => "was killed when the lease ran out".to_owned(),
        Some(exit) if exit.kind == ExitKind::Unhealthy => {
            "was killed for failing its health check".to_owned()
        }
        Some(exit) if matches!(exit.kind, ExitKind::Stopped | ExitKind::Killed) => "was stopped".to_owned(),
        Some(exit) => match (exit.code, exit.signal) {
            (Some(code), _) => format!("exited with code {code}"),
            (None, Some(signal)) => format!("was killed by signal {signal}"),
            (None, None) => "has ended".to_owned(),
        },
        None => "could not start".to_owned(),
    };
    let said = if is_unhealthy { Some(&instance.health_detail) } else { instance.output.last() };
    let said = said.map(|text| quote_text(text)).filter(|text| !text.is_empty() && !has_lost_lease(instance));
    FittedText::new(said.map(|said| format!("{slot} {how}{place}: {said}.")))
        .or(forms!["{slot} {how}{place}.", "An instance {how}."])
}

fn word_service(narrator: &Narrator<'_>, service: &ServiceView) -> StatusLines {
    let name = &service.name;
    let is_down = is_down(service) && !runs_twice(service);
    let state = if is_down { "DOWN" } else { "DEGRADED" };
    let data = || narrator.view.data_of(name);
    let find_problem = |kind: ProblemKind| service.problems.iter().find(|problem| problem.kind == kind);
    let failing = find_failing_instance(narrator.view, name);
    // A service of a stack is down for the stack's data, and the choice is made there.
    let of_stack = service.spec.stack_owner().into_iter().flat_map(|owner| narrator.view.data_of(owner));
    let of_owner = service.spec.stack_owner().into_iter().flat_map(|owner| narrator.view.data_of(owner));
    let reverted = data().chain(of_stack).find(|data| data.is_reverted() && data.choice.is_none());
    let mut lines = if let Some(data) = reverted {
        word_reverted_data(narrator, state, data)
    } else if let Some((cause, advice)) = is_down.then(|| word_gone_members(narrator, service)).flatten() {
        let happened = forms!["{name} takes no writes.", "A service takes no writes."].followed_by(&cause);
        let cost = forms!["Too few members are left to confirm a write."];
        narrator.lines(state, happened, cost, advice.followed_by(&narrator.ask_about_service(name)))
    } else if let Some(advice) = advise_moving_pin(narrator, service) {
        let happened = forms![
            "{name} may only run on a node that is gone.",
            "A service may only run on a node that is gone."
        ];
        narrator.lines(state, happened, word_health(service), advice)
    } else if let Some(data) = data().chain(of_owner).find(|data| data.waits && is_down) {
        word_unreachable_data(narrator, data)
    } else if let Some(instance) = failing
        && let Some(why) = &instance.pause_reason
    {
        let why = capitalize(&quote_text(why));
        let advice = forms!["{why}."].or(advise_asking_why(narrator, name));
        narrator.lines(state, word_pause(instance), word_health(service), advice)
    } else if let Some(site) = service.find_troubled_site() {
        word_site(narrator, state, name, site)
    } else if let Some(instance) = failing {
        let advice = match instance.node.as_ref().filter(|_| has_lost_lease(instance)) {
            Some(node) => {
                forms!["Wait until it has started again."].followed_by(&narrator.ask_about_node(node))
            }
            None => narrator.advise(
                &Remedy::Logs(name.clone()),
                &format!("read the output of {name}"),
                "read its output",
            ),
        };
        narrator.lines(state, word_failure(instance), word_health(service), advice)
    } else if let Some(repeats) = find_problem(ProblemKind::RepeatedExits).filter(|_| !is_down) {
        let cause = quote_text(&repeats.cause);
        let count = repeats.count.unwrap_or_default();
        narrator.lines(
            "UNSTABLE",
            forms!["{cause}.", "{name} has failed {count} times.", "A service has failed {count} times."],
            forms!["It runs now. This warning ends if it keeps running."],
            advise_asking_why(narrator, name),
        )
    } else if let Some(data) = data().find(|data| data.find_unaccepted_loss().is_some() && !is_down) {
        word_displaced_data(narrator, data)
    } else {
        let mut start = None;
        let (plain, cost) = match service.verdict.word {
            VerdictWord::Exposed => {
                ("lacks a recent standby copy", forms!["If its node died now, it could lose more writes."])
            }
            VerdictWord::NoWrites | VerdictWord::NoPrimary => {
                ("takes no writes", forms!["Its clients wait or fail when they write."])
            }
            VerdictWord::Misplaced => ("runs against a placement rule", word_health(service)),
            _ if service.addresses.iter().any(|address| address.trouble.is_some()) => {
                ("has trouble with its address", forms!["Its clients may not reach it."])
            }
            _ if find_problem(ProblemKind::SecondCopy).is_some() => {
                ("may be running twice", forms!["Quorate cannot reach the old copy to stop it."])
            }
            _ if find_problem(ProblemKind::StrayUnit).is_some() => {
                ("runs outside the cluster", forms!["Quorate will not stop that copy, or start another."])
            }
            _ if service.replicas.healthy > 0 && find_problem(ProblemKind::NoAnswer).is_some() => {
                ("does not answer other nodes", forms!["It runs, but its clients probably get no answer."])
            }
            _ if !is_down && find_problem(ProblemKind::FailedRequests).is_some() => {
                ("fails requests", forms!["It runs, but its visitors get errors."])
            }
            _ if !is_down && find_problem(ProblemKind::UnfitStandby).is_some() => {
                ("could not fail over", forms!["It runs, but would stay down if its node died."])
            }
            _ if service.spec.health.certificate_port.is_some()
                && service.replicas.healthy >= service.replicas.wanted =>
            {
                // The count of healthy instances explains nothing here, and an issuer's error fits on no line.
                let whole = format!("{name}: {}.", quote_text(&service.verdict.sentence));
                start = Some(cut_to_width(&whole, NARROWEST_LINE));
                ("needs attention", word_health(service))
            }
            _ => (if is_down { "does not run" } else { "needs attention" }, word_health(service)),
        };
        let sentence = quote_text(&service.verdict.sentence);
        let worst = service.problems.first();
        let cause = FittedText::new(worst.map(|problem| format!("{}.", quote_text(&problem.cause))));
        let why = worst.map(word_remedy).unwrap_or_default().or(advise_asking_why(narrator, name));
        narrator.lines(
            state,
            forms!["{name}: {sentence}."]
                .or(cause)
                .or(FittedText::new(start))
                .or(forms!["{name} {plain}.", "A service {plain}."]),
            cost,
            why,
        )
    };
    if let Some(change) = find_problem(ProblemKind::SuspectChange) {
        let cause = quote_text(&change.cause);
        let suspect = forms![
            "{cause}.",
            "{name} fails after its last change.",
            "A service fails after its last change."
        ];
        lines.cost = lines.cost.followed_by(&std::mem::replace(&mut lines.happened, suspect));
        let logs = narrator.point_to(&Remedy::Logs(name.clone()), "read its output");
        lines.advice = narrator
            .advise(&Remedy::RollBack(name.clone()), "undo that change", "undo it")
            .followed_by(&logs);
    }
    lines.advice = lines.advice.followed_by(&narrator.quote_runbook(name.as_str()));
    lines
}

/// The node with the data answers, or has left, but the instance cannot use them.
fn word_unreachable_data(narrator: &Narrator<'_>, data: &DataView) -> StatusLines {
    let name = narrator.name_slot(&data.instance);
    let reason = data
        .wait_reason
        .as_deref()
        .map(|reason| format!("{name} waits for its data: {}.", quote_text(reason)));
    let happened =
        FittedText::new(reason).or(forms!["{name} waits for its data.", "An instance waits for its data."]);
    if let Some(advice) = advise_restore(narrator, data) {
        let cost = forms!["Its newest data are gone. A backup lacks the writes since it was made."];
        return narrator.lines("DOWN", happened, cost, advice);
    }
    narrator.lines(
        "DOWN",
        happened,
        forms!["It stays down until they are back, or you choose other data."],
        narrator.advise(
            &Remedy::ChooseData(data.instance.clone()),
            &format!("choose the data of {name}"),
            "choose its data",
        ),
    )
}

fn word_reverted_data(narrator: &Narrator<'_>, state: &'static str, data: &DataView) -> StatusLines {
    let name = narrator.name_slot(&data.instance);
    let slot = || data.instance.clone();
    let place = data.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let happened = forms![
        "The data of {name}{place} went back to an earlier state, as from a snapshot.",
        "The data of {name} went back to an earlier state.",
        "The data of an instance went back to an earlier state."
    ];
    let choose = narrator.advise(
        &Remedy::ChooseData(slot()),
        &format!("choose the data of {name}"),
        "choose its data",
    );
    let newer = data
        .other_copies()
        .find(|copy| copy.kind == DataCopyKind::Standby && copy.reachable && !copy.suspect);
    let Some(node) = newer.map(|copy| &copy.node) else {
        let cost = forms![
            "It will not start on them unless you choose that. No sound standby copy is in reach now.",
            "It will not start on them unless you choose that."
        ];
        return narrator.lines(state, happened, cost, choose);
    };
    let cost = forms![
        "It waits for your choice. The standby copy on {node} is newer, and is kept.",
        "It waits for your choice. Its newer standby copy is kept."
    ];
    let take =
        narrator.point_to(&Remedy::UseCopy(slot(), node.clone()), "lose only the writes after that copy");
    let keep = narrator.point_to(&Remedy::KeepData(slot()), "lose all since the snapshot");
    narrator.lines(state, happened, cost, take.always_followed_by(&keep).or(choose))
}

fn word_displaced_data(narrator: &Narrator<'_>, data: &DataView) -> StatusLines {
    let name = narrator.name_slot(&data.instance);
    let left = data.find_unaccepted_loss();
    let place = left.map(|left| format!("on {}", left.node)).unwrap_or_default();
    // A restore is deliberate, and what it replaced is often on the node where the instance runs.
    if left.is_some_and(|left| left.backup_at.is_some() && left.lost_ms.is_none() && !left.started_empty) {
        return narrator.lines(
            "DISPLACED",
            forms!["{name} runs on a restored backup.", "An instance runs on a restored backup."],
            forms!["The data that it replaced are kept {place}.", "The data that it replaced are kept."],
            narrator.advise(&Remedy::KeepData(data.instance.clone()), "accept the restore", "accept it"),
        );
    }
    let (how, what) = match left.map(|left| (left.lost_ms, left.started_empty)) {
        Some((Some(span), _)) => ("on a standby copy", format!("Up to {} of its writes", format_span(span))),
        Some((None, true)) => ("without its data", "Its earlier data".to_owned()),
        Some((None, false)) | None => ("on an older copy", "Its newest writes".to_owned()),
    };
    let remedy = Remedy::ChooseData(data.instance.clone());
    let is_gone = left.is_some_and(|left| {
        data.copies
            .iter()
            .any(|it| it.missing && (&it.node, &it.generation) == (&left.node, &left.generation))
    });
    let is_in_doubt = left.is_some_and(|left| left.is_from_recovery());
    let is_ahead = left.is_some_and(|left| left.ahead);
    let happened = if is_ahead {
        forms![
            "{name} has continued on data that went back to an earlier state.",
            "An instance runs on reverted data."
        ]
    } else if is_in_doubt {
        forms!["A recovery found other data of {name}.", "A recovery found other data."]
    } else {
        forms!["{name} has continued {how}.", "An instance has continued {how}."]
    };
    if is_gone {
        let cost = forms!["The data that it had {place} are no longer there.", "Its earlier data are gone."];
        let keep =
            narrator.advise(&Remedy::KeepData(data.instance.clone()), "keep the current data", "accept it");
        return narrator.lines("DISPLACED", happened, cost, keep);
    }
    let cost = if is_ahead {
        forms![
            "The standby copy {place} has writes that they lack, and is kept.",
            "Its newer standby copy is kept."
        ]
    } else if is_in_doubt {
        forms![
            "The copy {place} may be outdated, or have writes that the current data lack.",
            "They may be outdated."
        ]
    } else {
        forms!["{what} stayed behind {place}.", "Its newest writes stayed behind."]
    };
    narrator.lines(
        "DISPLACED",
        happened,
        cost,
        narrator.advise(&remedy, "keep the current data, or return to the other copy", "choose its data"),
    )
}

fn word_job(narrator: &Narrator<'_>, name: &ServiceName) -> Option<StatusLines> {
    let job = narrator.view.jobs.get(name)?;
    let sentence = quote_text(&job.verdict.sentence);
    let has_failed = job.verdict.word == VerdictWord::Failed;
    let plain = if has_failed { "has failed" } else { "needs attention" };
    let happened = forms!["The job {name} {plain}: {sentence}.", "The job {name} {plain}.", "A job {plain}."];
    Some(if has_failed {
        let logs = narrator.advise(
            &Remedy::Logs(name.clone()),
            &format!("read the output of {name}"),
            "read its output",
        );
        narrator.lines("JOB FAILED", happened, forms!["The work of that run was not done."], logs)
    } else {
        let why = advise_asking_why(narrator, name);
        narrator.lines("DEGRADED", happened, forms!["Its runs may not happen as planned."], why)
    })
}

fn advise_asking_why(narrator: &Narrator<'_>, name: &ServiceName) -> FittedText {
    narrator.advise(&Remedy::Why(RemedySubject::Service(name.clone())), "see why, and what to do", "see why")
}

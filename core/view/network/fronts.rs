//! Shows what the HTTPS fronts report, on the front or on the service that it concerns, and says when a front is outdated.

use std::sync::Arc;

use quorate_model::front::FrontProblem;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::InstanceNote;
use quorate_model::routes::{HOST_LABEL, list_wildcards};
use quorate_model::spec::ServiceSpec;
use quorate_state::event::Severity;
use quorate_state::{Act, Advice, advise};

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, NextStepView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::words::VerdictWord;

/// True if the service's row may change while its own instances and record do not.
pub(crate) fn depends_on_fronts(spec: &ServiceSpec) -> bool {
    spec.health.certificate_port.is_some() || !spec.route.is_empty() || spec.labels.contains_key(HOST_LABEL)
}

/// True if not every proxy can serve the service as its file asks.
fn asks_more_of_fronts(spec: &ServiceSpec) -> bool {
    !spec.route.is_empty() || !list_wildcards(&spec.labels).is_empty()
}

/// Each problem once, with the nodes that report it.
fn list_reported<'a>(ctx: &ViewContext<'a>, front: &ServiceName) -> Vec<(&'a FrontProblem, Vec<&'a NodeId>)> {
    let mut found: Vec<(&FrontProblem, Vec<&NodeId>)> = Vec::new();
    for (slot, claim) in ctx.state.claims_of(front).filter(|(_, claim)| ctx.is_seen(&claim.node)) {
        for note in ctx.instance_report(slot, claim).into_iter().flat_map(|instance| &instance.notes) {
            let InstanceNote::Front(problem) = note else { continue };
            match found.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, nodes)) => nodes.push(&claim.node),
                None => found.push((problem, vec![&claim.node])),
            }
        }
    }
    found
}

fn describe_conversion(front: &ServiceSpec) -> String {
    let mut words = vec!["quorate recipe caddy".to_owned()];
    words.extend((front.name.as_str() != "front").then(|| format!("--name {}", front.name)));
    words.extend(front.addresses.iter().map(|address| format!("--address {}", address.ip)));
    format!(
        "run `{} | quorate deploy -f - --wait`, with the recipe's other options if you used any",
        words.join(" ")
    )
}

pub(crate) fn list_front_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    _: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let reported = if row.spec.front.is_some() { list_reported(ctx, &row.name) } else { Vec::new() };
    for (problem, nodes) in reported {
        let (item, remedy) = match problem {
            // It follows from a split or a lost node, whose message has named it.
            FrontProblem::Refusing => (None, "check the network between the nodes".to_owned()),
            FrontProblem::NotLoaded { .. } => (Some("routes"), format!("see: quorate logs {}", row.name)),
            FrontProblem::BadCertificate { secret, .. } => {
                (Some(secret.as_str()), format!("store the chain and its key as the secret {secret}"))
            }
            // The check of the certificates decides when these begin to matter, and each instance shows them.
            FrontProblem::OrderFailed { .. } | FrontProblem::CopyFailed { .. } => continue,
            FrontProblem::BadLines { .. }
            | FrontProblem::BadLogins { .. }
            | FrontProblem::OtherRelease { .. } => continue,
        };
        let nodes = Vec::from_iter(nodes.into_iter().map(NodeId::as_str)).join(", ");
        let found = Problem::of_service(&row.name, ProblemKind::Front, format!("on {nodes}, {problem}"));
        problems.push(Problem { item: item.map(str::to_owned), ..found }.with_remedy(remedy));
    }
    if asks_more_of_fronts(&row.spec) && !row.stopped {
        problems.extend(list_route_problems(ctx, row));
    }
    problems
}

fn list_route_problems(ctx: &ViewContext<'_>, row: &ServiceView) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |cause: String, remedy: String| {
        problems.push(Problem::of_service(&row.name, ProblemKind::Route, cause).with_remedy(remedy));
    };
    for (name, front) in ctx.state.services.iter().filter(|(_, front)| front.wanted_count() > 0) {
        if front.spec.front.is_some() {
            for (problem, _) in list_reported(ctx, name) {
                let remedy = match problem {
                    FrontProblem::BadLines { service, .. } if *service == row.name => {
                        "correct the key caddy, and deploy again"
                    }
                    FrontProblem::BadLogins { service, .. } if *service == row.name => {
                        "store the secret with a line USER:HASH for each user; `caddy hash-password` prints a hash"
                    }
                    FrontProblem::OtherRelease { release }
                        if FeatureLevel::of_release(release) < FeatureLevel::V0_14 =>
                    {
                        if let Some(effect) =
                            describe_old_process(ctx, &row.spec).filter(|_| front.spec.serves_visitors())
                        {
                            add(
                                format!("{name} still runs release {release}, so it {effect}"),
                                format!("run: quorate restart {name}"),
                            );
                        }
                        continue;
                    }
                    _ => continue,
                };
                add(problem.to_string(), remedy.to_owned());
            }
        // The templates of an issuer read the label too, but it has no fixed port for visitors.
        } else if front.spec.routes_by_template() && front.spec.find_offered_port() != Some(0) {
            let cause = match row.spec.route.find_restriction() {
                Some(key) => format!("{name} cannot apply {key}, so it does not serve this service"),
                None if !row.spec.route.is_empty() => format!("{name} ignores the keys under route"),
                None if front.spec.is_outdated_front() && ctx.state.level >= FeatureLevel::V0_14 => {
                    format!("{name} does not serve a wildcard")
                }
                None => continue,
            };
            let remedy = match front.spec.is_outdated_front() {
                true => describe_conversion(&front.spec),
                false => "use the front that `quorate recipe caddy` prints, or remove these keys".to_owned(),
            };
            add(cause, remedy);
        }
    }
    problems
}

fn describe_old_process(ctx: &ViewContext<'_>, spec: &ServiceSpec) -> Option<&'static str> {
    (ctx.state.level >= FeatureLevel::V0_14).then(|| spec.describe_front_of_0_13()).flatten()
}

/// An operator has asked for it, so it is no problem. But the service must not read as simply healthy.
pub(crate) fn add_maintenance(row: &mut ServiceView) {
    if !row.spec.route.maintenance || row.verdict.word == VerdictWord::Deleting {
        return;
    }
    let verdict = &mut row.verdict;
    let clause = "in maintenance, so its visitors get 503";
    if verdict.word == VerdictWord::Healthy {
        verdict.word = VerdictWord::Maintenance;
        verdict.sentence = format!("{clause}; {}", verdict.sentence);
    } else {
        verdict.sentence = format!("{}; it is {clause}", verdict.sentence);
    }
    verdict.level = verdict.level.max(Severity::Notice);
    let why = Arc::make_mut(&mut row.why);
    why.verdict = format!("{}: {}", row.name, verdict.sentence);
    let condition = "you deploy it without the key maintenance".to_owned();
    why.next.push(NextStepView {
        what: "visitors reach it again".to_owned(),
        when_ms: None,
        condition: Some(condition.into()),
    });
}

/// Such a front works, so its verdict keeps its word and level.
pub(crate) fn add_outdated_front(ctx: &ViewContext<'_>, row: &mut ServiceView) {
    let has_other_release = || {
        list_reported(ctx, &row.name)
            .iter()
            .any(|(problem, _)| matches!(problem, FrontProblem::OtherRelease { .. }))
    };
    let (clause, what, condition): (_, _, Advice) = if row.spec.is_outdated_front() {
        let what = "it keeps its certificates, and holds requests while a service restarts or moves";
        let first = match ctx.state.defers_conversion(&row.spec) {
            true => "end the upgrade with `quorate version --finish-upgrade`, and then ",
            false => "",
        };
        ("its recipe is outdated", what, format!("you {first}{}", describe_conversion(&row.spec)).into())
    } else if row.spec.front.is_some() && has_other_release() {
        let condition = advise!("you run: {restart}", restart = Act::Restart(row.name.clone()));
        ("it runs another release than its node", "each instance gets the release of its node", condition)
    } else {
        return;
    };
    row.verdict.sentence = format!("{}; {clause}", row.verdict.sentence);
    let why = Arc::make_mut(&mut row.why);
    why.verdict = format!("{}: {}", row.name, row.verdict.sentence);
    why.next.push(NextStepView { what: what.to_owned(), when_ms: None, condition: Some(condition) });
}

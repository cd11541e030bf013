//! Gives each host name one verdict: serving, failing in part, down or unknown. The status, alerts, messages, incidents
//! and availability all read it.
//!
//! The evidence is what visitors got (`requests`), the certificates of the fronts, and the probes (`verdict`). A front
//! has already left out the errors on pages that never worked (`core/model/front/site_watch.rs`).

mod causes;
pub(crate) mod fronts;
mod requests;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::routes::list_routes;
use quorate_state::event::Severity;

use self::fronts::FrontFacts;
use self::requests::add_up_visits;
use self::verdict::SiteEvidence;
use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::sites::{SiteCause, SiteState, SiteView};
use crate::services::instances::is_healthy;
use crate::trouble::problem::{Problem, ProblemKind};

/// The row has everything but its problems.
pub(crate) fn judge_sites(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    instances: &[Arc<InstanceView>],
) -> Vec<SiteView> {
    let mut names = BTreeMap::new();
    for route in list_routes(&row.spec.labels) {
        names.entry(route.host.clone()).or_insert_with(|| route.to_string());
    }
    if names.is_empty() {
        return Vec::new();
    }
    let fronts = ctx.fronts.get_or_init(|| FrontFacts::gather(ctx));
    if fronts.name.is_none() {
        return Vec::new();
    }
    let healthy = instances.iter().filter(|instance| is_healthy(instance));
    let serves_since = healthy.map(|instance| instance.started_at.unwrap_or_default()).min();
    let judge = |(host, name): (&String, &String)| {
        let visits = add_up_visits(row.traffic.iter().flat_map(|traffic| traffic.hosts.values()), host);
        SiteEvidence { ctx, fronts, row, host, name, visits, serves_since }.judge()
    };
    names.iter().map(judge).collect()
}

/// Adds a problem for each name with trouble of its own. A failed probe has one already, which becomes critical if the
/// verdict is that the service is down.
pub(crate) fn add_site_problems(row: &ServiceView, problems: &mut Vec<Problem>) {
    if row.find_down_site().is_some_and(|site| site.cause == Some(SiteCause::Probe)) {
        let probes =
            problems.iter_mut().filter(|problem| problem.kind == ProblemKind::NoAnswer && !problem.quiet);
        probes.for_each(|problem| problem.level = Severity::Critical);
    }
    let mut own = Vec::new();
    for site in row.sites.iter().filter(|site| site.has_own_trouble()) {
        let (kind, remedy) = match site.cause {
            Some(SiteCause::Requests | SiteCause::Page) => (
                ProblemKind::FailedRequests,
                format!("see quorate logs {0} and quorate logs {0} --access", row.name),
            ),
            Some(SiteCause::Certificate) => (ProblemKind::Certificate, causes::advise_on_certificate(site)),
            _ => continue,
        };
        let problem = Problem::of_service(&row.name, kind, site.sentence.clone());
        let problem = Problem { since: site.since, ..problem }.with_item(&site.name);
        own.push((site.state != SiteState::Down, problem.with_level(site.level).with_remedy(remedy)));
    }
    // What visitors get says more than a probe.
    own.sort_by_key(|(is_partial, _)| *is_partial);
    problems.splice(..0, own.into_iter().map(|(_, problem)| problem));
}

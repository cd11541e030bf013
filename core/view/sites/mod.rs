//! Gives each host name one verdict: serving, failing in part, down or unknown. The status, alerts, messages, incidents
//! and availability all read it.
//!
//! The evidence is what visitors got (`core/model/front/site_trouble.rs`), the certificates of the fronts, and the probes (`verdict`). A front
//! has already left out the errors on pages that never worked (`core/model/front/site_watch.rs`).

mod causes;
pub(crate) mod fronts;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::front::add_up_visits;
use quorate_model::observation::Health;
use quorate_model::routes::list_routes;
use quorate_state::event::Severity;

use self::fronts::FrontFacts;
use self::verdict::SiteEvidence;
use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::sites::{SiteCause, SiteState, SiteView};
use crate::network::probe_findings::find_probe_report;
use crate::services::instances::is_healthy;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::words::VerdictWord;

impl FrontFacts {
    pub fn gather(ctx: &ViewContext<'_>) -> Self {
        let mut facts = Self::default();
        for (name, _) in ctx.state.services.iter().filter(|(_, it)| it.spec.health.certificate_port.is_some())
        {
            facts.name = Some(name.clone());
            for (slot, claim) in ctx.state.claims_of(name).filter(|(_, claim)| ctx.is_seen(&claim.node)) {
                let report = ctx.instance_report(slot, claim);
                let Some(report) = report.filter(|it| it.phase.may_run() && it.health == Health::Healthy)
                else {
                    continue;
                };
                facts.hosts.insert(claim.node.clone());
                for certificate in report.certificates.iter().flat_map(|all| &all.worst) {
                    facts
                        .certificates
                        .entry(certificate.name.clone())
                        .or_default()
                        .push((claim.node.clone(), certificate.clone()));
                }
            }
        }
        for (prober, _) in ctx.state.log_keepers() {
            let reported = find_probe_report(ctx, prober).into_iter().flat_map(|report| &report.untrusted);
            for found in reported.filter(|it| facts.hosts.contains(&it.node)) {
                let doubters = facts
                    .untrusted
                    .entry(found.name.clone())
                    .or_default()
                    .entry(found.node.clone())
                    .or_default();
                doubters.extend(found.was_trusted.then(|| prober.clone()));
            }
        }
        facts
    }
}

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
    if let Some(site) =
        row.sites.iter().find(|it| it.cause == Some(SiteCause::Probe) && it.rollback.is_some())
    {
        let probes = problems.iter_mut().filter(|problem| problem.kind == ProblemKind::NoAnswer);
        probes.for_each(|problem| problem.remedy = Some(causes::advise_on_requests(row, site)));
    }
    let mut own = Vec::new();
    for site in row.sites.iter().filter(|site| site.has_own_trouble()) {
        let (kind, remedy) = match site.cause {
            Some(SiteCause::Requests | SiteCause::Page) => {
                (ProblemKind::FailedRequests, causes::advise_on_requests(row, site))
            }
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

impl ServiceView {
    /// Returns a name that is down although instances run, unless visitors are being served under another name.
    pub fn find_down_site(&self) -> Option<&SiteView> {
        let is_down = |site: &&SiteView| site.state == SiteState::Down;
        let down = self.sites.iter().filter(is_down).find(|site| site.has_own_trouble())?;
        let mut others = self.sites.iter().filter(|site| !is_down(site));
        // The names of a service share its program, but not their certificates.
        let is_shared = down.cause != Some(SiteCause::Certificate);
        others.all(|other| is_shared && other.last_answer < down.since).then_some(down)
    }

    /// Returns the name whose trouble is the service's worst problem.
    pub fn find_troubled_site(&self) -> Option<&SiteView> {
        let worst = self.problems.first().filter(|problem| problem.kind.is_of_site())?;
        self.sites.iter().find(|site| worst.item.as_ref() == Some(&site.name))
    }

    /// A service may be critical for one of its names, or for most of its requests, and still serve.
    pub fn serves_in_part(&self) -> bool {
        self.verdict.word != VerdictWord::Down
            && self.problems.first().is_some_and(|problem| problem.kind.is_of_site())
    }

    /// True if the verdicts on its names say what its clients get.
    pub(crate) fn has_judged_sites(&self) -> bool {
        self.sites.iter().any(|site| site.state == SiteState::Serving || site.has_own_trouble())
    }
}

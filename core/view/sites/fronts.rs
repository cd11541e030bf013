//! Gathers what the verdicts of all names need to know about the fronts: where they run, and which certificates they serve.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::certificates::NameCertificate;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::Health;

use crate::context::ViewContext;
use crate::network::probe_findings::find_probe_report;

#[derive(Debug, Default)]
pub(crate) struct FrontFacts {
    /// A front that is deployed, if there is any.
    pub name: Option<ServiceName>,
    /// The nodes with a healthy front.
    pub hosts: BTreeSet<NodeId>,
    /// The certificates that each of those reports for a name. A front leaves out most of the valid ones.
    pub certificates: BTreeMap<String, Vec<(NodeId, NameCertificate)>>,
    /// The fronts whose certificate for a name a prober does not trust, each with the probers that have trusted it before.
    pub untrusted: BTreeMap<String, BTreeMap<NodeId, BTreeSet<NodeId>>>,
}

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

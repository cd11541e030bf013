//! Weighs the evidence about one host name.

use std::collections::BTreeSet;

use quorate_model::certificates::CertificateState;
use quorate_model::front::{FailureExtent, RequestTrouble, SiteVisits, judge_requests};
use quorate_model::ids::NodeId;
use quorate_model::probes::{EntranceKind, FAILURE_PATIENCE, MAX_ROUTES_PER_SERVICE, NoAnswer};
use quorate_model::routes::choose_sample_name;
use quorate_model::units::{Millis, WallMs};
use quorate_state::entrances::Probers;
use quorate_state::event::Severity;

use super::causes::{find_predecessor, find_rollback};
use super::fronts::FrontFacts;
use crate::context::ViewContext;
use crate::model::cluster::ServiceView;
use crate::model::sites::{SiteCause, SiteState, SiteView};
use crate::network::certificates::describe_certificate;
use crate::network::probe_findings::describe_failure;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::phrases::join_with_and;

/// From this share on, failures that no client has provoked are worth waking somebody.
const CRITICAL_PERCENT: u8 = 50;

/// A visitor who was answered this recently, and since a probe began to fail, refutes that probe.
const RECENT_ANSWER: Millis = Millis(600_000);

/// A node sees within this time that its front serves another certificate.
const CERTIFICATE_LAG: Millis = Millis(70_000);

pub(super) struct SiteEvidence<'a> {
    pub ctx: &'a ViewContext<'a>,
    pub fronts: &'a FrontFacts,
    pub row: &'a ServiceView,
    pub host: &'a str,
    pub name: &'a str,
    pub visits: SiteVisits,
    /// When the oldest healthy instance started, if there is one.
    pub serves_since: Option<WallMs>,
}

impl SiteEvidence<'_> {
    pub fn judge(&self) -> SiteView {
        use SiteCause as C;
        use SiteState::{Down, Unknown};
        let Self { ctx, row, name, .. } = self;
        if row.stopped || row.deleting || row.replicas.wanted == 0 {
            return self.begin_verdict(
                Down,
                C::Stopped,
                format!("{name} is down, because {} was stopped", row.name),
            );
        }
        if row.spec.route.maintenance {
            return self.begin_verdict(Down, C::Maintenance, format!("{name} shows its maintenance page"));
        }
        let requests = self.judge_requests();
        if !ctx.can_decide() {
            let sentence =
                format!("without a quorum, this node does not know what the visitors of {name} get");
            return requests.unwrap_or_else(|| self.begin_verdict(Unknown, C::NoQuorum, sentence));
        }
        if self.fronts.hosts.is_empty() {
            return self.begin_verdict(
                Down,
                C::NoFront,
                format!("{name} is down, because no front is healthy"),
            );
        }
        if self.serves_since.is_none() {
            return self.judge_without_instance(requests);
        }
        let probes = self.judge_probes();
        let fails_now = probes.as_ref().is_some_and(|site| site.state == Down);
        let findings = [self.judge_certificates(), requests, self.judge_trust(), probes];
        // The first of the worst stands.
        let worst = findings.into_iter().flatten().rev().max_by_key(|site| (site.state == Down, site.level));
        let mut site = worst.unwrap_or_else(|| self.describe_serving());
        site.last_failure = site.last_failure.max(fails_now.then_some(ctx.input.at));
        site
    }

    fn begin_verdict(&self, state: SiteState, cause: SiteCause, sentence: String) -> SiteView {
        let failures = self.visits.slices.iter().filter_map(|slice| slice.failures.as_ref());
        SiteView {
            name: self.name.to_owned(),
            state,
            cause: Some(cause),
            level: Severity::Notice,
            sentence,
            since: None,
            failed_percent: None,
            failing_pages: Vec::new(),
            may_be_scan: false,
            preceded_by: None,
            rollback: None,
            last_answer: self.visits.last_answer,
            last_failure: failures.map(|failures| failures.until).max(),
        }
    }

    fn begin_trouble(&self, is_down: bool, cause: SiteCause, sentence: String, since: WallMs) -> SiteView {
        let (state, level) = if is_down {
            (SiteState::Down, Severity::Critical)
        } else {
            (SiteState::FailingInPart, Severity::Warning)
        };
        SiteView { level, since: Some(since), ..self.begin_verdict(state, cause, sentence) }
    }

    fn describe_serving(&self) -> SiteView {
        let mut sentence = format!("{} is serving", self.name);
        if self.fronts.untrusted.contains_key(choose_sample_name(self.host).as_str()) {
            sentence += ", but only to visitors who trust its certificate, which the hosts do not";
        }
        SiteView {
            cause: None,
            level: Severity::Ok,
            ..self.begin_verdict(SiteState::Serving, SiteCause::Requests, sentence)
        }
    }

    /// Returns the problem of this kind that the previous view had.
    fn find_earlier(&self, kind: &ProblemKind) -> Option<&Problem> {
        let item = kind.is_of_site().then_some(self.name);
        self.ctx.episodes.find_open(&format!("service/{}", self.row.name), kind, item)
    }

    /// The front holds the requests while a planned replacement starts, and the service's own problem explains the rest.
    fn judge_without_instance(&self, requests: Option<SiteView>) -> SiteView {
        let Self { row, name, .. } = self;
        if requests.is_none() && row.verdict.level < Severity::Warning {
            let sentence =
                format!("the requests for {name} wait until an instance of {} is healthy", row.name);
            return self.begin_verdict(SiteState::Unknown, SiteCause::NoInstance, sentence);
        }
        let sentence = format!("{name} is down, because no instance of {} is healthy", row.name);
        SiteView {
            level: Severity::Critical,
            since: self.ctx.episodes.find_outage(&row.name).map(|outage| outage.span.from),
            failed_percent: requests.and_then(|site| site.failed_percent),
            ..self.begin_verdict(SiteState::Down, SiteCause::NoInstance, sentence)
        }
    }

    fn judge_requests(&self) -> Option<SiteView> {
        let Self { ctx, row, name, .. } = self;
        let earlier = self.find_earlier(&ProblemKind::FailedRequests);
        let was_down = ctx.episodes.find_outage(&row.name).is_some();
        let extent = earlier.map(|_| if was_down { FailureExtent::All } else { FailureExtent::Part });
        let trouble =
            judge_requests(&self.visits, extent, self.serves_since.unwrap_or_default(), ctx.input.at)?;
        let mut sentence = trouble.describe(name);
        let RequestTrouble { extent, since, percent, is_confirmed, may_be_scan, is_hang, pages } = trouble;
        // The fronts forget the beginning of long trouble.
        let since = earlier.and_then(|problem| problem.since).unwrap_or(since);
        let preceded_by = find_predecessor(ctx.state, row, since);
        if is_hang {
            sentence += "; they hang until their visitors give up";
        } else if may_be_scan {
            sentence += "; a scanner may be provoking them";
        }
        sentence.extend(preceded_by.iter().map(|what| format!("; that began {what}")));
        // A scanner can make all requests of a quiet site fail, so being down needs a proof.
        let is_down = extent == FailureExtent::All && is_confirmed;
        let cause = if extent == FailureExtent::OnePage { SiteCause::Page } else { SiteCause::Requests };
        Some(SiteView {
            level: if is_confirmed && percent >= CRITICAL_PERCENT {
                Severity::Critical
            } else {
                Severity::Warning
            },
            failed_percent: Some(percent),
            failing_pages: pages,
            may_be_scan,
            preceded_by,
            rollback: find_rollback(ctx.state, row, since).filter(|_| !may_be_scan),
            ..self.begin_trouble(is_down, cause, sentence, since)
        })
    }

    fn judge_certificates(&self) -> Option<SiteView> {
        use CertificateState::{Awaited, Expired, Missing};
        let reported = self.fronts.certificates.get(self.host)?.iter();
        let refused =
            Vec::from_iter(reported.filter(|(_, it)| matches!(it.state, Expired { .. } | Missing | Awaited)));
        let worst = refused.iter().map(|(_, certificate)| certificate).min()?;
        let is_everywhere = refused.len() >= self.fronts.hosts.len();
        let mut sentence = describe_certificate(worst);
        if !is_everywhere {
            sentence = format!("on {}, {sentence}", join_with_and(refused.iter().map(|(node, _)| node)));
        }
        let since = match worst.state {
            Expired { at } => at,
            Missing if self.visits.last_answer.is_some() => {
                self.find_start(&ProblemKind::Certificate, self.ctx.input.at)
            }
            // The front's own problem announces it, and no visitor has lost anything.
            Missing if is_everywhere => {
                return Some(self.begin_verdict(SiteState::Down, SiteCause::FirstCertificate, sentence));
            }
            _ if is_everywhere && self.visits.last_answer.is_none() => {
                return Some(self.begin_verdict(SiteState::Unknown, SiteCause::FirstCertificate, sentence));
            }
            _ => return None,
        };
        // A certificate may have been expired long before it was stored.
        let since =
            self.find_start(&ProblemKind::Certificate, since.max(self.ctx.input.at - CERTIFICATE_LAG));
        Some(self.begin_certificate_trouble(refused.len(), sentence, since))
    }

    fn find_start(&self, kind: &ProblemKind, if_new: WallMs) -> WallMs {
        self.find_earlier(kind).and_then(|problem| problem.since).unwrap_or(if_new)
    }

    /// No front counts the visitors whose browser refuses a certificate, so the share is that of the fronts.
    fn begin_certificate_trouble(&self, refused: usize, sentence: String, since: WallMs) -> SiteView {
        let percent = (refused * 100 / self.fronts.hosts.len()).clamp(1, 100) as u8;
        SiteView {
            failed_percent: Some(percent),
            ..self.begin_trouble(percent == 100, SiteCause::Certificate, sentence, since)
        }
    }

    fn has_recent_answer(&self, since: WallMs) -> bool {
        self.visits.last_answer > Some(since.max(self.ctx.input.at - RECENT_ANSWER))
    }

    fn judge_trust(&self) -> Option<SiteView> {
        let untrusted = self.fronts.untrusted.get(choose_sample_name(self.host).as_str())?;
        // One host may have an outdated list of authorities.
        let probers =
            Vec::from_iter(Probers::new(self.ctx.state, self.ctx.input.observed).of_service(&self.row.name));
        let is_refused = |(front, doubters): &(&NodeId, &BTreeSet<NodeId>)| {
            !doubters.is_empty() && probers.iter().all(|prober| prober == front || doubters.contains(*prober))
        };
        let refused = Some(untrusted.iter().filter(is_refused).count()).filter(|count| *count > 0)?;
        let sentence = format!(
            "the hosts no longer trust the certificate of {}; its chain may be incomplete. If it is from a private \
             authority on purpose, run: quorate restart {}",
            self.name,
            self.fronts.name.as_ref()?
        );
        let since = self.find_start(&ProblemKind::Certificate, self.ctx.input.at);
        // Visitors may know an authority that the hosts do not. Connections that were open prove nothing, though.
        let is_young = self.ctx.input.at.duration_since(since) < FAILURE_PATIENCE + FAILURE_PATIENCE;
        if self.has_recent_answer(since + FAILURE_PATIENCE) || (is_young && self.has_recent_answer(WallMs(0)))
        {
            return Some(self.begin_trouble(false, SiteCause::Certificate, sentence, since));
        }
        Some(self.begin_certificate_trouble(refused, sentence, since))
    }

    /// A failed probe is no outage if a visitor has been answered since it began, or if another front passes it.
    fn judge_probes(&self) -> Option<SiteView> {
        let unanswered = &self.ctx.probe_findings.get(&self.row.name)?.unanswered;
        let sample = choose_sample_name(self.host);
        let own = Vec::from_iter(unanswered.iter().filter(
            |(entrance, _)| matches!(&entrance.kind, EntranceKind::Route { name, .. } if *name == sample),
        ));
        let (entrance, (why, accusers)) = own.first()?;
        let hosts = BTreeSet::from_iter(own.iter().map(|(entrance, _)| &entrance.node));
        let since = self.find_start(&ProblemKind::NoAnswer, self.ctx.input.at - FAILURE_PATIENCE);
        let is_contradicted = self.has_recent_answer(since);
        let is_down = hosts.len() >= self.fronts.hosts.len().min(MAX_ROUTES_PER_SERVICE) && !is_contradicted;
        Some(SiteView {
            preceded_by: find_predecessor(self.ctx.state, self.row, since),
            // A probe that gets no answer at all has rather met a fault of the network.
            rollback: find_rollback(self.ctx.state, self.row, since)
                .filter(|_| matches!(why, NoAnswer::Status(_))),
            ..self.begin_trouble(is_down, SiteCause::Probe, describe_failure(entrance, *why, accusers), since)
        })
    }
}

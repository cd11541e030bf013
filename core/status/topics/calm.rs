//! The status lines when nothing has happened: what runs, and whether any one node may die.

use quorate_view::{ServiceView, Severity};

use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::phrases::{count_noun, format_share, quote_text};
use crate::remedy::Remedy;
use crate::tolerance::{describe_tolerance, is_fatal};

/// The instances of all services.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InstanceTotals {
    /// The number of services that no operator has deployed, or that belong to a clone.
    helpers: usize,
    healthy: u64,
    wanted: u64,
}

impl InstanceTotals {
    /// Replaces the counts of one service.
    pub fn replace(&mut self, old: Option<&ServiceView>, new: Option<&ServiceView>) {
        self.helpers += usize::from(new.is_some_and(ServiceView::is_uncounted));
        self.helpers -= usize::from(old.is_some_and(ServiceView::is_uncounted));
        let [old, new] = [old, new].map(|row| row.map(ServiceView::count_for_totals).unwrap_or_default());
        self.healthy = self.healthy + u64::from(new.healthy) - u64::from(old.healthy);
        self.wanted = self.wanted + u64::from(new.wanted) - u64::from(old.wanted);
    }

    pub fn word(self, narrator: &Narrator<'_>) -> StatusLines {
        let view = narrator.view;
        let status = &view.standing;
        let is_at_risk = narrator.level == Severity::Warning && status.voters <= 2 && view.nodes.len() > 1;
        if !status.quorum || (narrator.level >= Severity::Warning && !is_at_risk) {
            return word_verdict(narrator);
        }
        let (word, advice) = if is_at_risk {
            ("AT RISK", forms!["Let more nodes join until three vote. One may be a witness."])
        } else if view.services.is_empty() && view.jobs.is_empty() {
            ("HEALTHY", narrator.advise(&Remedy::Deploy, "deploy a service", "deploy"))
        } else if self.healthy < self.wanted {
            ("STARTING", FittedText::default())
        } else {
            ("HEALTHY", point_to_fatal_loss(narrator).unwrap_or_default())
        };
        let happened = if is_at_risk {
            forms!["Too few nodes vote for a failover."].followed_by(&self.word_census(narrator))
        } else {
            self.word_census(narrator)
        };
        let mut lines = narrator.lines(word, happened, word_safety(narrator), advice);
        // The verdict on a single host is always a notice, because nothing fails over. This client does not mention that.
        if self.healthy >= self.wanted && narrator.voice.word_host_loss().is_some() {
            lines.level = Severity::Ok;
        }
        lines
    }

    fn word_census(mut self, narrator: &Narrator<'_>) -> FittedText {
        let view = narrator.view;
        for counts in narrator.voice.list_uncounted() {
            self.helpers += 1;
            self.healthy = self.healthy.saturating_sub(counts.healthy.into());
            self.wanted = self.wanted.saturating_sub(counts.wanted.into());
        }
        let nodes = count_noun(view.nodes.len(), "node");
        let alive = match view.nodes.len() {
            1 => "The only node is alive".to_owned(),
            _ => format!("All {nodes} are alive"),
        };
        let services = count_noun(view.services.len().saturating_sub(self.helpers), "service");
        let noun = if self.wanted == 1 { "instance" } else { "instances" };
        let healthy = format!("{} {noun} healthy", format_share(self.healthy, self.wanted));
        let census = if view.services.is_empty() {
            forms!["{alive}. No service is deployed."]
        } else if narrator.voice.word_host_loss().is_some() {
            forms!["{services}, {healthy}.", "{healthy}."]
        } else {
            forms!["{alive}. {services}, {healthy}.", "{nodes}, {services}, {healthy}.", "{healthy}."]
        };
        let jobs = (!view.jobs.is_empty()).then(|| format!("{}.", count_noun(view.jobs.len(), "job")));
        census.followed_by(&FittedText::new(jobs))
    }
}

/// Points to the forecast for the first node that must not die.
fn point_to_fatal_loss(narrator: &Narrator<'_>) -> Option<FittedText> {
    let outlook = narrator.outlook.filter(|_| narrator.view.nodes.len() > 1)?;
    let (node, _) = outlook.losses.iter().find(|(_, loss)| is_fatal(loss))?;
    let remedy = Remedy::WhatIf(node.clone());
    let purpose = format!("see what happens if {node} dies");
    narrator.voice.find_input(&remedy).map(|_| narrator.advise(&remedy, &purpose, "see the forecast"))
}

/// Says what the loss of one more node would cost.
pub(crate) fn word_safety(narrator: &Narrator<'_>) -> FittedText {
    let view = narrator.view;
    if view.nodes.len() == 1 {
        let loss = narrator.voice.word_host_loss();
        return loss.unwrap_or_else(|| forms!["Nothing fails over until two more nodes join."]);
    }
    let tolerance = narrator.outlook.and_then(|outlook| describe_tolerance(outlook, view));
    tolerance.unwrap_or_else(|| narrator.describe_spare_voters())
}

/// The last resort, for a verdict whose cause has no topic, such as one from a later release.
pub(crate) fn word_verdict(narrator: &Narrator<'_>) -> StatusLines {
    let sentence = quote_text(&narrator.view.verdict.sentence);
    // A topic whose subject has left the view ends here too, and its services may be down.
    let has_trouble = narrator
        .view
        .services
        .values()
        .any(|it| it.verdict.level >= Severity::Warning && !it.spec.is_of_clone());
    let cost =
        if has_trouble { "Some services need attention." } else { "No service is known to be affected." };
    narrator.lines(
        "DEGRADED",
        forms!["{sentence}.", "Something needs attention."],
        forms!["{cost}"],
        narrator.advise(&Remedy::ShowAlerts, "list the alerts", "list them"),
    )
}

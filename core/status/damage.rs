//! Counts the services that a cause has brought down or degraded, and words that as a cost.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::spec::Priority;
use quorate_view::{ClusterView, InstanceState};

use crate::fitted_text::{FittedText, forms};
use crate::phrases::{count_noun, name_some, pick};
use crate::trouble::{Trouble, list_ailing_instances};

/// More services than this are counted instead of named.
const MAX_NAMED: usize = 3;

#[derive(Debug, Clone, Default)]
pub(crate) struct Damage {
    /// The worst comes first.
    pub down: Vec<ServiceName>,
    pub degraded: Vec<ServiceName>,
    /// How many of the services that are down have the priority `critical`.
    critical: usize,
    /// True if one of the services that count as down may still serve on a node that is only cut off.
    is_unsure: bool,
}

impl Damage {
    pub fn of<'a>(view: &ClusterView, troubles: impl IntoIterator<Item = &'a Trouble>) -> Self {
        let mut damage = Self::default();
        for trouble in troubles {
            let (down, degraded) = trouble.services.split_at(trouble.down);
            damage.down.extend_from_slice(down);
            damage.degraded.extend_from_slice(degraded);
        }
        damage.is_unsure = damage.down.iter().any(|name| may_still_serve(view, name));
        // A stack that is down stands for its services.
        let all_down = BTreeSet::from_iter(damage.down.clone());
        damage.down.retain(|name| {
            let owner = view.services.get(name).and_then(|service| service.spec.stack_owner());
            owner.is_none_or(|owner| !all_down.contains(owner))
        });
        let down = damage.down.iter().filter_map(|name| view.services.get(name));
        damage.critical = down.filter(|service| service.priority == Priority::Critical).count();
        damage
    }

    /// What can be said of the services that count as down.
    pub fn word_down(&self) -> &'static str {
        word_down(self.is_unsure)
    }

    pub fn worst(&self) -> Option<&ServiceName> {
        self.down.first().or(self.degraded.first())
    }

    /// True if a count says more than the fate of any one service.
    pub fn is_wide(&self) -> bool {
        self.down.len() > MAX_NAMED
    }

    pub fn word(&self) -> FittedText {
        let state = self.word_down();
        let down = word_group(&self.down, state);
        let degraded = word_group(&self.degraded, "degraded");
        if self.down.is_empty() {
            return if degraded.is_empty() {
                forms!["No service is down because of this."]
            } else {
                degraded
            };
        }
        let count = self.down.len();
        let critical = self.critical;
        let down = if self.is_wide() && critical > 0 {
            forms!["{count} services are {state}, {critical} of them critical."].or(down)
        } else {
            down
        };
        down.followed_by(&degraded)
    }
}

/// True if the service has an instance on a silent node that keeps it running without a lease.
pub(crate) fn may_still_serve(view: &ClusterView, service: &ServiceName) -> bool {
    let mut instances = list_ailing_instances(view, service);
    instances.any(|instance| instance.outlives_lease && instance.state == InstanceState::RunningUnconfirmed)
}

pub(crate) fn word_down(is_unsure: bool) -> &'static str {
    if is_unsure { "down or cut off" } else { "down" }
}

pub(crate) fn word_group(services: &[ServiceName], state: &str) -> FittedText {
    let is = pick(services.len(), "is", "are");
    let counted = count_noun(services.len(), "service");
    match services.len() {
        0 => FittedText::default(),
        1..=MAX_NAMED => {
            let names = name_some(services, "and");
            forms!["{names} {is} {state}.", "{counted} {is} {state}."]
        }
        _ => forms!["{counted} {is} {state}."],
    }
}

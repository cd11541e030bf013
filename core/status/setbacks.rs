//! What has already gone wrong while a node is silent: services that are wholly out, and writes that were left behind.
//! The planner's decision about the node shows neither, because it only looks ahead.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::Millis;
use quorate_view::{ClusterView, DisplacedView, VerdictWord};

use crate::damage::word_group;
use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;
use crate::phrases::{count_noun, format_span, name_some, pick, service_of};
use crate::trouble::Trouble;

/// A viewer may not know for how long a node has been silent, so a loss of this age always counts as recent.
const RECENT_LOSS: Millis = Millis(600_000);

#[derive(Debug, Clone, Default)]
pub(crate) struct Setbacks {
    /// The services without a healthy instance, whatever the cause.
    out: Vec<ServiceName>,
    /// The services that run, but have trouble with an address.
    unreachable: Vec<ServiceName>,
    /// Instances, and the data that each has left on a silent node.
    left_behind: Vec<(String, DisplacedView)>,
}

impl Setbacks {
    pub fn find(view: &ClusterView, troubles: &[Trouble], silent: &BTreeSet<&NodeId>) -> Self {
        let mut setbacks = Self { left_behind: list_accepted_losses(view, silent), ..Self::default() };
        let names = troubles.iter().flat_map(|trouble| &trouble.services);
        for service in names.filter_map(|name| view.services.get(name)) {
            for data in view.data_of(&service.name) {
                if let Some(left) =
                    data.displaced.iter().rfind(|left| !left.accepted && silent.contains(&left.node))
                {
                    setbacks.left_behind.push((data.instance.clone(), left.clone()));
                }
            }
            // Clients know an address by its service, not by its holder.
            let owner = service.spec.origin.address_of.as_ref();
            let is_out = service.replicas.healthy == 0 && service.replicas.wanted > 0;
            if is_out && owner.is_none() {
                setbacks.out.push(service.name.clone());
            } else if is_out || service.addresses.iter().any(|address| address.trouble.is_some()) {
                setbacks.unreachable.push(owner.unwrap_or(&service.name).clone());
            }
        }
        let mut named: BTreeSet<ServiceName> = setbacks.out.iter().cloned().collect();
        setbacks.unreachable.retain(|name| named.insert(name.clone()));
        setbacks
    }

    pub fn find_accepted_loss(&self) -> Option<&(String, DisplacedView)> {
        self.left_behind.iter().find(|(_, left)| left.accepted)
    }

    /// Names this instance, and the others that have left their newest data on the same node.
    pub fn word_continuation(&self, narrator: &Narrator<'_>, slot: &str, left: &DisplacedView) -> String {
        if left.is_from_recovery() {
            return format!("{} {}.", narrator.name_slot(slot), left.describe());
        }
        let mut names = vec![narrator.name_slot(slot)];
        for (other, its) in &self.left_behind {
            let name = narrator.name_slot(other);
            if its.node == left.node && !its.is_from_recovery() && !names.contains(&name) {
                names.push(name);
            }
        }
        let their = pick(names.len(), "its", "their");
        format!(
            "{} continued without {their} newest data, which are on {}.",
            name_some(&names, "and"),
            left.node
        )
    }

    pub fn has_left_writes(&self) -> bool {
        !self.left_behind.is_empty()
    }

    /// True if the service of this instance has no healthy instance.
    pub fn is_out(&self, slot: &str) -> bool {
        self.out.iter().any(|name| name.as_str() == service_of(slot))
    }

    /// Puts the outages and the loss before lesser news, which a narrow screen drops first.
    pub fn put_before(&self, narrator: &Narrator<'_>, lesser: FittedText) -> FittedText {
        let setbacks = join(self.word_outages(), self.word_left_writes(narrator));
        if setbacks.is_empty() { lesser } else { setbacks.followed_by(&lesser) }
    }

    pub fn word_outages(&self) -> FittedText {
        join(word_group(&self.out, "not serving"), word_group(&self.unreachable, "probably unreachable"))
    }

    /// Names the worst loss. A loss without a known limit is worse than any with one, unless it is only suspected.
    pub fn word_left_writes(&self, narrator: &Narrator<'_>) -> FittedText {
        let worst = self
            .left_behind
            .iter()
            .max_by_key(|(_, left)| (!left.is_from_recovery(), left.lost_ms.is_none(), left.lost_ms));
        let Some((slot, left)) = worst else { return FittedText::default() };
        let name = narrator.name_slot(slot);
        let node = &left.node;
        if left.is_from_recovery() {
            return forms![
                "{name} may have left writes on {node}.",
                "{name} may have left writes behind.",
                "Writes may be left behind.",
            ];
        }
        let what = match left.lost_ms {
            Some(span) => format!("up to {} of writes", format_span(span)),
            None if left.started_empty => "its data".to_owned(),
            None => "its newest writes".to_owned(),
        };
        let certain = self.left_behind.iter().filter(|(_, left)| !left.is_from_recovery());
        let others = match certain.count() - 1 {
            0 => String::new(),
            count => format!(" {} left writes too.", count_noun(count, "other instance")),
        };
        forms![
            "{name} left {what} on {node}.{others}",
            "{name} left {what} behind.{others}",
            "Writes were left behind.",
        ]
    }
}

/// Lists what the silence of these nodes has cost services that may be healthy again. Data that were left there in an
/// earlier incident are no news.
fn list_accepted_losses(view: &ClusterView, silent: &BTreeSet<&NodeId>) -> Vec<(String, DisplacedView)> {
    let losses = view.data.values().filter_map(|data| {
        let left = data.displaced.last().filter(|left| left.accepted && silent.contains(&left.node))?;
        let silence = Millis(view.nodes.get(&left.node)?.heard_ms.unwrap_or_default());
        let is_recent = view.at.duration_since(left.at) <= silence.max(RECENT_LOSS);
        let has_moved = data.node.as_ref() != Some(&left.node);
        (is_recent && has_moved).then(|| (data.instance.clone(), left.clone()))
    });
    losses.collect()
}

/// Joins two texts, of which either may be empty. Both are shortened before the second is dropped.
pub(crate) fn join(first: FittedText, second: FittedText) -> FittedText {
    if first.is_empty() {
        return second;
    }
    first.clone().always_followed_by(&second).or(first)
}

/// Returns an instance that runs without its data on a silent node.
pub(crate) fn find_displaced(
    view: &ClusterView,
    troubles: &[Trouble],
    silent: &BTreeSet<&NodeId>,
) -> Option<(String, DisplacedView)> {
    let services = troubles.iter().filter_map(|trouble| view.services.get(trouble.services.first()?));
    let displaced = services.filter(|service| service.verdict.word == VerdictWord::Displaced);
    displaced.flat_map(|service| view.data_of(&service.name)).find_map(|data| {
        let left = data.find_unaccepted_loss().filter(|left| silent.contains(&left.node))?;
        Some((data.instance.clone(), left.clone()))
    })
}

//! The advice for services that wait for a host which is gone for good, or for more hosts than there are. Neither wait ends
//! by itself.

use quorate_model::ids::NodeId;
use quorate_state::Act;
use quorate_view::{DataView, NodeState, ServiceView};

use crate::fitted_text::{FittedText, forms};
use crate::narrator::Narrator;
use crate::phrases::{name_some, pick};
use crate::remedy::Remedy;
use crate::trouble::list_ailing_instances;

fn is_gone_for_good(narrator: &Narrator<'_>, node: &NodeId) -> bool {
    narrator.find_node(node).is_none_or(|row| row.state == NodeState::Fenced && row.fencing.attested)
}

/// `None` unless the newest data are gone for good, and a backup is the best that is left of them.
pub(super) fn advise_restore(narrator: &Narrator<'_>, data: &DataView) -> Option<FittedText> {
    let node = data.node.as_ref().filter(|node| is_gone_for_good(narrator, node))?;
    let has_backups = data.backups.as_ref().is_some_and(|backups| !backups.is_of_clone);
    if !has_backups || data.choice.is_some() || data.other_copies().any(|copy| copy.reachable) {
        return None;
    }
    let name = narrator.name_slot(&data.instance);
    let remedy = Remedy::RestoreBackup(data.instance.clone());
    let restore = narrator.advise(&remedy, &format!("start {name} on its newest backup"), "restore it");
    if narrator.find_node(node).is_none() {
        return Some(restore);
    }
    let [repair, _] = narrator.word_return(std::slice::from_ref(node), false);
    Some(restore.followed_by(&forms!["{repair} instead if you can, which loses nothing."]))
}

/// `None` unless an instance without data may only run on a node that is gone.
pub(super) fn advise_moving_pin(narrator: &Narrator<'_>, service: &ServiceView) -> Option<FittedText> {
    let pinned = list_ailing_instances(narrator.view, &service.name)
        .find(|instance| instance.waiting.iter().any(|wait| wait.is_pinned_to_gone_node()))?;
    let migrate = narrator.name_act(Act::Migrate(pinned.slot.parse().ok()?, None));
    Some(forms!["Run `{migrate}` to start it on another node.", "Migrate it to another node."])
}

/// The cause and the advice, if an election or a primary lacks members that are gone for good. `None` if the other members
/// are enough.
pub(super) fn word_gone_members(
    narrator: &Narrator<'_>,
    service: &ServiceView,
) -> Option<(FittedText, FittedText)> {
    let name = &service.name;
    let primary = service.primary.as_ref()?;
    let nodes = primary.members.iter().filter_map(|member| member.node.as_ref());
    let gone = Vec::from_iter(nodes.filter(|node| is_gone_for_good(narrator, node)));
    let sync = primary.sync as usize;
    let are_enough = match primary.instance {
        Some(_) => primary.members.len() - gone.len() > sync,
        None => gone.len() <= sync,
    };
    if are_enough || narrator.view.data_of(name).any(|data| data.choice.is_some()) {
        return None;
    }
    let names = name_some(&gone, "and");
    let is = pick(gone.len(), "is", "are");
    let first = name.first_slot().to_string();
    let advice = if narrator.view.data_of(name).any(|data| data.backups.is_some()) {
        let remedy = Remedy::RestoreBackup(first);
        let purpose = format!("start {name} on its newest backup, which loses the later writes");
        narrator.advise(&remedy, &purpose, "restore it")
    } else if gone.len() == primary.members.len() {
        let remedy = Remedy::ChooseData(first);
        narrator.advise(&remedy, &format!("choose other data for {name}"), "choose its data")
    } else {
        forms!["Add a node for each member that is gone."]
    };
    Some((forms!["{names} {is} gone."], advice))
}

/// The cause and the advice, if an election lacks members for which no node is left.
pub(super) fn word_unplaced_members(
    narrator: &Narrator<'_>,
    service: &ServiceView,
) -> Option<(FittedText, FittedText)> {
    let name = &service.name;
    let instances = list_ailing_instances(narrator.view, name);
    let unplaced = instances.filter(|it| it.waiting.iter().any(|wait| wait.fits_nowhere()));
    let unplaced = Vec::from_iter(unplaced.map(|instance| instance.slot.clone()));
    let primary = service.primary.as_ref().filter(|_| !unplaced.is_empty())?;
    let slots = name_some(&unplaced, "and");
    let placed = primary.members.len().saturating_sub(unplaced.len());
    let lacks_nodes = placed == narrator.view.nodes.len();
    let advice = if !lacks_nodes {
        forms!["Give each member a node."]
    } else if primary.term == 0 && placed as u32 >= service.spec.count_fewest_replicas() {
        let scale = narrator.name_act(Act::Scale(name.clone(), placed as u32));
        forms!["Add a node for each member, or run `{scale}`.", "Add a node for each member."]
    } else {
        forms!["Add a node for each member."]
    };
    Some((forms!["No node fits {slots}."], advice))
}

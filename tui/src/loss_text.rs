//! Describes what would happen if a node died now: briefly for a board cell, and in full. The loss of a node is never
//! called safe while its forecast is missing or outdated.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::Millis;
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_status::fates::{describe_fate, shorten_reasons};
use quorate_view::{ClusterView, DataFate, LostInstance, MemberFate, NodeLoss, Outlook};

/// The width from which a cell says `back in` before the time. It depends on no node, so that all cells read alike.
const WORDY_CELL_WIDTH: u16 = 14;
/// A longer outage, or the loss of a longer span of writes, is shown as a warning.
const MAX_HARMLESS: Millis = Millis(60_000);

/// Says how soon everything would run again, or else what the harm is. The forms get shorter, and the first that fits is
/// shown.
pub(crate) fn summarize_loss(loss: &NodeLoss, glyphs: Glyphs, width: u16) -> (Vec<String>, TextRole) {
    let mark = |glyph: &str, forms: &[String], role: TextRole| {
        (forms.iter().map(|form| format!("{glyph} {form}")).collect::<Vec<_>>(), role)
    };
    if loss.costs_quorum {
        let forms = ["quorum is lost", "no quorum", "quorum"].map(str::to_owned);
        return mark(glyphs.critical, &forms, TextRole::Warning);
    }
    if let Some(worst) = loss.instances.iter().find(|instance| !instance.is_replaced()) {
        // The other replicas serve on, so one that merely has no place must not read as an outage of its service.
        let lacks_place = worst.to.is_none() && worst.member.is_none() && worst.data.is_none();
        let service = if lacks_place { worst.slot.as_str() } else { service_of(worst) };
        let harm = match worst.to {
            _ if worst.member.is_some() => "takes no writes",
            Some(_) if worst.is_untried => "gets an untried version",
            _ if worst.data == Some(DataFate::Waits) => "waits for its data",
            Some(_) => "waits for you",
            None => "fits nowhere",
        };
        let brief = if worst.to.is_some() && worst.is_untried { "at risk" } else { "down" };
        let forms = [format!("{service} {harm}"), format!("{service} {brief}"), "outage".to_owned()];
        return mark(glyphs.warning, &forms, TextRole::Warning);
    }
    let unbounded = loss.instances.iter().find(|it| it.leaves_data && it.bounded_loss().is_none());
    if let Some(instance) = unbounded {
        let forms = [format!("{} loses data", service_of(instance)), "loses data".to_owned()];
        let (mut texts, role) = mark(glyphs.notice, &forms, TextRole::Notice);
        texts.push("loses data".to_owned());
        return (texts, role);
    }
    let slowest = loss.instances.iter().filter_map(|instance| instance.back_in_ms).max();
    let is_spared = loss.instances.iter().all(|instance| instance.member == Some(MemberFate::Spared));
    let mut forms = match slowest.map(format_span) {
        _ if is_spared => vec!["nothing stops".to_owned(), "no harm".to_owned()],
        // A node of an earlier release forecasts no time.
        None => vec!["all fits".to_owned(), "fits".to_owned()],
        Some(time) if width >= WORDY_CELL_WIDTH => vec![format!("back in {time}"), time],
        Some(time) => vec![time],
    };
    let is_slow = slowest.is_some_and(|time| time > MAX_HARMLESS);
    let lost_writes = find_bounded_loss(loss);
    if let Some(span) = lost_writes {
        let with_loss: Vec<String> =
            forms.iter().map(|form| format!("{form}, loses {}", format_span(span))).collect();
        if span > MAX_HARMLESS && !is_slow {
            // A short time alone would not explain the warning.
            forms = vec![format!("loses {}", format_span(span)), "writes".to_owned()];
        }
        forms.splice(0..0, with_loss);
    }
    if is_slow || lost_writes.is_some_and(|span| span > MAX_HARMLESS) {
        return mark(glyphs.warning, &forms, TextRole::Warning);
    }
    mark(glyphs.ok, &forms, TextRole::Ok)
}

fn service_of(instance: &LostInstance) -> &str {
    instance.slot.split('/').next().unwrap_or_default()
}

/// The longest span of writes that would be lost, if every instance that leaves data behind has a standby copy.
fn find_bounded_loss(loss: &NodeLoss) -> Option<Millis> {
    let spans = loss.instances.iter().filter(|instance| instance.leaves_data).map(LostInstance::bounded_loss);
    spans.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// A span in one unit, rounded up, for a cell of the board.
pub(crate) fn format_span(span: Millis) -> String {
    match span.0.div_ceil(1_000) {
        seconds @ 0..100 => format!("{seconds} s"),
        seconds @ 100..5_940 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

/// True if an instance would start elsewhere and leave its data on the lost node.
pub(crate) fn leaves_data(loss: &NodeLoss) -> bool {
    loss.instances.iter().any(|instance| instance.leaves_data)
}

/// Warns of an instance that would not come back by itself.
pub(crate) fn fate_role(instance: &LostInstance) -> TextRole {
    let waits_for_data = instance.member.is_none() && instance.data == Some(DataFate::Waits);
    if instance.is_replaced() && !waits_for_data { TextRole::Base } else { TextRole::Warning }
}

/// Returns a line for each instance of the node; empty if there is no forecast.
pub(crate) fn describe_loss(outlook: &Outlook, node: &NodeId) -> Vec<(String, TextRole)> {
    list_fates(outlook, node, |instance| format!("{} {}", instance.slot, describe_fate(instance, node)))
}

/// Like `describe_loss`, without long reasons.
pub(crate) fn describe_loss_briefly(
    outlook: &Outlook,
    node: &NodeId,
    view: &ClusterView,
) -> Vec<(String, TextRole)> {
    list_fates(outlook, node, |instance| {
        // The operator knows the stack, and not the helper that holds its volumes.
        let name = ServiceName::find_stack_in(&instance.slot).unwrap_or(&instance.slot);
        format!("{name} {}", describe_fate(&shorten_reasons(instance, node, view), node))
    })
}

fn list_fates(
    outlook: &Outlook,
    node: &NodeId,
    word: impl Fn(&LostInstance) -> String,
) -> Vec<(String, TextRole)> {
    let line = |instance: &LostInstance| (word(instance), fate_role(instance));
    match outlook.losses.get(node) {
        _ if is_outdated(outlook, node) => vec![("being worked out".to_owned(), TextRole::Inferred)],
        None => Vec::new(),
        Some(loss) if loss.costs_quorum => vec![(QUORUM_LOSS.to_owned(), TextRole::Critical)],
        Some(loss) if loss.instances.is_empty() => vec![("nothing stops".to_owned(), TextRole::Dim)],
        Some(loss) => {
            let more = (loss.unlisted > 0).then(|| (format!("and {} more", loss.unlisted), TextRole::Dim));
            loss.instances.iter().map(line).chain(more).collect()
        }
    }
}

/// True if the cluster has changed since this node's loss forecast was computed.
pub(crate) fn is_outdated(outlook: &Outlook, node: &NodeId) -> bool {
    outlook.outdated_losses.binary_search(node).is_ok()
}

const QUORUM_LOSS: &str = "quorum is lost: nothing starts elsewhere";

/// The nodes whose loss would need an operator or leave data behind. Finding them reads every forecast, which is too
/// slow for each frame.
pub(crate) fn find_risky_nodes(outlook: &Outlook) -> BTreeSet<NodeId> {
    let risky = outlook.losses.iter().filter(|(_, loss)| !loss.is_survived() || leaves_data(loss));
    risky.map(|(node, _)| node.clone()).collect()
}

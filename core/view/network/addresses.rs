//! Shows which node has each floating address of a service.

use std::sync::Arc;

use quorate_formats::report::write_note;
use quorate_model::address::WatchedAddress;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::InstanceNote;
use quorate_state::event::Severity;
use quorate_state::plan_report::WaitCause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::context::ViewContext;
use crate::network::address_trouble::AddressReports;
use crate::wording::words::VerdictWord;
use crate::{InstanceState, InstanceView, ServiceView};

/// A floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressView {
    /// The IP address.
    pub ip: String,
    /// The node that has the address, or may still have it.
    pub node: Option<NodeId>,
    /// True if that node currently reports the instance that holds the address.
    pub observed: bool,
    /// The service to migrate in order to move the address.
    pub held_by: ServiceName,
    /// Why clients may be unable to reach the address on that node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

impl AddressView {
    /// Says where the address is, such as `10.0.0.50 is on n2`.
    pub fn describe(&self) -> String {
        let ip = &self.ip;
        match (&self.node, &self.trouble) {
            (Some(node), Some(trouble)) => format!("{ip} is on {node}, but {trouble}"),
            (Some(node), None) if self.observed => format!("{ip} is on {node}"),
            (Some(node), None) => format!("{ip} was last known to be on {node}"),
            (None, _) => format!("no node is known to have {ip}"),
        }
    }
}

/// Adds the addresses to a service's row. `instances` are those of the service and of its address holder.
pub(crate) fn add_addresses(ctx: &ViewContext<'_>, row: &mut ServiceView, instances: &[&Arc<InstanceView>]) {
    let holder = row.name.address_holder().ok().filter(|_| row.spec.needs_address_holder());
    for address in &row.spec.addresses {
        let instance = instances.iter().find(|instance| {
            let is_down = matches!(
                instance.state,
                InstanceState::Waiting
                    | InstanceState::Starting
                    | InstanceState::Stopped
                    | InstanceState::Failed
            );
            let spec = ctx.state.services.get(&instance.service).map(|it| it.spec_of(instance.version));
            !is_down
                && spec.is_some_and(|spec| spec.held_addresses().iter().any(|held| held.ip == address.ip))
        });
        let running = instance.filter(|it| it.observed && it.state == InstanceState::Running);
        let held_by = holder.clone().unwrap_or_else(|| row.name.clone());
        let trouble = running.and_then(|instance| {
            let node = instance.node.as_ref()?;
            let report = &ctx.input.observed.nodes.get(node)?.report;
            let link_trouble = match report.networks.as_ref()?.choose_network(address) {
                Ok(network) => (!network.is_up).then(|| format!("{} has no link", network.interface)),
                Err(why) => Some(why),
            };
            let notes = ctx.list_notes(instance);
            let attach_failure = notes
                .iter()
                .find(|note| matches!(note, InstanceNote::AttachFailed { ip, .. } if *ip == address.ip));
            let removal = notes.iter().find(|note| **note == InstanceNote::AddressRemoved(address.ip));
            let describe = |note: &InstanceNote| write_note(note).into_owned();
            let present = link_trouble.or_else(|| attach_failure.map(describe)).or_else(|| {
                let token = instance.token.as_ref()?.parse().ok()?;
                let watched = WatchedAddress { ip: address.ip, token, restart: instance.restarts };
                ctx.address_reports
                    .get_or_init(|| {
                        AddressReports::gather(
                            ctx.input.observed.nodes.iter().filter(|(node, _)| ctx.is_seen(node)),
                        )
                    })
                    .explain_trouble(watched, node, &held_by)
            });
            // Removals are reported for a while after the last one, and must not hide an outage.
            present.or_else(|| removal.map(describe))
        });
        row.addresses.push(AddressView {
            ip: address.ip.to_string(),
            node: instance.and_then(|instance| instance.node.clone()),
            observed: running.is_some(),
            held_by,
            trouble,
        });
    }
    if row.replicas.wanted == 0 {
        return;
    }
    // The address follows the first primary. Until there is one, its absence is no news.
    let is_first_start =
        row.verdict.level == Severity::Notice && row.primary.as_ref().is_some_and(|it| it.term <= 1);
    let why = Arc::make_mut(&mut row.why);
    for address in row.addresses.iter().filter(|address| !is_first_start || address.node.is_some()) {
        let sentence = format!("; {}", address.describe());
        row.verdict.sentence.push_str(&sentence);
        why.verdict.push_str(&sentence);
        // Only the holder raises the alert, so that there is one for each problem.
        if address.trouble.is_some() && holder.is_none() && row.verdict.level < Severity::Warning {
            row.verdict.level = Severity::Warning;
            row.verdict.word = VerdictWord::Degraded;
        }
    }
    // The instance itself is well, so its row omits what the planner will do about the address, or why it cannot.
    if holder.is_none() && row.addresses.iter().any(|address| address.trouble.is_some()) {
        let well = instances.iter().filter(|instance| instance.waiting.is_empty());
        for waiting in
            well.filter_map(|it| it.slot.parse().ok()).flat_map(|slot| ctx.current_slot_waits(&slot))
        {
            match &waiting.cause {
                WaitCause::Operator(detail) => {
                    row.verdict.sentence.push_str(&format!("; {detail}"));
                    why.verdict.push_str(&format!("; {detail}"));
                }
                cause => why.because.insert(0, cause.to_string()),
            }
        }
    }
    let has_primary =
        ctx.state.primaries.contains_key(row.spec.origin.address_of.as_ref().unwrap_or(&row.name));
    why.because.extend(holder.map(|holder| {
        let place = if has_primary { "the primary" } else { "one healthy instance" };
        format!("{holder} keeps the address beside {place}; see quorate why {holder}")
    }));
    why.because.extend(row.spec.origin.address_of.iter().map(|owner| {
        let place = if has_primary { "its primary" } else { "a healthy instance of it" };
        format!("{} holds the address of {owner}, and runs only beside {place}", row.name)
    }));
}

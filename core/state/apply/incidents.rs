//! The record of the newest incident, and silences.

use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::units::{Millis, WallMs};

use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_text};
use crate::event::Event;
use crate::incident::{ALERT_KINDS, ALL_ALERTS, Incident, MAX_SILENCE, RECEIVERS_ALERT, Silence};
use crate::incident_ledger::IncidentLedger;
use crate::{Rejection, Reply};

impl EntryApplier<'_> {
    pub(super) fn record_incident(
        &mut self,
        incident: &Incident,
        ledger: Option<&IncidentLedger>,
    ) -> CommandResult {
        if incident.step != self.state.incident.as_ref().map_or(0, |last| last.step) + 1 {
            return Err(refused("another node has changed the incident", "look at it again"));
        }
        self.state.incident = Some(incident.clone().into());
        self.state.incident_ledger = ledger.map(|ledger| ledger.clone().into());
        Ok(Reply::Accepted)
    }

    pub(super) fn set_silence(&mut self, key: &str, span: Millis, reason: &str) -> CommandResult {
        let key = self.complete_alert_key(key)?;
        if span > MAX_SILENCE {
            return Err(refused(
                format!("a silence lasts at most {} days", MAX_SILENCE.0 / 86_400_000),
                "ask for a shorter one",
            ));
        }
        if span == Millis(0) && !self.state.silences.contains_key(&key) {
            return Err(not_found("silence", key));
        }
        let now = self.at;
        let by = self.requester_name();
        let silences = &mut self.state.silences;
        let obsolete: Vec<String> = silences
            .iter()
            .filter(|(other, it)| it.until <= now || **other == key)
            .map(|(other, _)| other.clone())
            .collect();
        if silences.len() - obsolete.len() >= limits::SILENCES {
            return Err(refused(
                format!("there are {} silences already", limits::SILENCES),
                "silence a whole kind, such as service",
            ));
        }
        for other in &obsolete {
            silences.remove(other);
        }
        if span > Millis(0) {
            let until = WallMs(now.0.saturating_add(span.0));
            let reason = truncate_text(reason.trim(), limits::TEXT_BYTES);
            silences.insert(key.clone(), Silence { until, by, reason });
        }
        self.emit_event(Event::Silenced { key, span });
        Ok(Reply::Accepted)
    }

    /// Expands a bare name to the key of its node, service or job. Refuses an unknown key, which would silence nothing.
    fn complete_alert_key(&self, key: &str) -> Result<String, Rejection> {
        let state = &*self.state;
        let find_node = |name: &str| state.nodes.get(&name.parse().ok()?);
        let is_service = |name: &str| name.parse().is_ok_and(|name| state.services.contains_key(&name));
        let is_job = |name: &str| name.parse().is_ok_and(|name| state.jobs.contains_key(&name));
        let knows_all_keys = state.level >= FeatureLevel::V0_12 && key.len() <= limits::TEXT_BYTES;
        let is_known = match key.splitn(3, '/').collect::<Vec<_>>()[..] {
            [kind] if kind == ALL_ALERTS || ALERT_KINDS.contains(&kind) => true,
            ["parent" | "token"] if knows_all_keys && find_node(key).is_none() && !is_service(key) => true,
            [RECEIVERS_ALERT]
                if state.level >= FeatureLevel::V0_14 && find_node(key).is_none() && !is_service(key) =>
            {
                true
            }
            ["token", name] if knows_all_keys => {
                name.parse().is_ok_and(|name| state.tokens.contains_key(&name))
            }
            ["links", "mtu" | "packet_loss"] => knows_all_keys,
            ["node", name, _] if knows_all_keys => find_node(name).is_some(),
            ["service", name, _] if knows_all_keys => is_service(name),
            ["job"] if !state.jobs.is_empty() => true,
            ["job", name] => is_job(name),
            [name] if is_job(name) && find_node(name).is_none() => return Ok(format!("job/{name}")),
            [name] => match (find_node(name).is_some(), is_service(name)) {
                (true, true) => {
                    return Err(refused(
                        format!("{name} is a node and a service"),
                        format!("write node/{name} or service/{name}"),
                    ));
                }
                (true, false) => return Ok(format!("node/{name}")),
                (false, true) => return Ok(format!("service/{name}")),
                (false, false) => false,
            },
            ["service", name] if is_service(name) => true,
            ["service", name] if state.level >= FeatureLevel::V0_13 => {
                state.resolve_project(name).and_then(|project| project.silence_key()).as_deref() == Some(key)
            }
            ["node" | "backup" | "plugin", name] => find_node(name).is_some(),
            ["node", name, "disk"] if state.level >= FeatureLevel::V0_6 => find_node(name).is_some(),
            ["plugin", name, plugin] => {
                find_node(name).is_some_and(|node| node.facts.plugins.contains_key(plugin))
            }
            _ => false,
        };
        if is_known || state.silences.contains_key(&key.to_owned()) {
            Ok(key.to_owned())
        } else {
            Err(not_found("alert key, node or service", truncate_text(key, limits::NAME_BYTES)))
        }
    }
}

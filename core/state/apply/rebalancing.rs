//! Keeps the set of services that are being rebalanced. The planner moves their instances by ordinary migrations.

use quorate_formats::events::describe_skipped_rebalance;
use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceRole;

use super::{CommandResult, EntryApplier, limits, truncate_text};
use crate::command::RebalanceStep;
use crate::event::Severity;
use crate::{RecordTable, Reply, ServiceRecord, State};

impl EntryApplier<'_> {
    pub(super) fn change_rebalancing(&mut self, step: &RebalanceStep) -> CommandResult {
        let before = self.state.rebalancing.hash();
        match step {
            RebalanceStep::Begin(named) => {
                for name in named {
                    self.require_live_service(name)?;
                    self.refuse_job(name, "each of its runs is placed on the best node anyway")?;
                    self.check_may_move(name)?;
                }
                let usual = self
                    .state
                    .services
                    .iter()
                    .filter(|(_, service)| is_rebalanced_by_default(self.state, service));
                let names: Vec<ServiceName> = if named.is_empty() {
                    usual.map(|(name, _)| name.clone()).collect()
                } else {
                    named.clone()
                };
                for name in names {
                    self.state.rebalancing.insert(name, self.state.revision);
                }
            }
            RebalanceStep::Finish(names) => {
                names.iter().for_each(|name| _ = self.state.rebalancing.remove(name));
            }
            RebalanceStep::Skip(name, because) => {
                if self.state.rebalancing.remove(name).is_some() {
                    let text = truncate_text(&describe_skipped_rebalance(name, because), limits::TEXT_BYTES);
                    self.emit_note("service", name, Severity::Warning, text);
                }
            }
            RebalanceStep::Cancel => self.state.rebalancing = RecordTable::new(),
        }
        Ok(if self.state.rebalancing.hash() == before { Reply::Unchanged } else { Reply::Accepted })
    }
}

fn is_rebalanced_by_default(state: &State, service: &ServiceRecord) -> bool {
    let spec = &service.spec;
    let is_cheap_to_move = service.wanted_count() > 1
        && !(service.exclusive
            || spec.keeps_data_on_host()
            || spec.role() != ServiceRole::Server
            || state.carries_others(&spec.name));
    is_cheap_to_move || spec.relations().auto_rebalance
}

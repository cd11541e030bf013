//! Checks that the copy which a view calls an instance's newest data is the newest: no process under a later grant had
//! begun to write on another host before the view's horizon.
//!
//! Writes from before a recovery are left out. The lost log may have been the only record of them.

use quorate_model::data::UNMARKED;
use quorate_model::ids::Token;

use super::look::Look;
use crate::ground_truth::CheckResult;

pub(super) fn check_data(look: &Look<'_>) -> CheckResult {
    for row in look.view.data.values().filter(|_| look.is_state_current()) {
        let Some(copy) = row.newest_copy() else { continue };
        let Some(generation) = copy.generation.parse::<Token>().ok().filter(|it| *it != UNMARKED) else {
            continue;
        };
        let later = look.past.processes.iter().find(|past| {
            past.has_data
                && past.token > generation
                && past.token.epoch == look.view.cluster.epoch
                && past.started_us < look.horizon_us
                && look.host_of(&copy.node) != Some(past.host)
                && past.slot.service == row.service
                && past.slot.to_string() == row.instance
        });
        if let Some(past) = later {
            return Err(format!(
                "it shows the newest data of {} as {}, but {} has written under token {}",
                row.instance,
                copy.name(),
                look.hosts[past.host].name,
                past.token
            ));
        }
    }
    Ok(())
}

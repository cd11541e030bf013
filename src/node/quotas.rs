//! Checks the writes of callers against the quotas before they are proposed.

use std::time::Duration;

use quorate_api::ports::{QuotaUse, SubmitError};
use quorate_host::lock::lock;
use quorate_state::command::{Command, Proposal};
use quorate_state::{Answer, Rejection};

use crate::context::NodeContext;
use crate::leader::proposals;

/// Proposes those proposals that fit the quotas. Returns one outcome for each proposal, in order.
pub(crate) async fn submit_within_quotas(
    context: &NodeContext,
    proposals: Vec<Proposal>,
    within: Duration,
) -> Vec<Result<Answer, SubmitError>> {
    let mut checks = check_each(context, &proposals);
    if checks.iter().all(Result::is_ok) {
        return proposals::submit_all(context, &proposals, within).await;
    }
    // This node may not have applied a delete that has just made room.
    if let Err(error) = proposals::read_linearizable(context, within).await {
        return vec![Err(error); proposals.len()];
    }
    checks = check_each(context, &proposals);
    let fitting: Vec<Proposal> =
        proposals.into_iter().zip(&checks).filter(|(_, check)| check.is_ok()).map(|(it, _)| it).collect();
    let mut outcomes = proposals::submit_all(context, &fitting, within).await.into_iter();
    let revision = context.replica.applied.inspect(|state| state.revision);
    let outcome = |check| match check {
        Ok(()) => outcomes.next().unwrap_or(Err(SubmitError::Stopping)),
        Err(rejection) => Ok(Answer { revision, result: Err(rejection) }),
    };
    checks.into_iter().map(outcome).collect()
}

fn check_each(context: &NodeContext, proposals: &[Proposal]) -> Vec<Result<(), Rejection>> {
    let mut pending = 0;
    let of_keys: Vec<_> = context.replica.applied.inspect(|state| {
        if state.has_room_for_new_keys(proposals.iter().map(|it| &it.command)) {
            return vec![Ok(()); proposals.len()];
        }
        proposals.iter().map(|it| state.check_kv_quota(&it.command, &mut pending)).collect()
    });
    let both = proposals.iter().zip(of_keys);
    both.map(|(it, of_key)| of_key.and_then(|()| check_specs(context, &[&it.command]))).collect()
}

/// Checks the deploys among these commands, taken together.
pub(crate) fn check_specs(context: &NodeContext, commands: &[&Command]) -> Result<(), Rejection> {
    if !commands.iter().any(|it| {
        matches!(
            it,
            Command::Deploy { .. }
                | Command::DeployServices { .. }
                | Command::DeployWithData { .. }
                | Command::DeployRelease { .. }
                | Command::DeployClone { .. }
        )
    }) {
        return Ok(());
    }
    let state = context.applied_state();
    lock(&context.replica.spec_meter).check_quota(
        &state,
        commands,
        context.options.config.specs_quota.to_bytes(),
    )
}

/// The use of each quota, by this node's State.
pub(crate) fn measure_quotas(context: &NodeContext) -> Vec<QuotaUse> {
    let state = context.applied_state();
    let specs = lock(&context.replica.spec_meter).measure(&state);
    vec![
        QuotaUse { name: "kv", used: state.kv_memory_bytes(), limit: state.cluster.settings.kv_quota_bytes },
        QuotaUse { name: "specs", used: specs, limit: context.options.config.specs_quota.to_bytes() },
    ]
}

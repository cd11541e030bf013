//! Lets the deploys of a project take turns.

use std::time::{Duration, Instant};

use quorate_model::units::Millis;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ListReleasesResponse, ReleaseFate, ReleaseTurn, ViewSelection};
use quorate_state::{DeployTurnVerdict, ReleaseAhead};
use quorate_view::InstanceState;

use super::fetch::{fetch_releases, find_newest_number, find_releases, is_first_release, is_passing};
use super::host_queue::{DeployTicket, await_earlier_deploys};
use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::progress_line::ProgressLine;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a deploy saw when its turn came. 0 stands for no release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeployTurn {
    newest: u64,
    pub(crate) replaces: u64,
}

fn read_release_ahead(list: &ListReleasesResponse, idle_for: Duration) -> ReleaseAhead {
    ReleaseAhead {
        is_unfinished: list.candidate.is_some(),
        is_held: list.items.first().is_some_and(|release| release.fate() == ReleaseFate::Held),
        is_first: is_first_release(list, find_newest_number(list)),
        is_prepared: list.candidate.as_ref().is_some_and(|candidate| candidate.is_prepared),
        has_running_step: list.has_running_step,
        idle_for: Millis(idle_for.as_secs() * 1_000),
    }
}

/// Waits while an earlier release of the project is making progress.
pub(crate) async fn await_turn(
    client: &mut ApiClient,
    project: &str,
    until: Instant,
) -> Result<DeployTurn, ApiError> {
    // The deploy itself reports a cluster that does not answer.
    let Ok(Some(mut list)) = find_releases(client, project).await else { return Ok(DeployTurn::default()) };
    let mut line = ProgressLine::new(client.output);
    let mut active_at = Instant::now();
    loop {
        let newest = find_newest_number(&list);
        match read_release_ahead(&list, active_at.elapsed()).judge_turn() {
            DeployTurnVerdict::Follow => return Ok(DeployTurn { newest, replaces: 0 }),
            DeployTurnVerdict::Replace => return Ok(DeployTurn { newest, replaces: newest }),
            DeployTurnVerdict::Wait => {}
        }
        let by = list.items.first().map_or("", |release| release.by.as_str());
        let whose = match list.candidate {
            Some(_) => format!("release {newest} of {project}, by {by}"),
            None => format!("a step of {project}, which runs again"),
        };
        if Instant::now() >= until {
            return Err(ApiError::rejected(
                format!("{whose}, is still in progress; nothing was deployed"),
                format!("deploy again once it has ended; `quorate versions {}` shows it", list.name),
            ));
        }
        let text = format!("waiting for the end of {whose}");
        line.show(&text, &text);
        tokio::time::sleep(POLL_INTERVAL).await;
        match fetch_releases(client, project).await {
            Ok(next) => {
                if next.candidate != list.candidate || is_active(client, &next).await {
                    active_at = Instant::now();
                }
                list = next;
            }
            Err(error) if error.code == ErrorCode::NotFound => return Ok(DeployTurn::default()),
            Err(error) if is_passing(&error) => active_at = Instant::now(),
            Err(error) => return Err(error),
        }
    }
}

/// True unless it is known that no instance starts or stops. A new instance starts until it is healthy.
async fn is_active(client: &mut ApiClient, list: &ListReleasesResponse) -> bool {
    let Some(candidate) = &list.candidate else { return false };
    let Ok(fetched) = fetch_selection(client, false, ViewSelection::of_services(&list.services)).await else {
        return true;
    };
    let has_turn =
        |name: &str| candidate.members.iter().any(|it| it.service == name && it.turn() == ReleaseTurn::Begun);
    fetched.view.instances.values().any(|instance| match instance.state {
        InstanceState::Starting | InstanceState::Stopping => true,
        InstanceState::Running => !instance.health.is_good() && has_turn(instance.service.as_str()),
        _ => false,
    })
}

/// Returns 0 if the project has no release.
pub(crate) async fn fetch_newest_number(client: &mut ApiClient, project: &str) -> Result<u64, ApiError> {
    Ok(find_releases(client, project).await?.as_ref().map_or(0, find_newest_number))
}

impl DeployTurn {
    /// Refuses the deploy if a release has begun after `known`, the newest one before its build.
    pub(crate) fn refuse_if_overtaken(self, project: &str, known: Option<u64>) -> Result<(), ApiError> {
        if known.is_none_or(|known| self.newest <= known) {
            return Ok(());
        }
        Err(ApiError::rejected(
            format!(
                "release {} of {project} began while this deploy was building or waiting, and may have newer sources; nothing was deployed",
                self.newest
            ),
            format!("see `quorate versions {project}`, and deploy again if you want to replace that release"),
        ))
    }

    /// True if the deploy may have been refused only because another release or a step began first.
    pub(crate) async fn is_lost(self, client: &mut ApiClient, project: &str, error: &ApiError) -> bool {
        if !matches!(error.code, ErrorCode::Rejected | ErrorCode::StaleRevision) {
            return false;
        }
        let Ok(Some(list)) = find_releases(client, project).await else { return false };
        find_newest_number(&list) != self.newest || list.has_running_step
    }
}

/// The turn of an edit of the deployed files. Those are read only after the wait, because the release ahead may fail or be
/// rolled back meanwhile, and an edit of its files would deploy it again.
pub(crate) struct EditTurn {
    pub(crate) ticket: Option<DeployTicket>,
    pub(crate) turn: DeployTurn,
    seen: Option<(u64, u64)>,
}

/// The numbers of the newest release, and of the deployed one.
async fn fetch_numbers(client: &mut ApiClient, project: &str) -> Result<Option<(u64, u64)>, ApiError> {
    let read = |list: ListReleasesResponse| {
        (find_newest_number(&list), list.candidate.map_or(list.current, |candidate| candidate.number))
    };
    Ok(find_releases(client, project).await?.map(read))
}

impl EditTurn {
    pub(crate) async fn await_project(
        client: &mut ApiClient,
        project: &str,
        patience: Duration,
    ) -> Result<Self, ApiError> {
        let until = Instant::now() + patience;
        let ticket = await_earlier_deploys(client, project, patience).await?;
        let turn = await_turn(client, project, until).await?;
        Ok(Self { ticket, turn, seen: fetch_numbers(client, project).await? })
    }

    pub(crate) async fn refuse_if_overtaken(
        &self,
        client: &mut ApiClient,
        project: &str,
    ) -> Result<(), ApiError> {
        if fetch_numbers(client, project).await? == self.seen {
            return Ok(());
        }
        Err(ApiError::rejected(
            format!("{project} was deployed or rolled back just now, so nothing was changed"),
            "run the command again",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_does_not_replace_a_release_that_overtook_it() {
        let turn = DeployTurn { newest: 2, replaces: 0 };
        let refused =
            [None, Some(0), Some(1), Some(2)].map(|known| turn.refuse_if_overtaken("shop", known).is_err());
        assert_eq!(refused, [false, true, true, false]);
    }
}

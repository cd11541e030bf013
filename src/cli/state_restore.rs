//! Follows a restore for as long as the instance keeps its data, and reports a refusal as an error.

use std::time::{Duration, Instant};

use quorate_model::data_backup::WantedBackup;
use quorate_model::job::format_utc;
use quorate_model::units::WallMs;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ViewSelection, ViewTable};
use quorate_state::event::Severity;
use quorate_view::DataView;

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::progress_line::ProgressLine;
use crate::wait::{WaitArgs, timeout_error};

/// Longer than a node waits for a storage that does not answer.
const CHECK_PATIENCE: Duration = Duration::from_secs(300);

/// Waits until the node has found the backup and room for it, and with `--wait` until the backup is ready for the start.
pub(super) async fn await_download(
    client: &mut ApiClient,
    wait: &WaitArgs,
    selection: &ViewSelection,
    (instance, wanted): (&str, WantedBackup),
    revision: u64,
) -> Result<(), ApiError> {
    let began = Instant::now();
    let mut line = ProgressLine::new(client.output);
    let mut stage = format!("the node of {instance} looks for the backup");
    let remedy = format!("see `quorate state {instance}`");
    loop {
        let view = match fetch_selection(client, false, selection.clone()).await {
            Ok(fetched) => Some(fetched.view),
            // A download outlasts a change of leader and a restart of the node.
            Err(error) if wait.wait && matches!(error.code, ErrorCode::NoQuorum | ErrorCode::Unreachable) => {
                None
            }
            Err(error) => return Err(error),
        };
        if let Some(view) = view.filter(|view| view.revision.0 >= revision) {
            let Some(backups) = view.data.get(instance).and_then(|data| data.backups.as_ref()) else {
                return Err(ApiError::failed(format!("{instance} no longer has backups"), remedy));
            };
            if let Some(why) = &backups.restore_refusal {
                let is_unknown = matches!(wanted, WantedBackup::Id(id) if backups.backups.iter().all(|backup| backup.id != id));
                return Err(ApiError::restore_refused(instance, why, is_unknown));
            }
            if backups.is_restore_withdrawn {
                return Err(ApiError::failed(format!("the restore of {instance} was withdrawn"), remedy));
            }
            if !backups.checks_restore {
                return Ok(());
            }
            if let Some(progress) = &backups.restore_progress {
                if !wait.wait {
                    line.print_lasting(progress);
                    return Ok(());
                }
                stage.clone_from(progress);
                line.show(progress, progress);
            }
        }
        if wait.wait && began.elapsed() >= Duration::from_millis(wait.timeout.0) {
            return Err(timeout_error(wait, &stage));
        }
        if !wait.wait && began.elapsed() >= CHECK_PATIENCE {
            return Err(ApiError::failed(
                format!(
                    "the node of {instance} does not have the backup yet, and will restore it when it does"
                ),
                format!("to withdraw the restore: quorate state {instance} --keep"),
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// What the node has warned of while it examined the backup. The restore proceeds even if this cannot be read.
pub(super) async fn list_warnings_since(
    client: &mut ApiClient,
    instance: &str,
    revision: u64,
) -> Vec<String> {
    let fetched = fetch_selection(client, false, ViewSelection::of_tables(&[ViewTable::Events])).await;
    let events = fetched.map(|fetched| fetched.view.events.clone()).unwrap_or_default();
    let warnings = events.iter().filter(|event| {
        event.revision.0 > revision && event.level == Severity::Warning && event.subject.name() == instance
    });
    warnings.map(|event| event.text.clone()).collect()
}

/// A backup that has not passed its check may be whole, and much closer to the wanted time than the `checked` one.
pub(super) fn refuse_unchecked_backups(
    data: &DataView,
    (time, now): (WallMs, WallMs),
    checked: &str,
) -> Result<(), ApiError> {
    let Some(backups) = data.backups.as_ref().filter(|backups| backups.may_have_unchecked_until(time)) else {
        return Ok(());
    };
    if time > now {
        return Err(ApiError::failed(
            format!("{} is in the future: the cluster's time is {}", format_utc(time), format_utc(now)),
            format!("name an earlier time, or use `--restore latest` for {checked}"),
        ));
    }
    Err(ApiError::failed(
        format!("{} may have unchecked backups that are closer to that time than {checked}", data.instance),
        format!("choose a backup by its id; `restic -r {} snapshots` lists all", backups.repository),
    ))
}

//! `quorate backups PROJECT --prove`: asks for a proof, and waits for it. The leader makes the proof, so an interrupt
//! leaves nothing behind.

use quorate_model::ids::ServiceName;
use quorate_model::project_clone::rehearsal::describe_span;
use quorate_proto::ViewSelection;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use serde_json::json;

use super::POLL_INTERVAL;
use crate::actions::service_request;
use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::progress_line::ProgressLine;
use crate::releases::fetch::is_passing;
use crate::report::{WriteReport, report_write};

pub(crate) async fn prove_backup(client: &mut ApiClient, name: &str) -> Result<(), ApiError> {
    let project = ServiceName::find_stack_in(name).unwrap_or(name);
    let answer = client.submit(Change::Prove(service_request(project))).await?;
    let stack = ServiceName::of_stack(project)?;
    let mut line = ProgressLine::new(client.output);
    let text = format!("restoring the newest backup of {project} into a sealed clone");
    let proof = loop {
        line.show(&text, &text);
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = match fetch_selection(client, false, ViewSelection::of_services(&[stack.as_str()])).await {
            Ok(fetched) if fetched.view.revision.0 >= answer.revision => fetched.view,
            Err(error) if !is_passing(&error) => return Err(error),
            Ok(_) | Err(_) => continue,
        };
        let backups = view.data.get(&stack.first_slot().to_string()).and_then(|data| data.backups.as_ref());
        let Some(status) = backups.map(|backups| &backups.proof) else {
            return Err(ApiError::failed(
                format!("{project} no longer has backups"),
                "see `quorate backups`",
            ));
        };
        if let Some(last) = status.last.as_ref().filter(|_| !status.is_running) {
            break last.clone();
        }
    };
    drop(line);
    if let Some(why) = &proof.failure {
        let because = format!("the backup {} of {project} is not proven: {why}", proof.backup);
        return Err(ApiError::failed(
            because,
            format!("`quorate events {project}` shows how far its clone came"),
        ));
    }
    let what = format!(
        "the backup {} of {project} is proven: its clone was healthy after {}",
        proof.backup,
        describe_span(proof.took)
    );
    let mut report = WriteReport::from(&what);
    report.json = vec![("proof", json!(proof))];
    report_write(client, report, answer, None).await
}

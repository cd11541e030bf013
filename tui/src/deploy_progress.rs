//! Follows a confirmed deploy until the cluster has accepted it. Builds and copies run in the cockpit's process.

use quorate_paint::format;
use quorate_paint::placement::largest_area;
use quorate_view::Severity;
use ratatui::layout::Rect;

use crate::app::App;
use crate::deploy_messages::{DeployInput, DeployOrder, DeployReceipt, DeployRequest};
use crate::deploy_state::RunningDeploy;
use crate::msg::CockpitRequest;
use crate::popup_state::{Output, Popup};

/// For how long after the warning the operator can leave.
const LEAVE_WINDOW_MS: u64 = 8_000;

impl App {
    pub(crate) fn begin_deploy(
        &mut self,
        what: String,
        order: Box<DeployOrder>,
        digest: String,
    ) -> CockpitRequest {
        let id = self.next_request_id();
        let is_from_editor = !matches!(order.input, DeployInput::Path { .. });
        self.deploys.running =
            Some(RunningDeploy { id, what, last_lines: Vec::new(), is_from_editor, warned_ms: None });
        self.show_running_deploy();
        CockpitRequest::Deploy(DeployRequest::Run { id, order, digest })
    }

    /// Opens the box with the progress. Returns false if no deploy is running.
    pub(crate) fn show_running_deploy(&mut self) -> bool {
        let Some(running) = &self.deploys.running else { return false };
        let rows = self.wrap_for_box(&running.last_lines.join("\n"));
        let last = &rows[rows.len().saturating_sub(self.count_box_rows())..];
        let answer = (!last.is_empty()).then(|| Ok(last.join("\n")));
        let title = format!("IN PROGRESS: {}", running.what);
        self.popups.push(Popup::Output(Output { title, request: running.id, answer, scroll: 0 }));
        true
    }

    fn count_box_rows(&self) -> usize {
        usize::from(largest_area(Rect::new(0, 0, self.size.0, self.size.1)).height.saturating_sub(2))
    }

    fn wrap_for_box(&self, text: &str) -> Vec<String> {
        let width = usize::from(self.size.0.saturating_sub(6)).max(2);
        text.lines().flat_map(|line| format::wrap_text(line, width)).collect()
    }

    /// Closes the box that waits for this request. Returns false if the operator has closed it.
    pub(crate) fn close_box_of(&mut self, id: u64) -> bool {
        self.popups.pop_if(|popup| matches!(popup, Popup::Output(output) if output.request == id)).is_some()
    }

    /// Shows the end of the text, where the error follows the output of a build.
    pub(crate) fn show_failure(&mut self, title: &str, text: &str) {
        let rows = self.wrap_for_box(text);
        let scroll = rows.len().saturating_sub(self.count_box_rows());
        let answer = Some(Err(rows.join("\n")));
        self.popups.push(Popup::Output(Output { title: title.to_owned(), request: 0, answer, scroll }));
    }

    pub(crate) fn receive_deploy_progress(&mut self, id: u64, lines: Vec<String>) {
        let Some(running) = self.deploys.running.as_mut().filter(|running| running.id == id) else { return };
        let text = format!("{}: {}", running.what, format::clean(lines.last().map_or("", String::as_str)));
        running.last_lines = lines;
        if self.close_box_of(id) {
            self.show_running_deploy();
        } else if self.popups.is_empty()
            && self.notice.as_ref().is_none_or(|notice| notice.level < Severity::Warning)
        {
            self.show_notice(Severity::Notice, text);
        }
    }

    pub(crate) fn finish_deploy(&mut self, id: u64, outcome: Result<DeployReceipt, String>) {
        let Some(running) = self.deploys.running.take_if(|running| running.id == id) else { return };
        let is_watched = self.close_box_of(id);
        let receipt = match outcome {
            Ok(receipt) => receipt,
            Err(mut why) => {
                if running.is_from_editor {
                    why.push_str(&self.keymap.fill_keys("\n{deploy} opens your draft again."));
                }
                return self.show_failure(&format!("FAILED: {}", running.what), &why);
            }
        };
        if running.is_from_editor {
            self.draft_spec = None;
        }
        if let Some(project) = receipt.release.filter(|_| is_watched) {
            self.open_releases(project);
        }
        if receipt.must_be_read {
            let answer = Some(Ok(self.wrap_for_box(&receipt.output).join("\n")));
            let title = format!("ACCEPTED: {}", running.what);
            self.popups.push(Popup::Output(Output { title, request: 0, answer, scroll: 0 }));
        } else {
            self.show_notice(Severity::Ok, receipt.output.lines().next().unwrap_or_default());
        }
    }

    /// Warns once that leaving would stop a deploy. Returns true if the cockpit has to stay.
    pub(crate) fn stay_for_deploy(&mut self) -> bool {
        let now_ms = self.now_ms;
        let Some(running) = &mut self.deploys.running else { return false };
        if running.warned_ms.replace(now_ms).is_some_and(|at| now_ms < at + LEAVE_WINDOW_MS) {
            return false;
        }
        let text = self
            .keymap
            .fill_keys("leaving stops the deploy in progress: {deploy} shows it, {leave} leaves anyway");
        self.show_notice(Severity::Warning, text);
        true
    }
}

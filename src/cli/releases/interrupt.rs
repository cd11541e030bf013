//! Tells an operator who presses Ctrl-C during `--wait` that the release continues.

use std::sync::Arc;

use quorate_cockpit::command_line::with_cockpit;
use quorate_host::signal::{end_by_signal, is_ignored};
use tokio::signal::unix::{SignalKind, signal};

use crate::output_format::{OutputFormat, print_note};

/// An interrupt prints the returned note for as long as the caller keeps it.
pub(super) fn explain_interrupt(output: OutputFormat, project: &str, number: u64) -> Option<Arc<String>> {
    if output != OutputFormat::Table || with_cockpit(|_| ()).is_some() || is_ignored(libc::SIGINT) {
        return None;
    }
    let mut interrupts = signal(SignalKind::interrupt()).ok()?;
    let note = Arc::new(format!(
        "\nRelease {number} of {project} continues in the cluster; `quorate versions {project}.stack` shows its outcome."
    ));
    let kept = Arc::downgrade(&note);
    // The handler cannot be removed, so this task has to outlast the wait.
    tokio::spawn(async move {
        if interrupts.recv().await.is_some() {
            if let Some(note) = kept.upgrade() {
                print_note(&note);
            }
            end_by_signal(libc::SIGINT);
        }
    });
    Some(note)
}

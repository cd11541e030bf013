//! Dialogs about jobs: running, pausing, resuming and cancelling.

use quorate_core::command::{Command, JobAction};
use quorate_core::ids::ServiceName;

use super::{ask_confirmation, command_action};
use crate::app::App;
use crate::commands::{Confirmation, UiCommand};
use crate::keymap::Chord;
use crate::popups::dialog::Dialog;
use crate::rows::RowSubject;

/// What a command would do to this job or run, if anything.
pub(crate) fn find_job_action(
    app: &App,
    cmd: UiCommand,
    subject: &RowSubject,
) -> Option<(ServiceName, JobAction)> {
    let RowSubject::Job(name, number) = subject else { return None };
    let job = app.find_job(name)?;
    let is_open = job.runs.iter().any(|run| run.outcome.is_none() && number.is_none_or(|it| it == run.run));
    let action = match cmd {
        UiCommand::RunJob => JobAction::Run,
        UiCommand::PauseJob if !job.paused => JobAction::Pause,
        UiCommand::ResumeJob if job.paused => JobAction::Resume,
        UiCommand::CancelRun if is_open => JobAction::Cancel(*number),
        _ => return None,
    };
    Some((name.clone(), action))
}

/// `JOB#RUN` of that run, or of the newest that has started.
pub(crate) fn name_run_output(app: &App, name: &ServiceName, number: Option<u64>) -> Option<String> {
    let run = app
        .find_job(name)?
        .runs
        .iter()
        .find(|run| run.started_at.is_some() && number.is_none_or(|it| it == run.run))?;
    Some(format!("{name}#{}", run.run))
}

pub(super) fn ask_about_jobs(app: &mut App, cmd: UiCommand, by: Chord) {
    let mut chosen: Vec<_> =
        app.selected_subjects().iter().filter_map(|subject| find_job_action(app, cmd, subject)).collect();
    chosen.dedup();
    let actions = chosen.into_iter().map(|(job, action)| {
        let what = match action {
            JobAction::Run => format!("run {job} now"),
            JobAction::Pause => format!("pause {job}; what is under way goes on"),
            JobAction::Resume | JobAction::Rewind => {
                format!("resume {job}; the times of its pause are not made up for")
            }
            JobAction::Cancel(Some(run)) => format!("cancel run {run} of {job}"),
            JobAction::Cancel(None) => format!("cancel all runs of {job} that wait or are under way"),
        };
        command_action(what, Command::SteerJob(job, action))
    });
    let (title, undo, effect) = match cmd {
        UiCommand::RunJob => ("RUN NOW", UiCommand::CancelRun, "cancels the run; what it has done stays"),
        UiCommand::PauseJob => ("PAUSE", UiCommand::ResumeJob, "resumes it"),
        UiCommand::ResumeJob => ("RESUME", UiCommand::PauseJob, "pauses it"),
        _ => ("CANCEL", UiCommand::RunJob, "runs it anew"),
    };
    let undo = format!("{} {effect}", app.keymap.name_key(undo));
    ask_confirmation(app, Dialog::new(title, Confirmation::PressY, by, actions.collect()), &[], &undo);
}

//! Connects the remedies of the status lines to the cockpit's commands. A key that the lines name acts on the subject
//! that they name. Where the key would act on something else, the lines name the typed command instead.

use std::cell::RefCell;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::WallMs;
use quorate_status::{FittedText, Remedy, RemedyInput, RemedySubject, StatusLines, Voice};
use quorate_view::{ClusterKind, ClusterView, ProjectReleaseView, ReplicaCounts};

use crate::app::App;
use crate::commands;
use crate::commands::{Confirmation, UiCommand};
use crate::keymap::KeyMatch;
use crate::location::ScreenId;
use crate::rows::{RowSubject, parse_subject};
use crate::subjects::describe_subject;

/// Words remedies as the configured keys, and times in the operator's zone. It names no key that would be refused.
pub(crate) struct KeyVoice<'a> {
    app: &'a App,
}

impl Voice for KeyVoice<'_> {
    fn find_input(&self, remedy: &Remedy) -> Option<RemedyInput> {
        let app = self.app;
        if let Remedy::Attach(node) = remedy {
            // Without a login, the cockpit probably runs on the host that is cut off, and reaches no more than its node.
            let is_demo = app.view.as_ref().is_some_and(|view| view.cluster.kind == ClusterKind::Demo);
            let may_reach = (is_demo || app.settings.context.is_some()) && app.explain_detached().is_none();
            return app.typed_input(&format!("attach {node}")).filter(|_| may_reach);
        }
        let (cmd, subject) = app.find_remedy_command(remedy)?;
        let key = app.keymap.keys_for(cmd).into_iter().next();
        key.map(RemedyInput::Key).or_else(|| app.typed_command(cmd, &subject))
    }

    fn format_clock(&self, at: WallMs) -> String {
        self.app.clock.clock_time(at)
    }
}

/// The voice of the status lines, which stand above every screen and every selection.
struct StatusVoice<'a> {
    app: &'a App,
    named: RefCell<Vec<RemedyInput>>,
}

impl Voice for StatusVoice<'_> {
    fn find_input(&self, remedy: &Remedy) -> Option<RemedyInput> {
        let app = self.app;
        let input = match app.find_remedy_command(remedy) {
            Some((cmd, subject)) if !app.does_key_reach(cmd, &subject) => app.typed_command(cmd, &subject),
            _ => app.voice().find_input(remedy),
        };
        self.named.borrow_mut().extend(input.clone());
        input
    }

    fn format_clock(&self, at: WallMs) -> String {
        self.app.voice().format_clock(at)
    }

    fn word_host_loss(&self) -> Option<FittedText> {
        self.app.fit_host_loss()
    }

    fn list_uncounted(&self) -> Vec<ReplicaCounts> {
        self.app.board.unlisted.values().copied().filter(|_| self.app.is_home()).collect()
    }

    fn describe_fate(&self, release: &ProjectReleaseView) -> &'static str {
        if release.is_held() { "failed and was not rolled back" } else { release.describe_fate() }
    }
}

impl App {
    pub(crate) fn voice(&self) -> KeyVoice<'_> {
        KeyVoice { app: self }
    }

    /// Returns the status lines of the current view, and the keys and typed commands that they may name.
    pub(crate) fn word_status(&self, view: &ClusterView) -> (StatusLines, Vec<RemedyInput>) {
        let voice = StatusVoice { app: self, named: RefCell::default() };
        let lines = self.situation.word_lines(view, self.current_outlook(view), self.view_age_ms(), &voice);
        (lines, voice.named.into_inner())
    }

    /// Lists the commands that the status lines advise, each with its subject.
    pub(crate) fn list_advised(&self) -> impl Iterator<Item = (UiCommand, RowSubject)> {
        self.situation.remedies().iter().filter_map(|remedy| self.find_remedy_command(remedy))
    }

    /// Returns the subject that the status lines name for a command, if the command applies to that subject instead of
    /// the selection.
    pub(crate) fn find_advised_subject(&self, cmd: UiCommand) -> Option<RowSubject> {
        let advised: Vec<RowSubject> = self
            .list_advised()
            .filter(|(advised, subject)| *advised == cmd && *subject != RowSubject::Nothing)
            .map(|(_, subject)| subject)
            .collect();
        if advised.is_empty()
            || self.has_marked_selection()
            || advised.iter().any(|subject| self.does_selection_mean(cmd, subject))
        {
            return None;
        }
        // An operator who moves the cursor and then asks for an explanation or a log means the selection.
        let is_browsing =
            self.has_moved_cursor && commands::entry_of(cmd).confirmation == Confirmation::ReadOnly;
        let prevails = self.location.screen == ScreenId::Overview && !is_browsing;
        advised.into_iter().next().filter(|_| prevails || !self.does_selection_take(cmd))
    }

    /// Returns the command that takes a remedy and its subject, unless that command would be refused.
    pub(crate) fn find_remedy_command(&self, remedy: &Remedy) -> Option<(UiCommand, RowSubject)> {
        let view = self.view.as_deref()?;
        let node = |name: &NodeId| RowSubject::Node(name.clone());
        let service = |name: &ServiceName| {
            if view.jobs.contains_key(name) {
                RowSubject::Job(name.clone(), None)
            } else {
                RowSubject::Service(name.clone())
            }
        };
        let (cmd, subject) = match remedy {
            Remedy::Fence(name) => (UiCommand::Fence, node(name)),
            Remedy::Attest(name) => (UiCommand::Attest, node(name)),
            Remedy::ChooseData(slot)
            | Remedy::UseCopy(slot, _)
            | Remedy::RestoreBackup(slot)
            | Remedy::StartEmpty(slot)
            | Remedy::KeepData(slot) => (UiCommand::ChooseData, parse_subject(slot, view)),
            Remedy::Uncordon(name) => (UiCommand::Uncordon, node(name)),
            Remedy::StopService(name) => (UiCommand::Stop, service(name)),
            Remedy::RollBack(name) => {
                // A project is no subject, but the rollback of the service that holds it takes all of it back.
                let failures = view.cluster.releases.iter().filter_map(|release| release.failure.as_ref());
                let member = failures
                    .map(|failure| &failure.service)
                    .find(|member| view.find_rollback_project(member) == Some(name));
                let mut sites = view.services.values();
                let site = sites.find(|it| it.sites.iter().any(|site| site.rollback.as_ref() == Some(name)));
                (UiCommand::Rollback, service(member.or(site.map(|it| &it.name)).unwrap_or(name)))
            }
            Remedy::Promote(name) => (UiCommand::Promote, service(name)),
            Remedy::ResumeRollout(name) => (UiCommand::Resume, service(name)),
            Remedy::ForcePrimary(name) => (UiCommand::Switchover, service(name)),
            Remedy::Attach(_) => return None,
            Remedy::Revive(name) => (UiCommand::DemoRestart, node(name)),
            Remedy::Why(RemedySubject::Node(name)) => (UiCommand::Why, node(name)),
            Remedy::Why(RemedySubject::Service(name)) => (UiCommand::Why, service(name)),
            Remedy::WhatIf(name) => (UiCommand::WhatIf, node(name)),
            Remedy::Logs(name) => (UiCommand::ShowLogs, service(name)),
            Remedy::Deploy => (UiCommand::Deploy, RowSubject::Nothing),
            Remedy::ShowAlerts => (UiCommand::Alerts, RowSubject::Nothing),
            Remedy::ShowLinks => (UiCommand::Links, RowSubject::Nothing),
            Remedy::ShowOperations => (UiCommand::Operations, RowSubject::Nothing),
            Remedy::ShowEvents => (UiCommand::Events, RowSubject::Nothing),
        };
        self.can_apply(cmd, &subject).then_some((cmd, subject))
    }

    fn can_apply(&self, cmd: UiCommand, subject: &RowSubject) -> bool {
        commands::entry_of(cmd).is_available_in(self.command_context_of(subject))
            && self.can_run_on(cmd, subject)
    }

    /// True if the selection gives a command a target. The log screen has no selection.
    fn does_selection_take(&self, cmd: UiCommand) -> bool {
        let selection = self.subject_under_cursor();
        // Whoever selects a node that cannot be fenced is told why, and is not offered another one.
        let is_aimed =
            matches!((cmd, &selection), (UiCommand::Fence | UiCommand::Attest, RowSubject::Node(_)))
                || (cmd == UiCommand::Rollback && self.shown_project().is_some());
        self.location.screen != ScreenId::Logs && (is_aimed || self.can_apply(cmd, &selection))
    }

    /// True if a command on the selection applies to this subject.
    pub(crate) fn does_selection_mean(&self, cmd: UiCommand, subject: &RowSubject) -> bool {
        let selection = self.subject_under_cursor();
        let is_same = match (&selection, subject) {
            _ if cmd == UiCommand::Rollback && self.shares_held_release(&selection, subject) => true,
            (_, RowSubject::Node(node)) if commands::entry_of(cmd).needs_node() => {
                self.target_nodes(&selection) == std::slice::from_ref(node)
            }
            (RowSubject::Service(name), instance @ RowSubject::Instance(_))
            | (instance @ RowSubject::Instance(_), RowSubject::Service(name)) => {
                self.service_under(instance).is_some_and(|service| service.name == *name)
            }
            _ => selection == *subject,
        };
        is_same && !self.has_marked_selection() && self.does_selection_take(cmd)
    }

    /// True if the subject's release is held, and the selection or the list of releases belongs to the same project.
    fn shares_held_release(&self, selection: &RowSubject, subject: &RowSubject) -> bool {
        let selected = self.shown_project().or_else(|| self.service_under(selection)?.group.as_ref());
        let release = self
            .service_under(subject)
            .and_then(|service| self.view.as_ref()?.find_release_of(&service.name));
        release.is_some_and(|release| release.is_held() && selected == Some(&release.project))
    }

    /// True if pressing a command's key on this screen applies the command to this subject.
    fn does_key_reach(&self, cmd: UiCommand, subject: &RowSubject) -> bool {
        let meaning = self.keymap.match_first_binding(cmd, self.command_context());
        let is_free = meaning == KeyMatch::NoMatch || meaning == KeyMatch::Command(cmd);
        is_free
            && (*subject == RowSubject::Nothing
                || self.does_selection_mean(cmd, subject)
                || self.find_advised_subject(cmd).as_ref() == Some(subject))
    }

    fn typed_command(&self, cmd: UiCommand, subject: &RowSubject) -> Option<RemedyInput> {
        let verb = match cmd {
            UiCommand::ShowLogs => "logs",
            _ => commands::entry_of(cmd).typed_name().trim_start_matches("demo-"),
        };
        match subject {
            RowSubject::Nothing => self.typed_input(verb),
            // The palette does not know jobs by name.
            RowSubject::Job(..) => None,
            _ => self.typed_input(&format!("{verb} {}", describe_subject(self, subject)?.0)),
        }
    }

    fn typed_input(&self, line: &str) -> Option<RemedyInput> {
        let key = self.keymap.keys_for(UiCommand::Palette).into_iter().next()?;
        let gap = if key == ":" { "" } else { " " };
        Some(RemedyInput::Typed(format!("{key}{gap}{line}")))
    }
}

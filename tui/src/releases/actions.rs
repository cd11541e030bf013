//! Opens the releases of a project, and carries out the commands that have their own meaning on that screen.

use std::collections::BTreeSet;

use quorate_model::ids::GroupName;
use quorate_model::level::FeatureLevel;
use quorate_paint::chord::Chord;
use quorate_paint::theme::TextRole;
use quorate_view::{ServiceView, Severity};

use super::state::ReleaseBrowser;
use crate::actions::confirm::ask_confirmation;
use crate::actions::logs::show_release_logs;
use crate::actions::versions::ask_project_rollback;
use crate::app::App;
use crate::commands::{Confirmation, UiCommand};
use crate::location::{Pane, ScreenId};
use crate::msg::CockpitRequest;
use crate::navigation::{go_to_screen, move_focus};
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popup_state::picker::{PickedAction, Picker, PickerChoice};
use crate::rows::RowSubject;

impl App {
    /// Shows the releases of a project, with the cursor on the newest one.
    pub(crate) fn open_releases(&mut self, project: GroupName) {
        if let Some(why) = self.explain_missing_releases() {
            return self.show_notice(Severity::Notice, format!("cannot show releases: {why}"));
        }
        // The next queries then start afresh.
        self.queries.releases.project = None;
        go_to_screen(self, ScreenId::Releases(project));
    }

    pub(crate) fn explain_missing_releases(&self) -> Option<String> {
        if self.past.is_some() {
            return Some("this is the past".to_owned());
        }
        let is_old = self.view.as_ref().is_some_and(|view| view.cluster.level < FeatureLevel::V0_13);
        self.explain_detached().or_else(|| is_old.then(|| "the upgrade to 0.13 is not finished".to_owned()))
    }

    pub(crate) fn shown_project(&self) -> Option<&GroupName> {
        if let ScreenId::Releases(project) = &self.location.screen { Some(project) } else { None }
    }

    /// Returns `None` while the remembered releases are not those of the project on screen.
    pub(crate) fn shown_releases(&self) -> Option<&ReleaseBrowser> {
        let browser = &self.queries.releases;
        (browser.project.as_ref() == Some(self.shown_project()?)).then_some(browser)
    }

    /// Returns the group of a service if that is deployed as a whole.
    fn find_releasing_group<'a>(&self, service: &'a ServiceView) -> Option<&'a GroupName> {
        let group = service.group.as_ref()?;
        let view = self.view.as_ref()?;
        let is_project =
            self.outlook.morning.services.get(&service.name).is_some_and(|it| it.project.is_some())
                || view.find_project_release(group).is_some()
                || group.name_whole().is_some_and(|owner| view.services.contains_key(&owner));
        is_project.then_some(group)
    }

    /// Returns the project whose releases can be opened from this subject.
    pub(crate) fn find_releases_for(&self, subject: &RowSubject) -> Option<GroupName> {
        let project = match self.service_under(subject) {
            Some(service) => self.find_releasing_group(service).cloned(),
            None => self.selected_group()?.parse().ok(),
        };
        project.filter(|_| self.explain_missing_releases().is_none())
    }

    /// Lists the groups that may have releases.
    pub(crate) fn list_release_groups(&self) -> BTreeSet<&GroupName> {
        let services = self.view.iter().flat_map(|view| view.services.values());
        services.filter_map(|service| service.group.as_ref()).collect()
    }

    /// True if the key of the rollback opens the releases first. It does not while the status lines advise that key.
    pub(crate) fn does_rollback_key_browse(&self) -> bool {
        let rollback = UiCommand::Rollback;
        self.shown_project().is_none()
            && self.focused_pane() != Pane::Versions
            && self.find_releases_for(&self.current_subject()).is_some()
            && self.find_advised_subject(rollback).is_none()
            && !self
                .list_advised()
                .any(|(cmd, subject)| cmd == rollback && self.does_selection_mean(cmd, &subject))
    }

    /// Says whether a command would have an effect, if it has its own meaning on the screen of releases.
    pub(crate) fn can_run_on_release(&self, cmd: UiCommand) -> Option<bool> {
        let browser = self.shown_releases()?;
        match cmd {
            UiCommand::Mark => Some(browser.items().len() > 1),
            UiCommand::Rollback => {
                let has_quorum = self.view.as_ref().is_some_and(|view| view.standing.quorum);
                let has_way = browser.items().is_empty() || browser.find_way_back().is_ok();
                Some(has_quorum && has_way && self.explain_denial(cmd).is_none())
            }
            _ => None,
        }
    }

    /// Returns the footer's label for a command that has its own meaning on the screen of releases.
    pub(crate) fn label_on_release(&self, cmd: UiCommand) -> Option<&'static str> {
        self.shown_project()?;
        match cmd {
            UiCommand::Actions if self.focused_pane() == Pane::Releases => Some("details"),
            UiCommand::Actions => Some("list"),
            UiCommand::Mark => Some("compare"),
            UiCommand::Rollback => Some("roll back"),
            _ => None,
        }
    }
}

/// Opens the releases of the selection, or of the only project. Returns false if the operator has to name one.
pub(crate) fn open_selected_releases(app: &mut App) -> bool {
    let groups = app.list_release_groups();
    let only = groups.first().filter(|_| groups.len() == 1).copied().cloned();
    let has_none = groups.is_empty();
    drop(groups);
    match app.find_releases_for(&app.current_subject()).or(only) {
        Some(project) => app.open_releases(project),
        None if has_none => app.show_notice(Severity::Notice, "there is no project yet"),
        None => return false,
    }
    true
}

/// Returns `None` if the command has its usual meaning.
pub(crate) fn run_on_release(app: &mut App, cmd: UiCommand, by: Chord) -> Option<Vec<CockpitRequest>> {
    let project = app.shown_project().filter(|_| app.named_subject.is_none())?.clone();
    match cmd {
        UiCommand::Actions | UiCommand::OpenDetail => move_focus(app, 1),
        UiCommand::Back if app.focused_pane() != Pane::Releases => move_focus(app, 1),
        UiCommand::Back | UiCommand::Unmark if !app.queries.releases.marked.is_empty() => {
            app.queries.releases.marked.clear();
        }
        UiCommand::Mark => app.queries.releases.toggle_mark(),
        UiCommand::ShowLogs => return Some(show_release_logs(app, project.as_str())),
        UiCommand::Rollback => {
            if let Err(why) = ask_way_back(app, &project, by) {
                app.show_notice(Severity::Notice, format!("cannot go back: {why}"));
            }
        }
        _ => return None,
    }
    Some(Vec::new())
}

fn ask_way_back(app: &mut App, project: &GroupName, by: Chord) -> Result<(), String> {
    let list =
        app.shown_releases().and_then(|it| it.list.as_ref()).ok_or("the releases are not listed yet")?;
    // A stack that has had no release since an upgrade can still take its last deploy back.
    if list.items.is_empty()
        && let Some(owner) = project.name_whole().filter(|owner| app.find_service(owner).is_some())
    {
        ask_project_rollback(app, &owner, by);
        return Ok(());
    }
    let to = app.queries.releases.find_way_back()?;
    let target = list.items.iter().find(|release| release.number == to);
    let Some(backup) = target.and_then(|release| release.fitting_backup.clone()) else {
        ask_release_rollback(app, project, to, None, by);
        return Ok(());
    };
    let choose = |name: &str, level, text: String, backup| PickerChoice {
        name: name.to_owned(),
        level,
        text,
        action: PickedAction::RollBackProject(project.clone(), to, backup),
    };
    let loss = format!("also restores the backup {backup}, and loses the writes since");
    let choices = vec![
        choose("code", Severity::Notice, "keeps the newest data".to_owned(), None),
        choose("code and data", Severity::Critical, loss, Some(backup)),
    ];
    app.open_picker(
        Picker { title: format!("ROLL BACK {project} to release {to}"), choices, selected: 0 },
        "",
    );
    Ok(())
}

pub(crate) fn ask_release_rollback(
    app: &mut App,
    project: &GroupName,
    to: u64,
    backup: Option<&str>,
    by: Chord,
) {
    let Some(list) = app.shown_releases().and_then(|it| it.list.as_ref()) else { return };
    let (what, undo) = match list.find_unfinished() {
        Some(release) => (
            format!("give release {} up, and take {project} back to release {to}", release.number),
            "deploy the file again",
        ),
        None => (
            format!("deploy release {to} of {project} again, under a new number"),
            "{rollback} on the release that is current now",
        ),
    };
    let mut words = vec!["rollback".to_owned(), list.name.clone(), "--to".to_owned(), to.to_string()];
    let (what, undo, data, confirmation) = if let Some(backup) = backup {
        words.extend(["--with-data".to_owned(), "--confirm".to_owned(), project.to_string()]);
        let data = format!("Every write since the backup {backup} is lost.");
        let what = format!("{what}, on the backup {backup}");
        (what, "the command that the plan names", (data, TextRole::Critical), Confirmation::TypeName)
    } else {
        let data = format!("Release {to} has to work with the data that the plan names.");
        (what, undo, (data, TextRole::Notice), Confirmation::PressY)
    };
    let shell_line = format!("quorate {}", words.join(" "));
    let action = ConfirmedAction::Program { what, shell_line, words, has_plan: true };
    let mut dialog = Dialog::new(format!("ROLL BACK {project}"), confirmation, by, vec![action])
        .with_section("DATA", vec![data]);
    dialog.name_to_type = project.to_string();
    ask_confirmation(app, dialog, &[project.to_string()], undo);
}

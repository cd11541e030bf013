//! Resolves the subject of a command: the row under the cursor, the nodes that it refers to, and the commands that
//! would have an effect on it. Only those commands are offered. This module changes nothing.

use quorate_model::access::{Act, Role};
use quorate_model::ids::{NodeId, ServiceName};
use quorate_state::command::{JobAction, RolloutAction};
use quorate_view::{
    ClusterKind, ClusterView, DataView, InstanceState, InstanceView, NodeState, NodeView, OperationKindView,
    RolloutStage, ServiceView, fence_terms,
};

use crate::app::{App, can_focus};
use crate::commands;
use crate::commands::{Confirmation, UiCommand};
use crate::location::{Pane, ScreenId};
use crate::popup_state::Popup;
use crate::rows::instances::{is_placed, service_instances};
use crate::rows::{RowSubject, TableRow};
use crate::spec_changes::earlier_versions;
use crate::table_model::TableId;

impl App {
    /// Returns the subject of commands. In order of precedence: the named subject, the subject of an open `why`, the
    /// row under the cursor, and the object of a detail screen.
    pub(crate) fn current_subject(&self) -> RowSubject {
        if let Some(named) = &self.named_subject {
            return named.clone();
        }
        if let Some(Popup::Why(why)) = self.popups.last() {
            return why.subject.clone();
        }
        self.subject_under_cursor()
    }

    /// Returns the subject under the cursor, ignoring popups.
    pub(crate) fn subject_under_cursor(&self) -> RowSubject {
        if self.is_on_board() {
            return self.board_subject();
        }
        let Some(view) = &self.view else { return RowSubject::Nothing };
        match (self.current_row().map(|row| row.subject(view)), &self.location.screen) {
            (Some(subject), _) if subject != RowSubject::Nothing => subject,
            (_, ScreenId::Node(node)) => RowSubject::Node(node.clone()),
            (_, ScreenId::Service(service)) => RowSubject::Service(service.clone()),
            (_, ScreenId::Job(job)) => RowSubject::Job(job.clone(), None),
            (_, ScreenId::Logs) => self.logs.target_subject(view),
            _ => RowSubject::Nothing,
        }
    }

    /// Returns the row under the cursor. While the fencing details have the focus, this is their table's row.
    pub(crate) fn current_row(&self) -> Option<&TableRow> {
        let table = match self.focused_pane() {
            Pane::Fences => self.tables.get(&TableId::Fencing),
            _ => self.focused_table(),
        };
        table?.current_row()
    }

    /// Returns the name of the group or stack whose own row is under the cursor, or whose releases are shown.
    pub(crate) fn selected_group(&self) -> Option<&str> {
        if let Some(project) = self.shown_project().filter(|_| !self.has_named_subject()) {
            return Some(project.as_str());
        }
        let TableRow::Fold(fold) = self.current_row()? else { return None };
        let group = fold.group()?;
        let is_elsewhere = self.has_named_subject() || (self.is_on_board() && self.board.cursor.is_on_node);
        (!is_elsewhere).then_some(group.name.as_str())
    }

    fn has_named_subject(&self) -> bool {
        self.named_subject.is_some() || matches!(self.popups.last(), Some(Popup::Why(_)))
    }

    /// Explains why this cockpit may not run a command on any subject.
    pub(crate) fn explain_denial(&self, cmd: UiCommand) -> Option<String> {
        let needed = cmd.required_act().required_role();
        let needs_present = needed != Role::Viewer
            || matches!(
                cmd,
                UiCommand::WhatIf | UiCommand::ShowLogs | UiCommand::MomentLogs | UiCommand::Logs
            );
        if self.past.is_some() && needs_present {
            return Some("this is the past".to_owned());
        }
        if cmd == UiCommand::Quit && self.has_switched {
            return Some("this is another cluster".to_owned());
        }
        self.explain_missing_right(cmd.required_act())
    }

    /// Explains why there is no live cluster to ask.
    pub(crate) fn explain_detached(&self) -> Option<String> {
        let is_simulated = self.view.as_ref().is_some_and(|view| view.cluster.kind == ClusterKind::Sim);
        (is_simulated || self.settings.is_replay).then(|| "this is not a live cluster".to_owned())
    }

    /// Explains why this cockpit or its role may not perform an act.
    pub(crate) fn explain_missing_right(&self, act: Act) -> Option<String> {
        let needed = act.required_role();
        if self.settings.is_read_only && needed != Role::Viewer {
            return Some("this cockpit is read-only".to_owned());
        }
        self.role
            .filter(|role| !role.includes(needed))
            .map(|role| format!("it requires the role {needed}, and yours is {role}"))
    }

    /// True if keys reach the screen, rather than a popup or an unfinished key sequence.
    pub(crate) fn is_screen_active(&self) -> bool {
        self.popups.is_empty() && self.pending_keys.is_empty()
    }

    /// True if commands apply to the marked rows instead of the row under the cursor.
    pub(crate) fn has_marked_selection(&self) -> bool {
        let is_named = self.has_named_subject() || (self.is_on_board() && self.board.cursor.is_on_node);
        !is_named && self.focused_table().is_some_and(|table| !table.marked.is_empty())
    }

    /// Returns the marked subjects, or else the current subject.
    pub(crate) fn selected_subjects(&self) -> Vec<RowSubject> {
        match (&self.view, self.focused_table().filter(|_| self.has_marked_selection())) {
            (Some(view), Some(table)) => table.selected_rows().iter().map(|row| row.subject(view)).collect(),
            _ => vec![self.current_subject()],
        }
    }

    /// Returns the current context flags, which the registry matches commands against.
    pub(crate) fn command_context(&self) -> u16 {
        let mut context = self.command_context_of(&self.current_subject());
        if matches!(self.focused_pane(), Pane::Table(_) | Pane::Versions) || self.shown_project().is_some() {
            context |= commands::LIST;
        }
        if self.selected_incident().is_some() {
            context |= commands::INCIDENT;
        }
        if self.selected_group().is_some() {
            context |= commands::GROUP;
        }
        // On a node of home, the key of the span tests the fence devices.
        if self.location.screen == ScreenId::Graphs || (self.is_home() && context & commands::NODE == 0) {
            context |= commands::CHARTS;
        }
        if self.screen_panes().len() > 1 {
            context |= commands::PANES;
        }
        if self.location.screen == ScreenId::Logs && !self.has_named_subject() {
            let retained_flags =
                commands::ANY | commands::PANES | commands::SIM | commands::DEMO | commands::PAST;
            return context & retained_flags | commands::LOG;
        }
        context
    }

    /// Returns the context flags of a subject, regardless of the screen on which it was chosen.
    pub(crate) fn command_context_of(&self, subject: &RowSubject) -> u16 {
        let mut context = commands::ANY | if self.past.is_some() { commands::PAST } else { 0 };
        context |= match subject {
            RowSubject::Node(_) => commands::NODE,
            RowSubject::Service(_) => commands::SERVICE,
            RowSubject::Instance(_) => commands::INSTANCE,
            RowSubject::Operation(_) => commands::OPERATION,
            RowSubject::Job(..) => commands::JOB,
            RowSubject::Nothing => 0,
        };
        if !self.blocking_nodes(subject).is_empty() {
            context |= commands::BLOCKED;
        }
        match self.view.as_ref().map(|view| view.cluster.kind) {
            Some(ClusterKind::Demo) => context | commands::DEMO,
            Some(ClusterKind::Sim) => context | commands::SIM,
            Some(ClusterKind::Real) | None => context,
        }
    }

    /// Returns the nodes for which evidence is needed before this service or instance can start elsewhere.
    pub(crate) fn blocking_nodes(&self, subject: &RowSubject) -> Vec<NodeId> {
        let Some(view) = &self.view else { return Vec::new() };
        let instances: Vec<&InstanceView> = match subject {
            RowSubject::Instance(key) => self.find_instance(key).into_iter().collect(),
            RowSubject::Service(name) | RowSubject::Job(name, _) if !self.alerts.is_empty() => {
                service_instances(view, name.as_str()).collect()
            }
            RowSubject::Service(_)
            | RowSubject::Node(_)
            | RowSubject::Job(..)
            | RowSubject::Operation(_)
            | RowSubject::Nothing => Vec::new(),
        };
        let waits = |instance: &&InstanceView| {
            let evidence = &instance.why.evidence;
            instance.state == InstanceState::RunningUnconfirmed
                && !evidence.is_empty()
                && evidence.iter().all(|item| !item.holds)
        };
        let mut nodes: Vec<NodeId> =
            instances.into_iter().filter(waits).filter_map(|instance| instance.node.clone()).collect();
        nodes.sort();
        nodes.dedup();
        nodes
    }

    /// Returns the nodes that a node command on this subject applies to.
    pub(crate) fn target_nodes(&self, subject: &RowSubject) -> Vec<NodeId> {
        match subject {
            RowSubject::Node(node) => vec![node.clone()],
            _ => self.blocking_nodes(subject),
        }
    }

    /// True if a command would have an effect in the current context. A command that would be refused is not offered.
    pub(crate) fn can_run(&self, cmd: UiCommand) -> bool {
        if let Some(works) = self.can_run_on_release(cmd) {
            return works;
        }
        let chosen = self.selected_subjects();
        let one = matches!(cmd, UiCommand::Fence | UiCommand::Attest | UiCommand::TestFence);
        commands::entry_of(cmd).is_available_in(self.command_context())
            && (chosen.len() == 1 || !one)
            && chosen.iter().any(|subject| self.can_run_on(cmd, subject))
    }

    /// True if a command would have an effect on a subject. The caller checks that the command applies to its kind.
    pub(crate) fn can_run_on(&self, cmd: UiCommand, subject: &RowSubject) -> bool {
        let entry = commands::entry_of(cmd);
        let Some(view) = &self.view else {
            return entry.confirmation == Confirmation::ReadOnly && entry.any_of & commands::ANY != 0;
        };
        let any_node = |fits: &dyn Fn(&NodeView) -> bool| {
            self.target_nodes(subject).iter().filter_map(|name| self.find_node(name)).any(fits)
        };
        let placed = || match subject {
            RowSubject::Instance(key) => self.find_instance(key).is_some_and(is_placed),
            RowSubject::Service(name) => service_instances(view, name.as_str()).any(is_placed),
            RowSubject::Node(_) | RowSubject::Job(..) | RowSubject::Operation(_) | RowSubject::Nothing => {
                false
            }
        };
        match cmd {
            _ if self.explain_denial(cmd).is_some() => false,
            UiCommand::Scale | UiCommand::Shell
                if self.service_under(subject).is_some_and(ServiceView::is_helper) =>
            {
                false
            }
            UiCommand::Releases => self.find_releases_for(subject).is_some(),
            UiCommand::Rollback => {
                view.standing.quorum
                    && self.service_under(subject).is_some_and(|service| {
                        earlier_versions(service).next().is_some()
                            || view.find_rollback_project(&service.name).is_some()
                    })
            }
            UiCommand::Promote | UiCommand::Pause | UiCommand::Resume | UiCommand::UndoRollout => {
                view.standing.quorum && find_steering(self, cmd, subject).is_some()
            }
            UiCommand::RunJob | UiCommand::PauseJob | UiCommand::ResumeJob | UiCommand::CancelRun => {
                view.standing.quorum && find_job_action(self, cmd, subject).is_some()
            }
            UiCommand::ShowLogs => {
                !matches!(subject, RowSubject::Job(name, run) if name_run_output(self, name, *run).is_none())
            }
            UiCommand::Jobs => self.location.screen != ScreenId::Jobs,
            UiCommand::Present => !self.settings.is_replay,
            UiCommand::WhatIf => view.standing.quorum && any_node(&|node| node.state < NodeState::Lost),
            UiCommand::OpenDetail if self.is_on_board() && self.board.is_on_group() => true,
            UiCommand::OpenDetail if self.focused_pane() == Pane::Versions => {
                self.can_run(UiCommand::Rollback)
            }
            UiCommand::Overview => self.location.screen != ScreenId::Overview,
            UiCommand::Nodes => self.location.screen != ScreenId::Nodes,
            UiCommand::Services => self.location.screen != ScreenId::Services,
            UiCommand::Operations => self.location.screen != ScreenId::Operations,
            UiCommand::Events => self.location.screen != ScreenId::Events,
            UiCommand::Logs => self.location.screen != ScreenId::Logs,
            UiCommand::Links => self.location.screen != ScreenId::Links,
            UiCommand::Fencing => self.location.screen != ScreenId::Fencing,
            UiCommand::NextPane | UiCommand::PreviousPane => {
                self.screen_panes().into_iter().filter(|pane| can_focus(self, *pane)).count() > 1
            }
            UiCommand::OpenDetail => match subject {
                RowSubject::Node(node) => self.location.screen != ScreenId::Node(node.clone()),
                RowSubject::Service(service) => self.location.screen != ScreenId::Service(service.clone()),
                RowSubject::Job(name, run) => {
                    self.location.screen != ScreenId::Job(name.clone())
                        || name_run_output(self, name, *run).is_some()
                }
                RowSubject::Instance(_) | RowSubject::Operation(_) => true,
                RowSubject::Nothing => {
                    matches!(self.current_row(), Some(TableRow::Place(_) | TableRow::Fold(_)))
                }
            },
            UiCommand::Filter | UiCommand::Sort | UiCommand::SortReverse | UiCommand::Mark => {
                self.focused_table().is_some_and(|table| table.total_rows > 0)
            }
            UiCommand::Follow
            | UiCommand::Search
            | UiCommand::SaveLog
            | UiCommand::WrapLog
            | UiCommand::LineLevel
            | UiCommand::OlderError
            | UiCommand::NewerError => !self.logs.lines.is_empty() || self.logs.page.is_some(),
            UiCommand::MarkLine | UiCommand::CopyLines => !self.logs.lines.is_empty(),
            UiCommand::ShowFailures => self.has_selected_site(),
            UiCommand::ShowRequests => !self.list_sites_of_log().is_empty(),
            UiCommand::LinesOfMoment => self.logs.behind_failures.is_some(),
            UiCommand::SearchNext | UiCommand::SearchPrevious => !self.logs.search.is_empty(),
            UiCommand::Restart | UiCommand::Migrate | UiCommand::Shell => view.standing.quorum && placed(),
            UiCommand::Switchover => {
                view.standing.quorum
                    && self
                        .service_under(subject)
                        .is_some_and(|service| service.primary.is_some() && !service.stopped)
            }
            UiCommand::ChooseData => view.standing.quorum && !list_data(self, subject).is_empty(),
            UiCommand::BackUp => view.standing.quorum && self.can_back_up(subject),
            UiCommand::Restore => view.standing.quorum && self.can_restore(subject),
            UiCommand::Stop => view.standing.quorum && !self.is_stopped(subject),
            UiCommand::Start => view.standing.quorum && self.can_start(subject),
            UiCommand::Drain => view.standing.quorum && any_node(&|node| can_be_drained(view, node)),
            UiCommand::Cordon => view.standing.quorum && any_node(&|node| node.schedulable),
            UiCommand::Uncordon => view.standing.quorum && any_node(&is_cordoned),
            UiCommand::TestFence => any_node(&|node| !node.fencing.levels.is_empty()),
            UiCommand::Fence => any_node(&|node| fence_terms(view, node).allowed),
            UiCommand::Attest => view.standing.quorum && any_node(&|node| node.state == NodeState::Lost),
            UiCommand::Cancel => {
                let RowSubject::Operation(id) = subject else { return false };
                view.standing.quorum
                    && self.find_operation(*id).is_some_and(|operation| operation.cancellable)
            }
            UiCommand::Quit => true,
            _ if entry.confirmation == Confirmation::ReadOnly || entry.all_of & commands::DEMO != 0 => true,
            _ => view.standing.quorum,
        }
    }

    fn is_stopped(&self, subject: &RowSubject) -> bool {
        self.service_under(subject).is_none_or(|service| service.stopped || service.deleting)
    }

    fn can_start(&self, subject: &RowSubject) -> bool {
        self.service_under(subject).is_some_and(|service| service.stopped && !service.deleting)
    }

    pub(crate) fn service_under(&self, subject: &RowSubject) -> Option<&ServiceView> {
        match subject {
            RowSubject::Service(name) => self.find_service(name),
            RowSubject::Instance(key) => {
                self.find_instance(key).and_then(|instance| self.find_service(&instance.service))
            }
            RowSubject::Node(_) | RowSubject::Job(..) | RowSubject::Operation(_) | RowSubject::Nothing => {
                None
            }
        }
    }

    /// Returns a command's label. The label of a change to a node names that node.
    pub(crate) fn command_label(&self, cmd: UiCommand, subject: &RowSubject) -> String {
        let entry = commands::entry_of(cmd);
        let changes_node = entry.any_of & commands::NODE != 0 && entry.confirmation != Confirmation::ReadOnly;
        match self.target_nodes(subject).as_slice() {
            [node] if changes_node => format!("{} {node}", entry.footer_text),
            _ => entry.footer_text.to_owned(),
        }
    }
}

/// True if the node is healthy but accepts no new instances.
fn is_cordoned(node: &NodeView) -> bool {
    node.state == NodeState::Alive && !node.schedulable && !node.witness && !node.isolated
}

fn can_be_drained(view: &ClusterView, node: &NodeView) -> bool {
    let drains = |kind: OperationKindView| kind == OperationKindView::Drain;
    let running = view.operations.values().any(|operation| {
        drains(operation.kind) && operation.result.is_none() && operation.target == node.name.as_str()
    });
    matches!(node.state, NodeState::Alive | NodeState::Suspect) && !node.witness && !node.drained && !running
}

/// Lists the data of a subject's instances. If some data need a decision, lists only those.
pub(crate) fn list_data<'a>(app: &'a App, subject: &RowSubject) -> Vec<&'a DataView> {
    let Some(view) = &app.view else { return Vec::new() };
    let mut rows: Vec<&DataView> = match subject {
        RowSubject::Service(name) | RowSubject::Job(name, _) => view.data_of(name).collect(),
        RowSubject::Instance(key) => app
            .find_instance(key)
            .and_then(|it| view.data.get(&it.slot))
            .map(AsRef::as_ref)
            .into_iter()
            .collect(),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => Vec::new(),
    };
    if rows.iter().any(|row| row.is_unsettled()) {
        rows.retain(|row| row.is_unsettled());
    }
    rows
}

/// Returns the action that a command would perform on this job or run, if any.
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

/// Returns `JOB#RUN` for the given run, or for the newest run that has started.
pub(crate) fn name_run_output(app: &App, name: &ServiceName, number: Option<u64>) -> Option<String> {
    let run = app
        .find_job(name)?
        .runs
        .iter()
        .find(|run| run.started_at.is_some() && number.is_none_or(|it| it == run.run))?;
    Some(format!("{name}#{}", run.run))
}

/// Returns the service and rollout action for a command, if the command would change anything.
pub(crate) fn find_steering<'a>(
    app: &'a App,
    cmd: UiCommand,
    subject: &RowSubject,
) -> Option<(&'a ServiceView, RolloutAction)> {
    let service = match subject {
        RowSubject::Operation(id) => app
            .find_service(&app.find_operation(*id)?.target.parse().ok()?)
            .filter(|service| service.rollout.as_ref().is_some_and(|it| it.operation == Some(*id))),
        other => app.service_under(other),
    }?;
    let rollout = service.rollout.as_ref()?;
    let action = match cmd {
        UiCommand::UndoRollout if rollout.previous.is_some() && rollout.stage != RolloutStage::Done => {
            RolloutAction::Undo
        }
        _ if rollout.operation.is_none() => return None,
        UiCommand::Promote if rollout.stage < RolloutStage::Replacing => RolloutAction::Promote,
        UiCommand::Pause if !rollout.paused => RolloutAction::Pause,
        UiCommand::Resume if rollout.paused => RolloutAction::Resume,
        _ => return None,
    };
    Some((service, action))
}

//! What commands are about: the row under the cursor, the nodes that it stands for, and which of the commands that
//! apply there would do something. Only those are shown anywhere. Changes nothing.

use quorate_core::access::Role;
use quorate_core::ids::NodeId;
use quorate_core::view::{
    ClusterKind, ClusterView, InstanceState, InstanceView, NodeState, NodeView, OperationKindView,
    ServiceView, fence_terms,
};

use crate::actions::{earlier_versions, find_job_action, find_steering, name_run_output};
use crate::app::{App, Pane, ScreenId};
use crate::commands::{self, Confirmation, UiCommand};
use crate::draw;
use crate::popups::Popup;
use crate::rows::{RowSubject, TableRow};
use crate::table_model::TableId;

impl App {
    /// What commands are about: what was named, else the subject of an open `why`, else the row under the cursor, else the object of a
    /// detail screen.
    pub(crate) fn current_subject(&self) -> RowSubject {
        if let Some(named) = &self.named_subject {
            return named.clone();
        }
        if let Some(Popup::Why(why)) = self.popups.last() {
            return why.subject.clone();
        }
        self.subject_under_cursor()
    }

    /// The same, whatever lies over the screen.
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

    /// The row under the cursor. The details beside a list are those of its row.
    pub(crate) fn current_row(&self) -> Option<&TableRow> {
        let table = match self.focused_pane() {
            Pane::Fences => self.tables.get(&TableId::Fencing),
            _ => self.focused_table(),
        };
        table?.current_row()
    }

    fn has_named_subject(&self) -> bool {
        self.named_subject.is_some() || matches!(self.popups.last(), Some(Popup::Why(_)))
    }

    /// Why this cockpit may not do it at all.
    pub(crate) fn explain_denial(&self, cmd: UiCommand) -> Option<String> {
        let needed = cmd.required_act().required_role();
        let needs_present = needed != Role::Viewer
            || matches!(cmd, UiCommand::WhatIf | UiCommand::ShowLogs | UiCommand::Logs);
        if self.past.is_some() && needs_present {
            return Some("this is the past".to_owned());
        }
        if self.settings.is_read_only && needed != Role::Viewer {
            return Some("this cockpit is read-only".to_owned());
        }
        self.role
            .filter(|role| !role.includes(needed))
            .map(|role| format!("it takes the role {needed}, and yours is {role}"))
    }

    /// Do keys reach the screen, or something that lies over it?
    pub(crate) fn is_screen_active(&self) -> bool {
        self.popups.is_empty() && self.pending_keys.is_empty()
    }

    /// The marked objects, or the one that commands are about.
    pub(crate) fn selected_subjects(&self) -> Vec<RowSubject> {
        let is_named = self.has_named_subject() || (self.is_on_board() && self.board.cursor.is_on_node);
        match (&self.view, self.focused_table().filter(|table| !table.marked.is_empty() && !is_named)) {
            (Some(view), Some(table)) => table.selected_rows().iter().map(|row| row.subject(view)).collect(),
            _ => vec![self.current_subject()],
        }
    }

    /// Where the operator is, as the registry asks for it.
    pub(crate) fn command_context(&self) -> u16 {
        let mut context = self.command_context_of(&self.current_subject());
        if matches!(self.focused_pane(), Pane::Table(_) | Pane::Versions) {
            context |= commands::LIST;
        }
        if self.screen_panes().len() > 1 {
            context |= commands::PANES;
        }
        if self.location.screen == ScreenId::Logs && !self.has_named_subject() {
            let kept = commands::ANY | commands::PANES | commands::SIM | commands::DEMO | commands::PAST;
            return context & kept | commands::LOG;
        }
        context
    }

    /// What the registry asks of a subject, wherever it was chosen.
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

    /// The nodes that have to be proven stopped before this service or instance starts elsewhere.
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

    /// The nodes that a command on this subject means.
    pub(crate) fn target_nodes(&self, subject: &RowSubject) -> Vec<NodeId> {
        match subject {
            RowSubject::Node(node) => vec![node.clone()],
            _ => self.blocking_nodes(subject),
        }
    }

    /// Would this command do something where the operator is? What would only be refused is not offered.
    pub(crate) fn can_run(&self, cmd: UiCommand) -> bool {
        let chosen = self.selected_subjects();
        let one = matches!(cmd, UiCommand::Fence | UiCommand::Attest | UiCommand::TestFence);
        commands::entry_of(cmd).is_available_in(self.command_context())
            && (chosen.len() == 1 || !one)
            && chosen.iter().any(|subject| self.can_run_on(cmd, subject))
    }

    /// The same for a subject on which it applies.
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
            UiCommand::Rollback => {
                view.standing.quorum
                    && self
                        .service_under(subject)
                        .is_some_and(|service| earlier_versions(service).next().is_some())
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
            UiCommand::Overview => self.location.screen != ScreenId::Overview,
            UiCommand::Nodes => self.location.screen != ScreenId::Nodes,
            UiCommand::Services => self.location.screen != ScreenId::Services,
            UiCommand::Operations => self.location.screen != ScreenId::Operations,
            UiCommand::Events => self.location.screen != ScreenId::Events,
            UiCommand::Logs => self.location.screen != ScreenId::Logs,
            UiCommand::Links => self.location.screen != ScreenId::Links,
            UiCommand::Fencing => self.location.screen != ScreenId::Fencing,
            UiCommand::NextPane | UiCommand::PreviousPane => {
                self.screen_panes().into_iter().filter(|pane| draw::can_focus(self, *pane)).count() > 1
            }
            UiCommand::OpenDetail => match subject {
                RowSubject::Node(node) => self.location.screen != ScreenId::Node(node.clone()),
                RowSubject::Service(service) => self.location.screen != ScreenId::Service(service.clone()),
                RowSubject::Job(name, run) => {
                    self.location.screen != ScreenId::Job(name.clone())
                        || name_run_output(self, name, *run).is_some()
                }
                RowSubject::Instance(_) | RowSubject::Operation(_) => true,
                RowSubject::Nothing => false,
            },
            UiCommand::Filter | UiCommand::Sort | UiCommand::SortReverse | UiCommand::Mark => {
                self.focused_table().is_some_and(|table| table.total_rows > 0)
            }
            UiCommand::Follow | UiCommand::Search => !self.logs.lines.is_empty(),
            UiCommand::SearchNext | UiCommand::SearchPrevious => !self.logs.search.is_empty(),
            UiCommand::Deploy
            | UiCommand::Edit
            | UiCommand::Scale
            | UiCommand::Silence
            | UiCommand::Delete => view.standing.quorum,
            UiCommand::Restart | UiCommand::Migrate => view.standing.quorum && placed(),
            UiCommand::ChooseData => {
                view.standing.quorum && !crate::actions::list_data(self, subject).is_empty()
            }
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
            _ => true,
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

    /// What a command is called where it is offered. It names the node that it means, unless that is what the row
    /// under the cursor shows.
    pub(crate) fn command_label(&self, cmd: UiCommand, subject: &RowSubject) -> String {
        let entry = commands::entry_of(cmd);
        if cmd == UiCommand::Follow && self.logs.is_following() {
            return "hold".to_owned();
        }
        if cmd == UiCommand::Leave && self.settings.leaving_ends_all {
            return "end demo".to_owned();
        }
        // Of a link, which end is meant is asked.
        let plain =
            matches!(self.current_row(), Some(TableRow::Node(_) | TableRow::Fencing(_) | TableRow::Link(_)))
                || matches!(self.location.screen, ScreenId::Node(_));
        let same = plain
            && self.popups.is_empty()
            && *subject == self.current_subject()
            && matches!(subject, RowSubject::Node(_));
        if entry.any_of & commands::NODE == 0 || entry.confirmation == Confirmation::ReadOnly || same {
            return entry.footer_text.to_owned();
        }
        match self.target_nodes(subject).as_slice() {
            [node] => format!("{} {node}", entry.footer_text),
            _ => entry.footer_text.to_owned(),
        }
    }
}

/// Keys begin with the slot, so a service's are one range.
pub(crate) fn service_instances<'a>(
    view: &'a ClusterView,
    service: &str,
) -> impl Iterator<Item = &'a InstanceView> {
    let prefix = format!("{service}/");
    let rest = view.instances.range(prefix.clone()..);
    rest.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, instance)| &**instance)
}

/// Is it somewhere from where it can be moved?
pub(crate) fn is_placed(instance: &InstanceView) -> bool {
    use InstanceState::{Failed, Running, Starting, Unknown};
    instance.node.is_some() && matches!(instance.state, Running | Starting | Failed | Unknown)
}

/// Is nothing new placed on this node, though it is well?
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

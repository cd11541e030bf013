//! The state of a list to pick from, and the lists of columns, versions, data, instances and nodes.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId};
use quorate_model::units::WallMs;
use quorate_paint::clock::LocalClock;
use quorate_paint::format;
use quorate_state::command::DataChange;
use quorate_state::plan_report::ChoiceAction;
use quorate_status::rollouts::explain_failure;
use quorate_view::{
    ClusterView, DataBackupView, NodeState, NodeView, PrimaryPhase, ServiceView, Severity, VersionView,
    operator_name,
};

use crate::commands;
use crate::commands::UiCommand;
use crate::config_edit::ConfigEdit;
use crate::places::command_lines::CommandLine;
use crate::rows::instances::{is_placed, service_instances};
use crate::rows::{RowSubject, instances, nodes};
use crate::spec_changes::{describe_rollback, earlier_versions};
use crate::table_model::{TableId, TableModel};

#[derive(Debug, Clone)]
pub(crate) enum PickedAction {
    /// Selects the instance to move, and asks for the target next.
    PickTarget(SlotId, Option<NodeId>),
    /// Opens the dialog for a migration. Without a target node the planner chooses.
    Migrate(SlotId, Option<NodeId>, Option<NodeId>),
    /// Opens the dialog that makes this member the primary of its service.
    SwitchOver(ServiceName, String),
    /// Asks whether to fence or attest this node.
    AskAboutNode(UiCommand, NodeId),
    Run(UiCommand, RowSubject),
    ExplainCluster,
    /// Lists the nodes and services of an alert.
    ListAlerts(Vec<RowSubject>),
    RollBack(ServiceName, VersionView),
    /// Opens the dialog that takes a project back to this release, and to this backup if there is one.
    RollBackProject(GroupName, u64, Option<String>),
    AskAboutData(DataDecision),
    /// Opens the dialog that restores the data of this instance.
    Restore(String, DataBackupView),
    Sort(TableId, Option<usize>),
    RunLine(CommandLine),
    /// Asks for the end of the last argument first.
    CompleteLine(CommandLine),
    ShowGroup(String),
    EditConfig(ConfigEdit),
}

#[derive(Debug, Clone)]
pub(crate) struct PickerChoice {
    pub name: String,
    pub level: Severity,
    pub text: String,
    pub action: PickedAction,
}

#[derive(Debug, Clone)]
pub(crate) struct DataDecision {
    pub instance: String,
    pub change: DataChange,
    /// False for a copy whose node has a more valuable one. The planner's choices name only the node.
    pub is_best_of_node: bool,
    /// The backup that this decision restores, and its time.
    pub backup: Option<(BackupId, WallMs)>,
    /// A label short enough for a list row on an 80-column screen.
    pub label: String,
    pub level: Severity,
    /// The full description, for the dialog.
    pub what: String,
}

impl DataDecision {
    /// Returns the planner's name for this choice.
    pub fn to_choice(&self) -> Option<ChoiceAction> {
        let slot = self.instance.clone();
        match &self.change {
            DataChange::KeepCurrent => Some(ChoiceAction::KeepData { slot }),
            DataChange::StartEmpty => Some(ChoiceAction::StartEmpty { slot }),
            DataChange::Restore(_) => {
                self.backup.map(|(backup, at)| ChoiceAction::RestoreBackup { slot, backup, at })
            }
            DataChange::UseCopy { node, .. } if self.is_best_of_node => {
                Some(ChoiceAction::UseCopy { slot, node: node.clone() })
            }
            _ => None,
        }
    }
}

impl PickedAction {
    /// Returns the choice of a decision that this action leads to.
    pub fn to_choice(&self) -> Option<ChoiceAction> {
        match self {
            Self::AskAboutData(decision) => decision.to_choice(),
            Self::SwitchOver(_, member) => Some(ChoiceAction::ForcePrimary { slot: member.clone() }),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Picker {
    pub title: String,
    pub choices: Vec<PickerChoice>,
    /// Beyond the last choice while nothing is selected.
    pub selected: usize,
}

impl Picker {
    pub fn of_columns(table: Option<&TableModel>) -> Picker {
        let choice = |table: TableId, name: &str, column| PickerChoice {
            name: name.to_lowercase(),
            level: Severity::Ok,
            text: String::new(),
            action: PickedAction::Sort(table, column),
        };
        let choices = table.into_iter().flat_map(|table| {
            let heads = table.id.row_kind().column_headers().into_iter().enumerate();
            heads.map(|(column, head)| choice(table.id, head.title, Some(column))).chain([choice(
                table.id,
                "default order",
                None,
            )])
        });
        Picker { title: "SORT by".to_owned(), choices: choices.collect(), selected: 0 }
    }

    /// Creates the picker for a rollback. A version that has failed is marked, and is never preselected.
    pub fn of_versions(service: &ServiceView, view: &ClusterView, clock: &LocalClock) -> Picker {
        let choices = earlier_versions(service).map(|version| {
            let changes: Vec<String> =
                describe_rollback(service, version).into_iter().map(|(text, _)| text).collect();
            let at = clock.date_time(version.at);
            let (level, text) = match explain_failure(view, service, version) {
                Some(why) => (Severity::Critical, format!("FAILED {at}: {why}")),
                None => {
                    (Severity::Notice, format!("{at} {}: {}", operator_name(&version.by), changes.join(", ")))
                }
            };
            let action = PickedAction::RollBack(service.name.clone(), version.clone());
            PickerChoice { name: format!("version {}", version.version), level, text, action }
        });
        let choices: Vec<_> = choices.collect();
        let selected =
            choices.iter().position(|choice| choice.level < Severity::Critical).unwrap_or(choices.len());
        Picker { title: format!("ROLL BACK {} to", service.name), choices, selected }
    }

    /// Returns the digit that picks a choice. A version is picked by its own number, so that `1` never means version 2.
    pub fn digit_of(&self, at: usize) -> Option<usize> {
        let number = match &self.choices.get(at)?.action {
            // Scaling keeps the number of a version. The digit picks its newest deployment.
            PickedAction::RollBack(..)
                if self.choices[..at].iter().any(|it| it.name == self.choices[at].name) =>
            {
                return None;
            }
            PickedAction::RollBack(_, version) => usize::try_from(version.version.0).ok()?,
            _ => at + 1,
        };
        (1..=9).contains(&number).then_some(number)
    }

    /// Returns the position of the line that leads to this choice of a decision.
    pub fn find_line(&self, choice: &ChoiceAction) -> Option<usize> {
        self.choices.iter().position(|line| line.action.to_choice().as_ref() == Some(choice))
    }

    /// Puts the cursor on the choice that a decision advises, if the list has one.
    pub fn on_advised(mut self, view: Option<&ClusterView>) -> Picker {
        let mut decisions = view.into_iter().flat_map(|view| &view.decisions);
        self.selected =
            decisions.find_map(|decision| self.find_line(&decision.advised)).unwrap_or(self.selected);
        self
    }

    /// Creates the picker for the data that an instance should use. An empty folder is never preselected.
    pub fn of_data(decisions: Vec<DataDecision>) -> Picker {
        let choices = decisions.into_iter().map(|decision| PickerChoice {
            name: decision.instance.clone(),
            level: decision.level,
            text: decision.label.clone(),
            action: PickedAction::AskAboutData(decision),
        });
        let choices: Vec<_> = choices.collect();
        let selected =
            choices.iter().position(|choice| choice.level < Severity::Critical).unwrap_or(choices.len());
        Picker { title: "WHICH DATA".to_owned(), choices, selected }
    }

    /// Creates the picker for a migration's target, with an assessment of each node.
    pub fn of_targets(slot: SlotId, from: Option<NodeId>, view: &ClusterView) -> Picker {
        let to = |node: Option<NodeId>| PickedAction::Migrate(slot.clone(), from.clone(), node);
        let mut choices = vec![PickerChoice {
            name: "*".to_owned(),
            level: Severity::Ok,
            text: "let the planner choose the best node".into(),
            action: to(None),
        }];
        let need = view.services.get(&slot.service).map(|s| s.spec.resources).unwrap_or_default();
        let others = view.nodes.values().filter(|n| Some(&n.name) != from.as_ref());
        let mut listed: Vec<PickerChoice> = others
            .map(|n| {
                let (level, text) =
                    match view.services.get(&slot.service).and_then(|it| find_broken_constraint(it, n)) {
                        Some(rule) => (Severity::Critical, format!("it does not meet {rule}")),
                        None => assess_target(n, need.cpu.0, need.memory.0),
                    };
                PickerChoice { name: n.name.to_string(), level, text, action: to(Some(n.name.clone())) }
            })
            .collect();
        listed.sort_by_key(|choice| (choice.level, choice.name.clone()));
        choices.extend(listed);
        let source = from.as_ref().map_or_else(String::new, |n| format!(" from {n}"));
        Picker { title: format!("MOVE {slot}{source} TO"), choices, selected: 0 }
    }

    /// Creates the picker for the next primary. The members that could take over come first, by their lag.
    pub fn of_successors(service: &ServiceView) -> Picker {
        let mut choices = Vec::new();
        if let Some(primary) = &service.primary {
            let mut members: Vec<_> = primary
                .members
                .iter()
                .filter(|member| Some(&member.instance) != primary.instance.as_ref())
                .collect();
            members.sort_by_key(|member| (!member.ready, member.lag.unwrap_or(u64::MAX)));
            choices.extend(members.into_iter().filter_map(|member| {
                let lag = member.lag.map(|lag| format!(", lag {lag}")).unwrap_or_default();
                // No member follows while there is no primary, so only the election can judge them then.
                let is_behind = primary.phase == PrimaryPhase::Serving && !member.ready;
                Some(PickerChoice {
                    name: member.instance.clone(),
                    level: if is_behind { Severity::Critical } else { Severity::Ok },
                    text: format!("on {} {}{lag}", member.node.as_ref()?, member.detail),
                    action: PickedAction::SwitchOver(service.name.clone(), member.instance.clone()),
                })
            }));
        }
        Picker { title: format!("NEXT PRIMARY of {}", service.name), choices, selected: 0 }
    }

    /// Creates the picker for a move that concerns a primary. A switchover comes first, because it is faster than a move
    /// and is usually what the operator wants. Returns `None` if no member could take over.
    pub fn of_primary_moves(service: &ServiceView, moves: Vec<PickerChoice>) -> Option<Picker> {
        let mut choices = Picker::of_successors(service).choices;
        choices.retain(|choice| choice.level < Severity::Critical);
        if choices.is_empty() {
            return None;
        }
        let with_verb = |verb: &str, choice: PickerChoice| PickerChoice {
            name: format!("{verb} {}", choice.name),
            ..choice
        };
        let switchovers = choices.into_iter().map(|choice| with_verb("switch over to", choice));
        let choices = switchovers.chain(moves.into_iter().map(|choice| with_verb("move", choice))).collect();
        Some(Picker { title: format!("SWITCH OVER or MOVE {}", service.name), choices, selected: 0 })
    }

    /// Creates the picker for the instance of a service to move.
    pub fn of_instances(service: &ServiceView, view: &ClusterView) -> Picker {
        let placed = service_instances(view, service.name.as_str()).filter(|i| is_placed(i));
        let choices = placed.filter_map(|i| {
            let node = i.node.clone()?;
            Some(PickerChoice {
                name: i.slot.clone(),
                level: instances::alert_level(i),
                text: format!("on {node}, {}", instances::state_name(i.state)),
                action: PickedAction::PickTarget(i.slot.parse().ok()?, Some(node)),
            })
        });
        Picker {
            title: format!("MOVE which instance of {}", service.name),
            choices: choices.collect(),
            selected: 0,
        }
    }

    pub fn of_blocking_nodes(cmd: UiCommand, names: &[NodeId], view: &ClusterView) -> Picker {
        let known = names.iter().filter_map(|name| view.nodes.get(name));
        let choices = known.map(|n| PickerChoice {
            name: n.name.to_string(),
            level: Severity::Notice,
            text: n.why.verdict.clone(),
            action: PickedAction::AskAboutNode(cmd, n.name.clone()),
        });
        let verb = commands::entry_of(cmd).name.to_uppercase();
        Picker { title: format!("{verb} which node"), choices: choices.collect(), selected: 0 }
    }
}

pub(crate) fn find_broken_constraint(service: &ServiceView, node: &NodeView) -> Option<String> {
    let mut rules = service.spec.placement.constraints.iter();
    rules.find(|rule| !rule.is_met(node.name.as_str(), &node.labels)).map(ToString::to_string)
}

/// Assesses a node as a migration target. This checks only the obvious obstacles; the planner decides.
fn assess_target(n: &NodeView, cpu: u32, memory: u64) -> (Severity, String) {
    let r = &n.resources;
    let free_cpu = r.capacity.cpu.0.saturating_sub(r.reserved.cpu.0);
    let free_memory = r.capacity.memory.0.saturating_sub(r.reserved.memory.0);
    let free = format!(
        "free {} cores, {}",
        format::cpu_cores(quorate_model::units::CpuMillis(free_cpu)),
        format::memory_size(quorate_model::units::MemoryMib(free_memory))
    );
    if n.state != NodeState::Alive {
        (Severity::Critical, format!("it is {}", nodes::state_name(n)))
    } else if n.witness {
        (Severity::Critical, "a witness hosts nothing".into())
    } else if let Some(trouble) = n.disk.as_ref().filter(|trouble| trouble.is_serious()) {
        (Severity::Critical, quorate_view::name_disk_trouble(trouble).to_owned())
    } else if !n.schedulable {
        (Severity::Warning, "nothing new is placed there (cordoned)".into())
    } else if free_cpu < cpu || free_memory < memory {
        (Severity::Warning, format!("does not fit: {free}"))
    } else {
        (Severity::Ok, format!("{free}, {}", format::count_noun(n.instances as usize, "instance")))
    }
}

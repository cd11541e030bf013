//! Words the cells in a service's row of the board: its instances with their signs, its data and standby copies, an
//! instance that is moving in, and what ran on a lost node.

use quorate_model::ids::{NodeId, ServiceName, Version};
use quorate_paint::format;
use quorate_paint::format::first_fitting;
use quorate_paint::theme::TextRole;
use quorate_status::rollouts::is_new_version;
use quorate_view::{
    ClusterView, DataView, Health, InstanceState, InstanceView, MigrationPhase, PrimaryPhase, ServiceView,
    Severity, VerdictWord,
};

use crate::app::App;
use crate::board::BoardCell;
use crate::loss_text;
use crate::popup_state::dialog::BoardMove;
use crate::rows::{CellContext, TableRow, instances, level_glyph, level_role, nodes, operations};
use crate::selection_text::word_ailment;
use crate::table_model::TableId;

/// The most slots of a service whose data are examined.
const MAX_DATA_ROWS: usize = 64;
/// How long an instance that has come from a lost node keeps its arrow.
const ARRIVAL_MS: u64 = 600_000;
/// A service's name is not cut to fewer columns than this; the ordinal then stands alone.
const MIN_NAME_WIDTH: usize = 4;
/// An ordinal that stands alone in brackets reads like a fault of the screen, so there a letter of the name stays.
const MIN_BRACKETED_NAME_WIDTH: usize = 2;

/// One item of a cell.
#[derive(Debug, Clone)]
pub(crate) struct CellLabel {
    /// The signs before the text, which have a colour of their own while all is well.
    pub signs: String,
    pub text: String,
    pub role: TextRole,
}

impl CellLabel {
    fn new(text: impl Into<String>, role: TextRole) -> CellLabel {
        CellLabel { signs: String::new(), text: text.into(), role }
    }

    pub fn width(&self) -> usize {
        format::text_width(&self.signs) + format::text_width(&self.text)
    }
}

/// The width of labels that stand side by side.
fn measure_labels(labels: &[CellLabel]) -> usize {
    labels.iter().map(|label| label.width() + 1).sum::<usize>().saturating_sub(1)
}

/// Returns the number of the release that is bringing a service's new version, if a release does.
pub(crate) fn find_bringing_release(view: &ClusterView, service: &ServiceName) -> Option<u64> {
    let release = view.find_release_of(service)?;
    (release.failure.is_none() || release.is_held()).then_some(release.number)
}

/// Labels a new version by its release, because a second number beside that would pass for another release.
fn label_version(view: &ClusterView, service: &ServiceName, version: Version) -> String {
    find_bringing_release(view, service).map_or_else(|| format!("v{version}"), |number| format!("#{number}"))
}

/// Returns an instance's name after a glyph unless it is healthy, and with its version if a rollout has just brought
/// that. `gap` separates the glyph from the name.
pub(crate) fn instance_label(
    name: &str,
    gap: &str,
    instance: &InstanceView,
    ctx: &CellContext<'_>,
) -> (String, TextRole) {
    let is_new = is_new_version(ctx.view, instance);
    let name = if is_new {
        format!("{name} {}", label_version(ctx.view, &instance.service, instance.version))
    } else {
        name.to_owned()
    };
    match instances::alert_level(instance) {
        Severity::Ok if is_new && instance.restarts > 0 => {
            (format!("{}{gap}{name}", ctx.glyphs.warning), TextRole::Warning)
        }
        Severity::Ok if is_new && instance.observed && ctx.certain => (name, TextRole::Accent),
        Severity::Ok if instance.observed && ctx.certain => (name, TextRole::Ok),
        Severity::Ok => (format!("{name}?"), TextRole::Inferred),
        level => (format!("{}{gap}{name}", level_glyph(level, ctx.glyphs)), level_role(level)),
    }
}

/// True if the instance has the role of primary, and is not giving it up.
pub(crate) fn is_primary(service: &ServiceView, instance: &InstanceView) -> bool {
    service.primary.as_ref().is_some_and(|primary| {
        primary.phase != PrimaryPhase::Stopping
            && primary.instance.as_ref() == Some(&instance.slot)
            && primary.node == instance.node
    })
}

/// What the cells of one service share.
pub(crate) struct RowCells<'a> {
    app: &'a App,
    ctx: &'a CellContext<'a>,
    service: &'a ServiceView,
    /// The migration that is awaiting confirmation.
    moving: Option<&'a BoardMove>,
    data: Vec<&'a DataView>,
    /// The slots that are or were on a lost node, with that node.
    stranded: Vec<(&'a str, &'a NodeId)>,
    /// True in the row of a stack of which some service runs. Otherwise the stack's owner only holds its data.
    pub is_running_stack: bool,
    /// In the row of a stack, the service that is in trouble. The stack's cell then tells of that service.
    pub ailing: Option<&'a ServiceView>,
    /// The cell under the cursor names its instances, so that each can be selected.
    pub cursor_column: Option<usize>,
}

impl<'a> RowCells<'a> {
    pub fn new(
        app: &'a App,
        ctx: &'a CellContext<'a>,
        service: &'a ServiceView,
        moving: Option<&'a BoardMove>,
    ) -> RowCells<'a> {
        let board = &app.board;
        let mut data = Vec::new();
        if !ctx.view.data.is_empty() {
            data.extend(ctx.view.data_of(&service.name).take(MAX_DATA_ROWS));
        }
        let departed = board.departures.of_service(&service.name);
        let mut stranded: Vec<_> = departed.iter().map(|(slot, node)| (slot.as_str(), node)).collect();
        for (at, column) in board.columns.iter().enumerate() {
            if let Some(node) = column.single_node().filter(|node| board.departures.is_lost(node)) {
                let keys = board.cell_at(&service.name, at).into_iter().flat_map(|cell| &cell.keys);
                let found = keys.filter_map(|key| app.find_instance(key));
                stranded.extend(found.map(|instance| (instance.slot.as_str(), node)));
            }
        }
        RowCells {
            app,
            ctx,
            service,
            moving,
            data,
            stranded,
            is_running_stack: false,
            ailing: None,
            cursor_column: None,
        }
    }

    /// Returns the labels of a cell. Those of its instances come first, in the order of the cell's keys. Never empty.
    pub fn list_labels(&self, column: usize, width: u16) -> Vec<CellLabel> {
        let board = &self.app.board;
        let node = board.columns[column].single_node();
        let arriving = node.and_then(|node| self.label_arrival(node, width));
        let Some(cell) = board.cell_at(&self.service.name, column).filter(|cell| cell.count > 0) else {
            let label = arriving.or_else(|| self.label_vacancy(node?, width));
            return vec![label.unwrap_or_else(|| CellLabel::new(self.ctx.glyphs.dot, TextRole::Rule))];
        };
        let room = usize::from(width).saturating_sub(arriving.as_ref().map_or(0, |label| label.width() + 1));
        let mut labels = self
            .name_instances(cell, column, room)
            .unwrap_or_else(|| vec![self.count_instances(cell, column, room)]);
        labels.extend(arriving);
        if self.data.is_empty() {
            return labels;
        }
        let left = usize::from(width).saturating_sub(measure_labels(&labels) + 1);
        let standby = node.and_then(|node| self.label_standby(node, left as u16));
        labels.extend(standby.filter(|label| label.width() <= left));
        labels
    }

    /// Labels each instance of a cell, in the longest form that fits. `None` if a count says as much, or if even the
    /// ordinals do not fit.
    fn name_instances(&self, cell: &BoardCell, column: usize, room: usize) -> Option<Vec<CellLabel>> {
        if cell.keys.len() != cell.count {
            return None;
        }
        let found: Vec<&InstanceView> =
            cell.keys.iter().filter_map(|key| self.app.find_instance(key)).collect();
        let is_lost = self.app.board.is_lost_column(column);
        if let [one] = found[..]
            && !is_lost
            && let Some(label) = self.word_instance(one, room)
        {
            return Some(vec![label]);
        }
        let is_plain = |instance: &&InstanceView| {
            instance.state == InstanceState::Running
                && instance.observed
                && !is_primary(self.service, instance)
                && !is_new_version(self.ctx.view, instance)
        };
        let has_signs =
            !(self.stranded.is_empty() && self.data.is_empty() && self.service.addresses.is_empty());
        if cell.worst == Some(Severity::Ok)
            && !has_signs
            && self.cursor_column != Some(column)
            && found.iter().all(is_plain)
        {
            return None;
        }
        let label_all = |name: &str, gap: &str| -> Vec<CellLabel> {
            let label = |instance: &&InstanceView| {
                let ordinal = instance.slot.get(self.service.name.as_str().len()..).unwrap_or_default();
                self.label_instance(instance, self.name_helper().unwrap_or(&format!("{name}{ordinal}")), gap)
            };
            found.iter().map(label).collect()
        };
        let fits = |labels: &Vec<CellLabel>| !labels.is_empty() && measure_labels(labels) <= room;
        // Long names often begin alike, so a cut one would say less than the title of the row.
        if self.app.names.has_long_services() {
            return [" ", ""].into_iter().map(|gap| label_all("", gap)).find(fits);
        }
        let name = self.service.name.as_str();
        let spaced = label_all(name, " ");
        if fits(&spaced) {
            return Some(spaced);
        }
        let tight = label_all(name, "");
        let name_width = (name.len() + room).saturating_sub(measure_labels(&tight));
        let least = if is_lost { MIN_BRACKETED_NAME_WIDTH } else { MIN_NAME_WIDTH };
        if fits(&tight) {
            Some(tight)
        } else if found.len() == 1 && name_width >= least {
            Some(label_all(&self.cut_name(name_width), ""))
        } else {
            Some(label_all("", "")).filter(|labels| !is_lost && fits(labels))
        }
    }

    /// Labels the only instance of a cell by its role or its state, since the row has its name.
    fn word_instance(&self, instance: &InstanceView, room: usize) -> Option<CellLabel> {
        if let Some(member) = self.ailing.filter(|_| instances::alert_level(instance) == Severity::Ok) {
            let signs = self.list_signs(instance, self.find_newest_data(instance).is_some());
            let signs = if signs.is_empty() { signs } else { signs + " " };
            let texts = word_ailment(member);
            let text =
                first_fitting(&texts, room.saturating_sub(format::text_width(&signs)) as u16).to_owned();
            return Some(CellLabel { signs, text, role: level_role(member.verdict.level) });
        }
        if self.name_helper().is_some() && !self.is_running_stack {
            return None;
        }
        let is_replica = self.service.primary.as_ref().is_some_and(|primary| {
            primary.instance.as_ref().is_some_and(|slot| *slot != instance.slot)
                && primary.members.iter().any(|member| member.instance == instance.slot && member.ready)
        });
        let (word, short) = match instance.state {
            _ if instance.finished.as_ref().is_some_and(|finished| finished.well) => ("finished", "done"),
            InstanceState::Running if instance.pause_reason.is_some() => ("paused", "paused"),
            InstanceState::Running if instance.health == Health::Unhealthy => ("unhealthy", "failing"),
            InstanceState::Running if self.is_marked_primary(instance) => ("primary", "up"),
            InstanceState::Running if is_replica => ("replica", "up"),
            InstanceState::Running => ("running", "up"),
            state => (instances::state_name(state), instances::state_name(state)),
        };
        let forms = [(word, " "), (word, ""), (short, " "), (short, "")].into_iter();
        forms.map(|(text, gap)| self.label_instance(instance, text, gap)).find(|label| label.width() <= room)
    }

    /// Cuts the service's name at its end. The result is empty if it could be taken for another service.
    fn cut_name(&self, width: usize) -> String {
        let name = self.service.name.as_str();
        if name.len() <= width || self.app.names.services.has_own_start(name, width.saturating_sub(1)) {
            format::fit_width(name, width, self.ctx.glyphs.cut)
        } else {
            String::new()
        }
    }

    /// Names the instance of a helper by what it holds.
    fn name_helper(&self) -> Option<&'static str> {
        let spec = &self.service.spec;
        spec.stack
            .as_ref()
            .map(|_| if self.app.board.is_one_host { "only the volumes" } else { "data" })
            .or(spec.origin.address_of.as_ref().map(|_| "IP"))
    }

    /// `name` stands for the instance, and `gap` separates the signs from it.
    fn label_instance(&self, instance: &InstanceView, name: &str, gap: &str) -> CellLabel {
        let glyphs = self.ctx.glyphs;
        let board = &self.app.board;
        let data = self.find_newest_data(instance);
        let mut signs = self.list_signs(instance, data.is_some());
        if !signs.is_empty() {
            signs.push_str(gap);
        }
        if instance.node.as_ref().is_some_and(|node| board.departures.is_lost(node)) {
            let may_run = self.service.exclusive && instance.state == InstanceState::RunningUnconfirmed;
            let role = match data {
                Some(data) if data.waits || data.best_standby().is_none() => TextRole::Critical,
                _ if may_run => TextRole::Warning,
                _ => TextRole::Dim,
            };
            let doubt = if may_run && !gap.is_empty() { "?" } else { "" };
            return CellLabel { signs, text: format!("({name}){doubt}"), role };
        }
        let (text, role) = instance_label(name, gap, instance, self.ctx);
        let is_recent =
            instance.started_at.is_none_or(|at| self.ctx.view.at.duration_since(at).0 < ARRIVAL_MS);
        let source = self.stranded.iter().find(|(slot, _)| is_recent && *slot == instance.slot);
        let here = instance.node.as_ref().and_then(|node| board.column_with(node));
        // The arrow stands on the side of the lost node, and points away from it.
        match source.map(|(_, node)| board.column_with(node)) {
            Some(column) if column > here => {
                CellLabel { signs, text: format!("{text}{gap}{}", glyphs.left_arrow), role }
            }
            Some(_) => CellLabel { signs: format!("{}{gap}{signs}", glyphs.arrow), text, role },
            None => CellLabel { signs, text, role },
        }
    }

    /// Returns an instance's data if they are the newest. Every member of a service with a primary has data, so there
    /// the sign of the primary says more.
    fn find_newest_data(&self, instance: &InstanceView) -> Option<&'a DataView> {
        if self.service.primary.is_some() || instance.displaced {
            return None;
        }
        self.data.iter().copied().find(|data| data.instance == instance.slot && data.node == instance.node)
    }

    /// True for a primary, unless it is the only instance on the only host.
    fn is_marked_primary(&self, instance: &InstanceView) -> bool {
        is_primary(self.service, instance)
            && !(self.app.board.is_one_host && self.service.replicas.wanted <= 1)
    }

    fn list_signs(&self, instance: &InstanceView, has_newest_data: bool) -> String {
        let glyphs = self.ctx.glyphs;
        let has_address = self.service.addresses.iter().any(|address| address.node == instance.node);
        let signs = [
            (self.is_marked_primary(instance), glyphs.primary),
            (has_address, glyphs.address),
            (has_newest_data && !self.app.board.is_one_host, glyphs.newest_data),
        ];
        signs.into_iter().filter(|(applies, _)| *applies).map(|(_, sign)| sign).collect()
    }

    /// Labels a cell by the number of its instances.
    fn count_instances(&self, cell: &BoardCell, column: usize, room: usize) -> CellLabel {
        let board = &self.app.board;
        let service = self.service;
        let glyphs = self.ctx.glyphs;
        if board.is_lost_column(column) {
            return CellLabel::new(format!("({})", cell.count), TextRole::Dim);
        }
        let level = cell.worst.unwrap_or(Severity::Ok);
        if let Some(held) = self.name_helper() {
            return CellLabel::new(format!("{} {held}", level_glyph(level, glyphs)), level_role(level));
        }
        let is_here = |instance: &&InstanceView| {
            instance.node.as_ref().and_then(|node| board.column_with(node)) == Some(column)
        };
        let rollout = service.rollout.as_ref().and_then(|rollout| rollout.operation);
        let all = rollout
            .into_iter()
            .flat_map(|_| instances::service_instances(self.ctx.view, service.name.as_str()));
        let new: Vec<_> = all.filter(is_here).filter(|it| it.version == service.version).collect();
        if new.is_empty() && level == Severity::Ok {
            let (word, short) = if service.verdict.word == VerdictWord::Finished {
                ("finished", "done")
            } else {
                ("running", "up")
            };
            let (doubt, role) = if self.ctx.certain { ("", TextRole::Ok) } else { ("?", TextRole::Inferred) };
            let count = if cell.count == 1 { String::new() } else { format!("{} ", cell.count) };
            let text = format!("{count}{word}{doubt}");
            return CellLabel::new(
                if text.len() <= room { text } else { format!("{count}{short}{doubt}") },
                role,
            );
        }
        if new.is_empty() {
            return CellLabel::new(
                format!("{} {}", level_glyph(level, glyphs), cell.count),
                level_role(level),
            );
        }
        let level = if new.iter().any(|it| it.restarts > 0) { level.max(Severity::Warning) } else { level };
        CellLabel::new(
            format!(
                "{} {}/{} {}",
                level_glyph(level, glyphs),
                new.len(),
                cell.count,
                label_version(self.ctx.view, &service.name, service.version)
            ),
            if level > Severity::Notice { level_role(level) } else { TextRole::Accent },
        )
    }

    /// Labels a node that has no instance of the service, by the most important thing that it has or had.
    fn label_vacancy(&self, node: &NodeId, width: u16) -> Option<CellLabel> {
        self.label_data(node, width)
            .or_else(|| self.label_departure(node, width))
            .or_else(|| self.label_standby(node, width))
    }

    /// Labels the data on a node on which no instance runs.
    fn label_data(&self, node: &NodeId, width: u16) -> Option<CellLabel> {
        // While a primary serves, a missing replica is rebuilt from it, and nobody needs the replica's data.
        if self.service.primary.is_some() && self.service.verdict.level < Severity::Critical {
            return None;
        }
        let homes = self.data.iter().filter(|data| data.node.as_ref() == Some(node));
        let is_awaited = homes.map(|data| data.waits).max();
        // Once the node is back, its standby copy matters more than an accepted loss.
        let is_lost = self.app.board.departures.is_lost(node);
        let mut displaced = self.data.iter().flat_map(|data| &data.displaced);
        let is_left = displaced.any(|left| left.node == *node && (is_lost || !left.accepted));
        let (words, role) = match is_awaited {
            Some(true) => (["needed data", "data"], TextRole::Critical),
            _ if is_left => (["data left here", "data left"], TextRole::Warning),
            Some(false) if is_lost => (["data", "data"], TextRole::Warning),
            Some(false) => (["data", "data"], TextRole::Dim),
            None => return None,
        };
        let texts = words.map(|word| format!("{} {word}", self.ctx.glyphs.newest_data));
        Some(CellLabel::new(first_fitting(&texts, width), role))
    }

    /// Names the instances that ran on a lost node.
    fn label_departure(&self, node: &NodeId, width: u16) -> Option<CellLabel> {
        let mut slots: Vec<&str> =
            self.stranded.iter().filter(|(_, from)| *from == node).map(|(slot, _)| *slot).collect();
        if slots.is_empty() {
            return None;
        }
        if let Some(held) = self.name_helper() {
            return Some(CellLabel::new(format!("({held})"), TextRole::Dim));
        }
        slots.sort_unstable();
        slots.dedup();
        let name = self.service.name.as_str();
        let ordinals: String =
            slots.iter().filter_map(|slot| slot.get(name.len()..)).collect::<Vec<_>>().join(" ");
        let room = usize::from(width).saturating_sub(ordinals.len() + 2).max(MIN_BRACKETED_NAME_WIDTH);
        let cut = if self.app.names.has_long_services() { String::new() } else { self.cut_name(room) };
        let texts = [slots.join(" "), format!("{cut}{ordinals}"), slots.len().to_string()]
            .map(|text| format!("({text})"));
        Some(CellLabel::new(first_fitting(&texts, width), TextRole::Dim))
    }

    /// Labels the oldest standby copy that a node keeps of the service with its age.
    fn label_standby(&self, node: &NodeId, width: u16) -> Option<CellLabel> {
        let glyphs = self.ctx.glyphs;
        let standbys = self.data.iter().flat_map(|data| &data.standbys);
        let oldest =
            standbys.filter(|it| it.node == *node).min_by_key(|it| (it.trouble.is_none(), it.taken_at))?;
        let words =
            match oldest.taken_at.map(|at| loss_text::format_span(self.ctx.view.at.duration_since(at))) {
                Some(age) => [format!("copy {age}"), age],
                None => ["no copy yet", "none"].map(str::to_owned),
            };
        let (mark, role) = match oldest.trouble {
            Some(_) => (glyphs.warning, TextRole::Warning),
            None => ("", TextRole::Notice),
        };
        let texts = words.map(|word| format!("{mark}{} {word}", glyphs.copy));
        Some(CellLabel::new(first_fitting(&texts, width), role))
    }

    /// Labels an instance that is migrating to a node, or whose migration awaits confirmation.
    fn label_arrival(&self, node: &NodeId, width: u16) -> Option<CellLabel> {
        let glyphs = self.ctx.glyphs;
        let name = &self.service.name;
        if self.moving.is_some_and(|moving| moving.slot.service == *name && moving.to.as_ref() == Some(node))
        {
            return Some(CellLabel::new(format!("{} here", glyphs.arrow), TextRole::Selected));
        }
        let running = self.app.tables.get(&TableId::Running)?.rows.iter().take(32);
        let operation = running
            .filter_map(|row| if let TableRow::Operation(operation) = row { Some(operation) } else { None })
            .find(|operation| {
                operation.to.as_ref() == Some(node)
                    && operation.target.split_once('/').is_some_and(|(service, _)| service == name.as_str())
            })?;
        let board = &self.app.board;
        let source = instances::service_instances(self.ctx.view, name.as_str())
            .find(|it| it.slot == operation.target)
            .and_then(|it| board.column_with(it.node.as_ref()?));
        let arrow = if source > board.column_with(node) { glyphs.left_arrow } else { glyphs.arrow };
        let mut texts = Vec::new();
        if let Some(share) =
            operations::percent_done(operation).filter(|_| operation.is_in_phase(MigrationPhase::Copying))
        {
            texts
                .extend([10, 6, 3].map(|bar| format!("{arrow} {}", nodes::format_gauge(share, bar, glyphs))));
            texts.push(format!("{arrow} {share}%"));
        } else {
            texts.push(format!("{arrow} {}", operation.phase));
        }
        Some(CellLabel::new(first_fitting(&texts, width), TextRole::Notice))
    }
}

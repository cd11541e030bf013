//! The tables and lines with which `quorate state` shows where data are.

use quorate_formats::verdicts::without_referral;
use quorate_state::plan_report::format_data_age;
use quorate_view::{
    ClusterView, DataCopyKind, DataCopyView, DataView, describe_data, describe_data_wait, describe_step_runs,
    list_ways_out,
};

use crate::backup_notes::{locate_database, locate_replaced_folders};
use crate::backups::list_instance_backups;
use crate::state_database::{describe_way_back, list_database_choices};
use crate::state_steps::describe_mismatches;
use crate::table::TextTable;

fn size_and_age(view: &ClusterView, copy: Option<&DataCopyView>) -> (String, String) {
    let size = copy.and_then(DataCopyView::describe_size);
    let age = copy.and_then(|copy| Some((copy.kind, copy.written_at?))).map(|(kind, at)| match kind {
        DataCopyKind::Standby => format!("{} ago", view.at.duration_since(at).format_rounded()),
        DataCopyKind::Newest | DataCopyKind::LeftBehind | DataCopyKind::Older => format_data_age(at, view.at),
    });
    (size.unwrap_or_default(), age.unwrap_or_default())
}

pub(super) fn overview_table(view: &ClusterView, rows: &[&DataView]) -> String {
    let mut table =
        TextTable::new(["INSTANCE", "NODE", "SIZE", "WRITTEN", "MAX LOSS", "OTHER COPIES", "NOTES"]);
    for data in rows {
        let (size, age) = size_and_age(view, data.newest_copy());
        let mut others: Vec<&str> = data.other_copies().map(|copy| copy.node.as_str()).collect();
        others.sort_unstable();
        others.dedup();
        let notes = [
            data.waits.then(|| "WAITS for its data".to_owned()),
            data.newest_copy().filter(|_| !data.waits).and_then(describe_trouble).map(str::to_owned),
            data.displaced.last().map(|displaced| displaced.describe()),
            data.choice.as_ref().map(|choice| choice.describe()),
            data.volumes
                .iter()
                .find(|it| it.used_by.is_empty())
                .map(|it| format!("nothing uses the volume {}", it.name)),
            data.copy_limits
                .obstacles
                .first()
                .map(|obstacle| format!("cannot move because of {}", obstacle.path)),
            data.standby_trouble.clone().or_else(|| describe_newest_standby(view, data)),
        ];
        table.add_row([
            crate::stacks::label_slot(&data.instance),
            data.node.iter().map(ToString::to_string).collect(),
            size,
            age,
            data.max_loss.clone(),
            others.join(" "),
            notes.into_iter().flatten().collect::<Vec<_>>().join("; "),
        ]);
    }
    let hint = rows.iter().find(|data| data.is_unsettled());
    let hint = hint.map(|data| format!("\nto see what you can do: quorate state {}\n", data.instance));
    table.render("no data: no instance with state.dir has started yet") + &hint.unwrap_or_default()
}

fn describe_newest_standby(view: &ClusterView, data: &DataView) -> Option<String> {
    let copy = data.other_copies().find(|copy| copy.kind == DataCopyKind::Standby)?;
    Some(format!("standby copy on {} from {}", copy.node, size_and_age(view, Some(copy)).1))
}

fn describe_trouble(copy: &DataCopyView) -> Option<&'static str> {
    match (copy.reachable, copy.missing) {
        (false, _) => Some("out of reach"),
        (true, true) => Some("missing on its node"),
        (true, false) if copy.reverted => Some("went back to an earlier state"),
        (true, false) if copy.suspect => Some("suspect"),
        (true, false) => None,
    }
}

pub(super) fn instance_text(view: &ClusterView, data: &DataView) -> String {
    let instance = &data.instance;
    // The reason may refer to the command that is being run.
    let wait =
        data.wait_reason.iter().map(|why| describe_data_wait(instance, without_referral(why, instance)));
    let lines =
        wait.chain(describe_data(data, view.at)).chain([format!("state.max_loss is {}", data.max_loss)]);
    let progress = data.standbys.iter().filter_map(|standby| {
        let percent = standby.first_copy_percent?;
        let rest = if percent < 100 { "" } else { ", which counts once it has caught up and been checked" };
        Some(format!("{} has received {percent} % of its first copy{rest}", standby.node))
    });
    let freeze =
        data.freeze_ms.map(|span| format!("its latest copy or backup froze it for about {} ms", span.0));
    let mut text: String = lines
        .chain(progress)
        .chain(freeze)
        .chain(locate_database(view, data))
        .chain(locate_replaced_folders(view, data))
        .map(|line| quorate_model::text::clean_line(&line) + "\n")
        .collect();
    let mut table = TextTable::new(["NODE", "GENERATION", "KIND", "SIZE", "WRITTEN", "NOTES", "FOLDER"]);
    for copy in &data.copies {
        let (size, age) = size_and_age(view, Some(copy));
        let aside = copy.describe_emptied().or_else(|| copy.aside.then(|| "put aside".to_owned()));
        let lack = data.lacks_database_for(copy).then_some("its database is erased");
        let notes: Vec<&str> =
            aside.as_deref().into_iter().chain(describe_trouble(copy)).chain(lack).collect();
        let kind = data.name_kind(copy).to_owned();
        let path = copy.path.clone().unwrap_or_default();
        table.add_row([
            copy.node.to_string(),
            copy.generation.clone(),
            kind,
            size,
            age,
            notes.join(", "),
            path,
        ]);
    }
    table.add_column_if_used("STEPS", data.copies.iter().map(|copy| describe_step_runs(&copy.steps)));
    text += &describe_mismatches(data);
    let backups = crate::stacks::format_volumes(data) + &list_instance_backups(view, data);
    text += &format!("\n{}{backups}\nwhat you can do:\n", table.render("no folder yet"));
    if let Some(lost) = data.newest_copy().filter(|copy| data.waits && !copy.reachable && !copy.reverted) {
        let node = &lost.node;
        text += &if view.awaits_rejoin(node) {
            format!("  rejoin {node} as `quorate why {node}` describes\n      it starts with all its data\n")
        } else {
            format!("  wait\n      it starts with all its data when {node} is back\n")
        };
    }
    let ways = list_ways_out(data, view.at).into_iter();
    text.extend(ways.map(|way| format!("  {}\n      {}\n", way.command, way.outcome)));
    text + &list_database_choices(data) + &describe_way_back(view, data)
}

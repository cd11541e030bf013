//! Renders screens as plain lines for pipes and screen readers. Each cell follows the name of its column.

use std::fmt::Write;

use quorate_paint::clock::LocalClock;
use quorate_paint::format;
use quorate_paint::theme::WITHOUT_GLYPHS;
use quorate_status::{ShellVoice, Situation};
use quorate_view::{ClusterView, Outlook};

use crate::board_facts::count_last_minute;
use crate::groups::is_background;
use crate::loss_text;
use crate::morning_text::{RowMorning, count_deploys, find_disk, word_disk, word_error_share, word_rate};
use crate::rows::{CellContext, TableRow};
use crate::summary::spell_out_status;
use crate::table_model::{TableId, TableModel, TableScope};

/// The number of nodes whose loss forecast is printed in full.
pub const PLAIN_LOSSES: usize = 32;
/// The names that [`plain_text`] knows.
pub const PLAIN_SCREENS: [&str; 9] =
    ["home", "nodes", "services", "instances", "operations", "events", "links", "fencing", "jobs"];

/// Renders the status lines, the quorum status and one screen.
pub fn plain_text(screen: &str, view: &ClusterView, outlook: &Outlook) -> String {
    let status = Situation::of(view).word_lines(view, Some(outlook), 0, &ShellVoice);
    let mut lines = spell_out_status(&status);
    lines.push(format!("Cluster {}, seen from {}: {}.", view.cluster.name, view.me, view.standing.sentence));
    if screen == "home" {
        lines.extend(describe_morning(view, outlook));
    }
    let tables: &[(&str, TableId)] = match screen {
        "nodes" => &[("Nodes", TableId::Nodes)],
        "services" => &[("Services", TableId::Services)],
        "instances" => &[("Instances", TableId::ServiceInstances)],
        "operations" => &[("Operations", TableId::Operations)],
        "events" => &[("Events", TableId::Events)],
        "jobs" => &[("Jobs", TableId::Jobs), ("Under way", TableId::OpenRuns)],
        "links" => &[("Links", TableId::Links)],
        "fencing" => &[("Fencing", TableId::Fencing)],
        _ => &[
            ("What happens by itself", TableId::Countdowns),
            ("Nodes", TableId::Nodes),
            ("Services", TableId::Services),
            ("Under way", TableId::Running),
            ("Changes", TableId::Changes),
        ],
    };
    for (title, id) in tables {
        let rows = describe_rows(*id, view);
        if !rows.is_empty() || tables.len() == 1 {
            lines.extend([String::new(), format!("{title}: {}", rows.len())].into_iter().chain(rows));
        }
        for node in
            view.nodes.keys().take(PLAIN_LOSSES).filter(|_| *id == TableId::Nodes && view.standing.quorum)
        {
            lines.extend(
                loss_text::describe_loss(outlook, node)
                    .into_iter()
                    .map(|(text, _)| format!("If {node} died now: {text}.")),
            );
        }
    }
    lines.iter().fold(String::new(), |mut text, line| {
        let _ = writeln!(text, "{}", format::clean(line));
        text
    })
}

/// Lists the figures that the board has beside the names of services and below the names of nodes.
fn describe_morning(view: &ClusterView, outlook: &Outlook) -> Vec<String> {
    let facts = &outlook.morning;
    let mut lines =
        Vec::from_iter(count_deploys(facts).map(|deploys| format!("Since yesterday: {deploys}.")));
    for service in view.services.values().filter(|service| !service.is_helper() && !is_background(service)) {
        let morning = RowMorning::of(&TableRow::Service(service.clone()), facts);
        let mut parts = vec![("release", morning.word_release(view.at))];
        if let Some(minute) = count_last_minute(service) {
            parts.push(("requests", word_rate(minute.requests)));
            parts.push(("errors in the last minute", word_error_share(minute.failures(), minute.requests)));
        }
        parts.extend([("backup", morning.word_backup(view.at).0), ("site", morning.word_site(view.at))]);
        let known: Vec<String> =
            parts.iter().filter_map(|(title, forms)| Some(format!("{title} {}", forms.first()?))).collect();
        if !known.is_empty() {
            lines.push(format!("{}: {}.", service.name, known.join("; ")));
        }
    }
    for node in view.nodes.values().filter(|node| node.observed) {
        lines.extend(
            find_disk(node, facts).map(|disk| format!("Disk of {}: {}.", node.name, word_disk(disk).0[0])),
        );
    }
    lines
}

fn describe_rows(id: TableId, view: &ClusterView) -> Vec<String> {
    let ctx = CellContext {
        view,
        age_ms: 0,
        certain: view.standing.quorum,
        glyphs: WITHOUT_GLYPHS,
        clock: LocalClock::default(),
    };
    let mut table = TableModel::new(id);
    table.is_unfolded = true;
    table.refresh_rows(&TableScope::All, &ctx, false);
    let mut heads: Vec<_> = id.row_kind().column_headers().into_iter().enumerate().collect();
    // A listener needs to hear the row's subject before its state.
    if heads[0].1.title == "STATE" {
        heads.swap(0, 1);
    }
    let describe = |row: &TableRow| {
        let cells =
            heads.iter().map(|(column, head)| (head.title.to_lowercase(), row.cell(*column, &ctx).text));
        let labelled_cells = cells
            .filter(|(_, text)| !["", "-"].contains(&text.trim()))
            .map(|(title, text)| format!("{title} {}", text.trim()));
        labelled_cells.collect::<Vec<_>>().join("; ")
    };
    table.rows.iter().map(describe).collect()
}

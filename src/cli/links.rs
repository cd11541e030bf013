//! `quorate links`: a connectivity matrix for each segment, the detector's verdicts, and the sides of a partition. Each
//! node has its own view of these, so no quorum is needed.

use quorate_model::ids::NodeId;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_view::search::contains_text;
use quorate_view::{ClusterView, LinkRow, LinkVerdictView, LinksView, Rtt, SideView};
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::fetch::{FetchedView, fetch_local_table, watch_view};
use crate::list::ListArgs;
use crate::output_format::{OutputFormat, print, print_json};
use crate::table::{Grid, format_duration};

/// A row older than this is marked as stale.
const STALE_MS: u64 = 3_000;

pub(super) async fn show_links(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let output = client.output;
    let filter = args.filter.as_deref().unwrap_or_default().to_owned();
    let show = move |fetched: &FetchedView| match output {
        OutputFormat::Json => print_json(&links_json(&fetched.view, &filter)),
        OutputFormat::Table => print(&format_links(&fetched.view, &filter)),
    };
    if args.watch {
        watch_view(client, &[ViewTable::Links], show).await
    } else {
        show(&fetch_local_table(client, ViewTable::Links).await?)
    }
}

/// The links as JSON, with only the rows that contain the filter.
fn links_json(view: &ClusterView, filter: &str) -> Value {
    let mut links = view.links.clone();
    links.rows.retain(|row| contains_text(row, filter));
    let mut value = json!(links);
    if let Value::Object(map) = &mut value {
        map.insert("me".to_owned(), json!(view.me));
        map.insert("revision".to_owned(), json!(view.revision));
    }
    value
}

fn format_links(view: &ClusterView, filter: &str) -> String {
    let links = &view.links;
    if links.rows.is_empty() {
        return "no links: this node knows no other nodes, apart from agents\n".to_owned();
    }
    let mut text = String::new();
    for verdict in &links.verdicts {
        text.push_str(&format_verdict(verdict));
    }
    for problem in view.list_path_problems() {
        text.push_str(&format!("! {}\n", problem.describe()));
    }
    if text.is_empty() {
        text.push_str(&format!("ok: every link that {} knows of works\n", view.me));
    }
    if links.sides.len() > 1 {
        text.push('\n');
        for side in &links.sides {
            text.push_str(&format_side(side));
        }
    }
    for segment in &links.segments {
        text.push('\n');
        text.push_str(&format_matrix(view, segment, filter));
    }
    text.push_str(&format_arbiters(links));
    text.push_str(
        "\nTIME: round trip; XX TIME: down for this long; <- TIME: one-way for this long; *: this node; ?: outdated report\n",
    );
    if links.left_out > 0 {
        text.push_str(&format!("{} working links of others are left out\n", links.left_out));
    }
    text
}

fn format_nodes(nodes: &[NodeId]) -> String {
    format!("{{{}}}", nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" "))
}

fn format_verdict(verdict: &LinkVerdictView) -> String {
    let segment = verdict.segment.as_ref().map(|segment| format!(" {segment}")).unwrap_or_default();
    let sides: Vec<String> = verdict.sides.iter().map(|side| format_nodes(side)).collect();
    let mut text = format!(
        "!! {}{segment} for {}: {}\n",
        verdict.kind.as_str().replace('_', " "),
        format_duration(verdict.since_ms),
        sides.join(" | ")
    );
    for line in &verdict.evidence {
        text.push_str(&format!("   {line}\n"));
    }
    if !verdict.accusers.is_empty() {
        text.push_str(&format!("   says {}\n", format_nodes(&verdict.accusers)));
    }
    text
}

fn format_side(side: &SideView) -> String {
    let leader = match (&side.leader, side.observed) {
        (Some(leader), true) => format!(", leader {leader}"),
        (Some(leader), false) => format!(", leader {leader}?"),
        (None, _) => String::new(),
    };
    let quorum = match side.quorum {
        true => "quorum",
        false if side.voters * 2 > side.voters_total => "no leader yet",
        false => "NO QUORUM",
    };
    let heard = match (side.mine, side.heard_ms) {
        (true, _) => ", this side".to_owned(),
        (false, Some(ms)) if !side.observed => {
            format!(", inferred: last heard of {} ago", format_duration(ms))
        }
        (false, None) => ", inferred: never heard of".to_owned(),
        (false, Some(_)) => String::new(),
    };
    format!(
        "side {} {}: {} of {} voters, {quorum}{leader}{heard}\n",
        side.name,
        format_nodes(&side.nodes),
        side.voters,
        side.voters_total
    )
}

fn format_matrix(view: &ClusterView, segment: &str, filter: &str) -> String {
    let rows: Vec<&LinkRow> =
        view.links.rows.iter().filter(|row| row.segment == segment && contains_text(row, filter)).collect();
    let mut to: Vec<&NodeId> = rows.iter().flat_map(|row| [&row.from, &row.to]).collect();
    to.sort();
    to.dedup();
    let mut from: Vec<&NodeId> = rows.iter().map(|row| &row.from).collect();
    from.sort();
    from.dedup();
    let heading = std::iter::once(segment.to_owned()).chain(to.iter().map(ToString::to_string));
    let mut grid = Grid::new(heading.collect());
    for node in from {
        let mark = if *node == view.me { "*" } else { "" };
        let cells = to.iter().map(|other| {
            if *other == node {
                return ".".to_owned();
            }
            let row = rows.iter().find(|row| row.from == *node && row.to == **other);
            row.map_or_else(|| "-".to_owned(), |row| format_cell(row))
        });
        grid.add_row(std::iter::once(format!("{node}{mark}")).chain(cells).collect());
    }
    grid.render()
}

fn format_cell(row: &LinkRow) -> String {
    let old = if row.age_ms > STALE_MS { "?" } else { "" };
    let loss = if row.ok && row.loss > 0 { format!(" {}%", row.loss) } else { String::new() };
    let down = format_duration(row.down_ms.unwrap_or_default());
    let heard = row.heard_ms.zip(row.down_ms).is_some_and(|(heard, down)| heard < down);
    match (row.ok, heard) {
        (true, _) => format!("{}{loss}{old}", row.rtt_ms.map(format_rtt).unwrap_or_default()),
        (false, true) => format!("<- {down}{old}"),
        (false, false) => format!("XX {down}{old}"),
    }
}

/// A round trip time, such as `0.42ms` or `18ms`.
fn format_rtt(Rtt(us): Rtt) -> String {
    match us {
        0..10_000 => format!("{}.{:02}ms", us / 1_000, us % 1_000 / 10),
        _ => format!("{}ms", us / 1_000),
    }
}

fn format_arbiters(links: &LinksView) -> String {
    if links.arbiters.is_empty() {
        return String::new();
    }
    let mut grid = Grid::new(["ARBITER", "FROM", "STATE", "ROUND TRIP", "LOSS"].map(str::to_owned).to_vec());
    for row in &links.arbiters {
        let old = if row.age_ms > STALE_MS { "?" } else { "" };
        grid.add_row(vec![
            row.name.clone(),
            row.from.to_string(),
            format!("{}{old}", if row.ok { "ok" } else { "DOWN" }),
            row.rtt_ms.map(format_rtt).unwrap_or_default(),
            format!("{} %", row.loss),
        ]);
    }
    format!("\n{}", grid.render())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn row(from: &str, to: &str, ok: bool) -> LinkRow {
        LinkRow {
            from: id(from),
            to: id(to),
            segment: "mgmt".to_owned(),
            ok,
            fault: None,
            rtt_ms: Some(Rtt(420)),
            loss: if ok { 0 } else { 40 },
            misses: 0,
            last_good_ms: Some(0),
            heard_ms: (!ok).then_some(100),
            down_ms: (!ok).then_some(7_000),
            changes_ms: Vec::new(),
            age_ms: if from == "n3" { 9_000 } else { 0 },
            observed: from == "n1",
        }
    }

    #[test]
    fn a_cell_tells_what_is_known_of_one_direction() {
        assert_eq!(format_cell(&row("n1", "n2", true)), "0.42ms");
        assert_eq!(
            format_cell(&LinkRow { loss: 12, rtt_ms: Some(Rtt(18_000)), ..row("n1", "n2", true) }),
            "18ms 12%"
        );
        assert_eq!(format_cell(&row("n3", "n2", true)), "0.42ms?");
        assert_eq!(format_cell(&row("n1", "n2", false)), "<- 7.0s");
        assert_eq!(format_cell(&LinkRow { heard_ms: Some(7_500), ..row("n1", "n2", false) }), "XX 7.0s");
    }

    #[test]
    fn verdicts_and_sides_read_as_sentences() {
        let verdict = LinkVerdictView {
            kind: quorate_view::LinkVerdictKind::CleanPartition,
            segment: None,
            sides: vec![vec![id("n1"), id("n2")], vec![id("n3")]],
            evidence: vec!["nothing passes".to_owned()],
            accusers: vec![id("n1")],
            since_ms: 7_000,
        };
        assert_eq!(
            format_verdict(&verdict),
            "!! clean partition for 7.0s: {n1 n2} | {n3}\n   nothing passes\n   says {n1}\n"
        );
        let side = SideView {
            name: "B".to_owned(),
            nodes: vec![id("n3")],
            voters: 1,
            voters_total: 3,
            quorum: false,
            leader: None,
            term: None,
            mine: false,
            observed: false,
            heard_ms: Some(7_000),
        };
        assert_eq!(
            format_side(&side),
            "side B {n3}: 1 of 3 voters, NO QUORUM, inferred: last heard of 7.0s ago\n"
        );
    }
}

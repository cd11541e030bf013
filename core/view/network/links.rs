//! Builds the rows of links, the detector's verdicts, and the sides of a partition. Ages of working links are rounded,
//! so that the view of a healthy cluster does not change.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_model::reach::{KnownRow, LinkReport};
use quorate_model::units::Millis;

use crate::context::ViewContext;
use crate::model::cluster::QuorumStatus;
use crate::model::links::{ArbiterRow, LinkRow, LinkVerdictView, LinksView, Rtt, SideView};

/// No screen shows more links. Working links of other nodes are dropped first.
const MAX_LINK_ROWS: usize = 4_096;

pub(crate) fn links_view(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> LinksView {
    let reach = &ctx.input.observed.reach;
    let cells = reach.rows.values().flat_map(|known| known.row.links.iter().map(move |link| (known, link)));
    let mut cells: Vec<(&KnownRow, &LinkReport)> = cells.collect();
    let segments: BTreeSet<&str> = cells.iter().map(|(_, link)| link.segment.as_str()).collect();
    let all = cells.len();
    if all > MAX_LINK_ROWS {
        cells.sort_by_key(|(known, link)| (link.ok, known.row.from != *ctx.me()));
        cells.truncate(MAX_LINK_ROWS);
        cells.sort_by_key(|(known, link)| (&known.row.from, &link.to, &link.segment));
    }
    LinksView {
        segments: segments.into_iter().map(str::to_owned).collect(),
        left_out: (all - cells.len()) as u64,
        rows: cells.into_iter().map(|(known, link)| link_row(ctx, known, link)).collect(),
        arbiters: reach.rows.values().flat_map(|known| arbiter_rows(ctx, known)).collect(),
        sides: side_views(ctx, quorum_status),
        verdicts: verdict_views(ctx),
    }
}

/// Rounds down to whole seconds, which is precise enough for a working link.
fn whole_seconds_ms(length: Millis) -> u64 {
    length.0 / 1_000 * 1_000
}

fn link_row(ctx: &ViewContext<'_>, known: &KnownRow, link: &LinkReport) -> LinkRow {
    let age = ctx.input.observed.now.duration_since(known.at);
    let mine = known.row.from == *ctx.me();
    let LinkReport { to, segment, ok, fault, rtt_us, loss_percent, misses, .. } = link;
    let since = |at: &Millis| (*at + age).0;
    let good = link.last_good.map(|at| if *ok { whole_seconds_ms(at + age) } else { since(&at) });
    LinkRow {
        from: known.row.from.clone(),
        to: to.clone(),
        segment: segment.to_string(),
        ok: *ok,
        fault: *fault,
        rtt_ms: rtt_us.map(Rtt),
        loss: *loss_percent,
        misses: *misses,
        last_good_ms: good,
        heard_ms: link.heard.as_ref().filter(|_| !ok).map(since),
        down_ms: (!ok).then(|| since(&link.state_age)),
        changes_ms: link.changes.iter().map(since).collect(),
        age_ms: whole_seconds_ms(age),
        observed: mine,
    }
}

fn arbiter_rows<'a>(ctx: &'a ViewContext<'_>, known: &'a KnownRow) -> impl Iterator<Item = ArbiterRow> + 'a {
    let age = ctx.input.observed.now.duration_since(known.at);
    known.row.arbiters.iter().map(move |arbiter| ArbiterRow {
        from: known.row.from.clone(),
        name: arbiter.name.clone(),
        ok: arbiter.ok,
        rtt_ms: arbiter.rtt_us.map(Rtt),
        loss: arbiter.loss_percent,
        last_good_ms: arbiter.last_good.map(|at| whole_seconds_ms(at + age)),
        age_ms: whole_seconds_ms(age),
        observed: known.row.from == *ctx.me(),
    })
}

/// `A`, `B`, .. `Z`, then numbers.
fn side_name(at: usize) -> String {
    let letter = u8::try_from(at).ok().filter(|at| *at < 26).map(|at| char::from(b'A' + at));
    letter.map_or_else(|| (at + 1).to_string(), |letter| letter.to_string())
}

fn side_views(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> Vec<SideView> {
    let rows = &ctx.input.observed.reach.rows;
    let mut sides: Vec<SideView> = Vec::new();
    for (at, side) in ctx.input.verdicts.sides.iter().enumerate() {
        let known = || side.nodes.iter().filter_map(|node| rows.get(node));
        let newest = known().max_by_key(|known| (known.row.term, known.at));
        let heard = known().map(|known| known.at).max();
        let (leader, term) = if side.mine {
            (quorum_status.leader.clone(), Some(quorum_status.term))
        } else {
            (newest.and_then(|known| known.row.leader.clone()), newest.map(|known| known.row.term))
        };
        sides.push(SideView {
            name: side_name(at),
            nodes: side.nodes.clone(),
            voters: side.voters,
            voters_total: quorum_status.voters,
            quorum: side.majority && (quorum_status.quorum || !side.mine),
            // A leader that is on another side is stale information.
            leader: leader.filter(|leader| side.nodes.contains(leader)),
            term,
            mine: side.mine,
            observed: side.observed,
            heard_ms: heard.filter(|_| !side.mine).map(|at| ctx.input.observed.now.duration_since(at).0),
        });
    }
    sides.sort_by_key(|side| (Reverse(side.quorum), Reverse(side.voters)));
    for (at, side) in sides.iter_mut().enumerate() {
        side.name = side_name(at);
    }
    sides
}

fn verdict_views(ctx: &ViewContext<'_>) -> Vec<LinkVerdictView> {
    let found = ctx.input.verdicts.links.iter().map(|verdict| LinkVerdictView {
        kind: verdict.kind,
        segment: verdict.segment.as_ref().map(ToString::to_string),
        sides: verdict.sides.clone(),
        evidence: verdict.evidence.clone(),
        accusers: verdict.accusers.clone(),
        since_ms: verdict.lasted.0,
    });
    found.collect()
}

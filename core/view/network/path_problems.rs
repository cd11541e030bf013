//! Makes problems of links that are up but lose packets, and names the node that the bad links share.

use std::collections::BTreeSet;

use quorate_model::ids::NodeId;
use quorate_model::probes::{PathFault, PathTrouble};

use crate::context::ViewContext;
use crate::model::cluster::ClusterView;
use crate::network::probe_findings::find_probe_report;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};

impl ClusterView {
    /// The problems of links that have no verdict, because their probes are answered.
    pub fn list_path_problems(&self) -> impl Iterator<Item = &Problem> {
        self.cluster_problems
            .iter()
            .filter(|problem| matches!(problem.kind, ProblemKind::PacketLoss | ProblemKind::Mtu))
    }
}

/// These may be why there is no quorum, so they are listed without one too.
pub(crate) fn find_path_problems(ctx: &ViewContext<'_>) -> Vec<Problem> {
    let reports = ctx.state.log_keepers().filter_map(|(node, _)| Some((node, find_probe_report(ctx, node)?)));
    let paths = reports.flat_map(|(node, report)| report.paths.iter().map(move |path| (node, path)));
    let (lossy, narrow): (Vec<_>, Vec<_>) =
        paths.partition(|(_, path)| matches!(path.fault, PathFault::Loss { .. }));
    let narrowest = narrow.iter().map(|(_, path)| *path).min_by_key(|path| path.fault);
    let lossiest = lossy.iter().map(|(_, path)| *path).max_by_key(|path| path.fault);
    let describe = |(worst, all): (Option<&PathTrouble>, &Vec<_>)| {
        let PathTrouble { segment, fault, .. } = worst?;
        let place = describe_place(all);
        let problem = |kind, cause| Problem::new(format!("links/{kind}"), ProblemSubject::Links, kind, cause);
        Some(match fault {
            PathFault::Loss { percent } => {
                problem(ProblemKind::PacketLoss, format!("up to {percent} % of the packets {place} are lost"))
                    .with_remedy(format!("check the interfaces and the load of the segment {segment}"))
            }
            PathFault::LargePackets { working_mtu } => problem(
                ProblemKind::Mtu,
                format!(
                    "large packets {place} vanish, which can end the quorum; an MTU of {working_mtu} works"
                ),
            )
            .with_remedy(format!(
                "set that MTU on the interfaces of the segment {segment}, or repair the path"
            )),
        })
    };
    [(narrowest, &narrow), (lossiest, &lossy)].into_iter().filter_map(describe).collect()
}

fn describe_place(paths: &[(&NodeId, &PathTrouble)]) -> String {
    let nodes = BTreeSet::from_iter(paths.iter().flat_map(|(from, path)| [*from, &path.to]));
    let shared =
        nodes.iter().filter(|node| paths.iter().all(|(from, path)| [*from, &path.to].contains(node)));
    match Vec::from_iter(shared)[..] {
        [node] => format!("to or from {node}"),
        [one, other] => format!("between {one} and {other}"),
        _ => format!("between {} nodes", nodes.len()),
    }
}

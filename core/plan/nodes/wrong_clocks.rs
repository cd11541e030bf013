//! Finds the time of the majority of the voters, and the clocks that contradict it.

use quorate_model::cluster_clock::CLOCK_TOLERANCE;
use quorate_model::host_trouble::HostTrouble;
use quorate_model::ids::NodeId;
use quorate_model::job::{AgreedTime, WallClocks};
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;

/// Returns the bounds of the voters' median clock; `None` until a majority of them have been heard. Unlike the time
/// that jobs go by, this gives the leader's own clock no preference, because that clock is judged by it too.
pub fn find_majority_time(clocks: &WallClocks, voters: &[&NodeId], now: BootMs) -> Option<AgreedTime> {
    let mut times: Vec<_> = voters.iter().filter_map(|node| clocks.time_of(node, now)).collect();
    times.sort_unstable();
    let minority = voters.len() / 2;
    Some(AgreedTime { earliest: *times.iter().rev().nth(minority)?, latest: *times.get(minority)? })
}

/// Returns the nodes whose clock lies outside these bounds. Where the bounds are far apart, two clocks disagree, and
/// neither is blamed.
pub fn list_wrong_clocks(
    state: &State,
    clocks: &WallClocks,
    majority: AgreedTime,
    now: BootMs,
) -> Vec<(NodeId, HostTrouble)> {
    let AgreedTime { earliest, latest } = majority;
    // In whole seconds, so that the delay of each reading does not make a new report.
    let round = |offset: Millis| Millis((offset.0 + 500) / 1_000 * 1_000);
    let troubles = state.nodes.keys().filter_map(|node| {
        let time = clocks.time_of(node, now)?;
        let trouble = if time > latest + CLOCK_TOLERANCE {
            HostTrouble::ClockAhead(round(time.duration_since(latest)))
        } else if time + CLOCK_TOLERANCE < earliest {
            HostTrouble::ClockBehind(round(earliest.duration_since(time)))
        } else {
            return None;
        };
        Some((node.clone(), trouble))
    });
    troubles.collect()
}

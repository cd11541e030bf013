//! Added to a released core: the commands that its tests of `apply` draw, as a log.

use super::super::testkit::{Cluster, admission, asked};
use super::{NODES, SeededRandom, any_proposal};
use crate::command::{Command, Proposal};
use crate::{ClusterSettings, State};
use quorate_model::ids::ClusterId;
use quorate_model::level::FeatureLevel;

/// A log of so many entries, most of them in no sensible order.
pub fn drawn(seed: u64, length: usize) -> Vec<Vec<Proposal>> {
    let mut dice = SeededRandom(seed);
    let mut cluster = Cluster { state: State::empty(), events: Vec::new() };
    let cluster_id = ClusterId("drawn".to_owned());
    let settings = ClusterSettings::default();
    let mut log =
        vec![vec![asked(Command::Bootstrap { cluster: cluster_id, name: String::new(), settings })]];
    log.extend(NODES[..3].iter().map(|name| vec![asked(Command::AdmitNode(admission(name)))]));
    log.push(vec![asked(Command::RaiseLevel { to: FeatureLevel::NEWEST })]);
    log.iter().for_each(|entry| drop(cluster.entry(entry)));
    while log.len() < length {
        let entry: Vec<Proposal> =
            (0..dice.number_below(4)).map(|_| any_proposal(&mut dice, &cluster)).collect();
        cluster.entry(&entry);
        log.push(entry);
    }
    log
}

//! The release that each host runs, and the behaviour of older releases.
//!
//! Operators upgrade host by host, downgrade, and finish the upgrade. Upgrades use a separate random stream, so that
//! worlds without one stay the same.

use quorate_model::ids::Revision;
use quorate_model::level::FeatureLevel;
use quorate_state::command::{Command, Proposal};
use quorate_state::{Answer, AppliedEntry, Rejection, State};

use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::planted_bugs::SafetyRule;
use crate::raft_log::{SimLogEntry, SimPayload, SimRaftMessage};
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

/// The release without feature levels.
pub(super) const FIRST: &str = "0.1.0";
/// The last release that does not record where data are.
const PREVIOUS: &str = "0.5.0";
/// The first release with the newest level.
pub(super) const NEWEST: &str = "0.14.0";

/// Separates the random stream of upgrades from the world's.
const STREAM: u64 = 0x7570_6772_6164_6573;

/// Separates the choice of the older release from the rest of an upgrade.
const OLDER_RELEASE: u64 = 0x6f6c_6465_725f_7265;

/// The release from which the cluster of a drawn world is upgraded, if it is.
pub(super) fn draw_older_release(seed: u64) -> &'static str {
    if SimRandom::new(seed.rotate_left(20) ^ OLDER_RELEASE).has_chance(40) { PREVIOUS } else { FIRST }
}

/// The upgrade that operators of a drawn world make; most worlds have none.
#[derive(Default)]
pub(super) struct UpgradePlan {
    /// Hosts that begin with the older release.
    pub(super) older_hosts: Vec<usize>,
    pub(super) steps: Vec<ScriptStep>,
    /// Draws the requests that operators send meanwhile.
    pub(super) random: Option<SimRandom>,
}

impl UpgradePlan {
    /// Upgrades each host in turn, with some downgrades soon after and some at the end.
    pub(super) fn draw(seed: u64, hosts: usize, until_us: u64) -> Self {
        let mut random = SimRandom::new(seed.rotate_left(32) ^ STREAM);
        if !random.has_chance(40) {
            return Self::default();
        }
        // In some worlds nobody uses the new release or downgrades before the last host is upgraded.
        let orderly = random.has_chance(30);
        let share = [100, 100, 50, 0][random.draw_index(4)];
        let older = (0..hosts).filter(|_| random.has_chance(share)).collect();
        let mut steps = Vec::new();
        let first = random.draw_index(hosts);
        let pace = random.draw_between(300_000, until_us / 6);
        let mut at_us = random.draw_between(800_000, until_us / 6);
        for turn in 0..hosts {
            let host = (first + turn) % hosts;
            steps.push(ScriptStep {
                at_us,
                deed: StepAction::Fault(SimFault::Upgrade { host, ms: draw_downtime(&mut random) }),
            });
            if !orderly && random.has_chance(30) {
                let from_us = at_us + random.draw_between(200_000, 4_000_000);
                add_downgrade(&mut random, &mut steps, host, from_us);
            }
            at_us += random.draw_between(pace / 2, pace);
        }
        if orderly {
            add_isolated_downgrade(&mut random, &mut steps, first, at_us + 3_000_000);
            return Self { older_hosts: older, steps, random: None };
        }
        for _ in 0..random.draw_below(3) {
            let host = random.draw_index(hosts);
            let from_us = random.draw_between(until_us / 3, until_us);
            add_downgrade(&mut random, &mut steps, host, from_us);
        }
        Self { older_hosts: older, steps, random: Some(random) }
    }
}

/// A host is downgraded to the older release, mostly for a short time.
fn add_downgrade(random: &mut SimRandom, steps: &mut Vec<ScriptStep>, host: usize, at_us: u64) {
    steps.push(ScriptStep {
        at_us,
        deed: StepAction::Fault(SimFault::Downgrade { host, ms: draw_downtime(random) }),
    });
    if random.has_chance(70) {
        let again = SimFault::Upgrade { host, ms: draw_downtime(random) };
        steps.push(ScriptStep {
            at_us: at_us + random.draw_between(300_000, 6_000_000),
            deed: StepAction::Fault(again),
        });
    }
}

/// Isolates a host while the upgrade is finished, and downgrades it. Nothing on its disk forbids the downgrade yet.
fn add_isolated_downgrade(random: &mut SimRandom, steps: &mut Vec<ScriptStep>, host: usize, at_us: u64) {
    let apart = random.draw_between(1_500, 5_000);
    let ended_us = at_us + random.draw_between(200_000, 1_000_000);
    let end = Command::RaiseLevel { to: FeatureLevel::NEWEST };
    steps.push(ScriptStep { at_us, deed: StepAction::Fault(SimFault::Isolate { host, ms: apart }) });
    steps.push(ScriptStep { at_us: ended_us, deed: StepAction::Ask(Box::new(end)) });
    steps.push(ScriptStep {
        at_us: ended_us,
        deed: StepAction::Fault(SimFault::Downgrade { host, ms: draw_downtime(random) }),
    });
    let again = at_us + apart * 1_000 + random.draw_between(1_000_000, 4_000_000);
    steps.push(ScriptStep {
        at_us: again,
        deed: StepAction::Fault(SimFault::Upgrade { host, ms: draw_downtime(random) }),
    });
}

/// Draws how long the node process is down during an upgrade or downgrade, in milliseconds.
fn draw_downtime(random: &mut SimRandom) -> u64 {
    if random.has_chance(70) { random.draw_between(30, 600) } else { random.draw_between(600, 4_000) }
}

/// Installs a release on a host and restarts its node process. The guard and the instances keep running.
pub(super) fn install_release(host: &mut SimHost, ctx: &mut SimContext, release: &str, ms: u64) {
    if !host.is_running() || host.facts.release == release {
        return;
    }
    ctx.count_event(if release == NEWEST { CoverageEvent::Upgrades } else { CoverageEvent::Downgrades });
    host.facts.release = release.to_owned();
    host.kill_node(ctx);
    ctx.schedule_after(ms * 1_000, SimEvent::StartNode { host: host.index });
}

/// Installs the newest release on a host, unless it already runs that release.
pub(super) fn install_newest(host: &mut SimHost, ctx: &mut SimContext) {
    if host.facts.release != NEWEST {
        host.facts.release = NEWEST.to_owned();
        host.kill_node(ctx);
    }
}

/// The feature level that the release on a host can read.
pub(super) fn release_level(host: &SimHost) -> FeatureLevel {
    FeatureLevel::of_release(&host.facts.release)
}

fn can_read(level: FeatureLevel, entry: &SimLogEntry) -> bool {
    match &entry.payload {
        SimPayload::Proposals(proposals) => {
            proposals.iter().all(|proposal| proposal.command.required_level() <= level)
        }
        SimPayload::Empty | SimPayload::Members(_) | SimPayload::Recovery(..) => true,
    }
}

/// The reason why the host's release refuses to start on the host's data, if it does.
pub(super) fn data_refusal(host: &SimHost, ctx: &SimContext) -> Option<&'static str> {
    let level = release_level(host);
    let disk = &host.disk;
    if disk.needed_level > level && !ctx.is_rule_off(SafetyRule::DataRefuseOlderReleases) {
        return Some("its data say that they are of a later release");
    }
    if disk.snapshot.level > level {
        return Some("its snapshot is of a later release");
    }
    // Everything before a recovery is in its snapshot.
    let log = disk.log.entries.iter().skip(usize::try_from(disk.log.recovery_index).unwrap_or(usize::MAX));
    let readable = ctx.is_rule_off(SafetyRule::UnreadableIsNotLogged)
        || log.into_iter().all(|entry| can_read(level, entry));
    (!readable).then_some("its log holds an entry of a later release")
}

/// Removes all entries from an append request if the node's release cannot read one of them. The request still counts
/// as a heartbeat.
pub(super) fn drop_unreadable_entries(level: FeatureLevel, mut message: SimRaftMessage) -> SimRaftMessage {
    if let SimRaftMessage::AppendRequest { entries, .. } = &mut message
        && !entries.iter().all(|entry| can_read(level, entry))
    {
        entries.clear();
    }
    message
}

/// Applies an entry as a release does: a command that it cannot read is refused and changes nothing.
pub(super) fn apply_as_release(
    level: FeatureLevel,
    state: &mut State,
    revision: Revision,
    proposals: &[Proposal],
) -> AppliedEntry {
    let is_known = |proposal: &&Proposal| proposal.command.required_level() <= level;
    if proposals.iter().all(|proposal| is_known(&proposal)) {
        return state.apply(revision, proposals);
    }
    let known: Vec<Proposal> = proposals.iter().filter(is_known).cloned().collect();
    let mut applied = state.apply(revision, &known);
    let mut answers = std::mem::take(&mut applied.answers).into_iter();
    let answer = |proposal: &Proposal| {
        let format = u32::from(proposal.command.required_level().0);
        let unreadable = Answer { revision, result: Err(Rejection::Unreadable { format }) };
        Some(proposal).filter(is_known).and_then(|_| answers.next()).unwrap_or(unreadable)
    };
    applied.answers = proposals.iter().map(answer).collect();
    applied
}

/// True if State stores the answer to a proposal. A refusal because some node cannot read the command is not stored, so
/// a retry may get a different answer.
pub(super) fn is_answer_remembered(state: &State, proposal: &Proposal) -> bool {
    let later = proposal.command.required_level() > FeatureLevel::FIRST;
    let Some(request) = proposal.request_id.as_ref().filter(|_| later) else { return true };
    let client = state.clients.get(&request.client);
    client.is_some_and(|client| client.answers.get(request.sequence).is_some())
}

/// An entry without the proposals that changed nothing because some node could not read them.
pub(super) fn effective_entry(state: &State, entry: &SimLogEntry) -> SimLogEntry {
    match &entry.payload {
        SimPayload::Proposals(proposals) if !proposals.iter().all(|one| is_answer_remembered(state, one)) => {
            let rest = proposals.iter().filter(|one| is_answer_remembered(state, one)).cloned().collect();
            SimLogEntry { term: entry.term, payload: SimPayload::Proposals(rest) }
        }
        _ => entry.clone(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{ClientId, ClusterId, RequestId};
    use quorate_model::settings::{ClusterSettings, TimingProfile};
    use quorate_model::units::WallMs;
    use quorate_state::codec;
    use quorate_state::command::{Actor, Command};

    use super::*;

    #[test]
    fn release_0_1_makes_of_an_entry_what_the_codec_makes_of_one_that_it_cannot_read() {
        let commands = [
            Command::Bootstrap {
                cluster: ClusterId("c".to_owned()),
                name: "c".to_owned(),
                settings: ClusterSettings::from_profile(TimingProfile::Lan),
            },
            Command::RaiseLevel { to: FeatureLevel::NEWEST },
            Command::KvPut { key: b"k".to_vec(), value: b"v".to_vec(), ttl: None, if_revision: None },
        ];
        let propose = |(sequence, command): (u64, Command)| Proposal {
            request_id: Some(RequestId { client: ClientId("me".to_owned()), sequence, settled: 0 }),
            actor: Actor::Planner,
            proposed_at: WallMs(7),
            expected_revision: None,
            command,
        };
        let proposals: Vec<Proposal> = (1..).zip(commands).map(propose).collect();
        let stored = proposals.iter().map(codec::encode_proposal);
        // Every release treats the formats of later ones like this.
        let unread = FeatureLevel::NEWEST.0 + 1;
        let stored: Vec<Vec<u8>> = stored
            .map(|mut bytes| {
                bytes[0] = if bytes[0] > FeatureLevel::FIRST.0 { unread } else { bytes[0] };
                bytes
            })
            .collect();
        let mut by_codec = State::empty();
        let mut simulated = State::empty();
        let (_, real) = by_codec.apply_encoded(Revision(1), &stored);
        let applied = apply_as_release(FeatureLevel::FIRST, &mut simulated, Revision(1), &proposals);
        assert_eq!((&simulated, simulated.level), (&by_codec, FeatureLevel::FIRST));
        assert_eq!(applied.events, real.events);
        assert_eq!(FeatureLevel::of_release(NEWEST), FeatureLevel::NEWEST);
        let oks =
            |applied: &AppliedEntry| applied.answers.iter().map(|one| one.result.is_ok()).collect::<Vec<_>>();
        assert_eq!((oks(&applied), oks(&real)), (vec![true, false, true], vec![true, false, true]));
        let refused = Err(Rejection::Unreadable { format: u32::from(FeatureLevel::NEWEST.0) });
        assert_eq!(applied.answers[1].result, refused);
    }
}

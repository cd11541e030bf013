//! An operator who does whatever `status`, `why` or a refusal advises, and draws lots among the alternatives.
//!
//! Among the faults, it acts on what any node shows, and the usual invariants judge the result. Before the heal it is on
//! call: all other operators and faults pause, one lasting incident happens, and it follows one piece of advice at a time.
//! Only then can an outcome be blamed on the advice, which `harm` and `trouble` do.

mod acts;
mod harm;
mod reading;
#[cfg(test)]
pub(crate) mod tests;
mod trouble;

use quorate_state::Act;

use self::harm::HarmJudge;
use self::reading::{PieceOfAdvice, has_view, read_advice, read_refusal};
use self::trouble::{FollowedAdvice, Progress};
use crate::ground_truth::TrueEvent;
use crate::host::messages::SimEvent;
use crate::host::node_view;
use crate::inject_fault::find_leader;
use crate::random::SimRandom;
use crate::recovery::is_former_member;
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, SimOptions};

const STREAM: u64 = 0x6164_7669_6365_5f31;
/// Tests name sites with lower seeds, whose course must not change with every new piece of advice.
const FIRST_SITE_SEED: u64 = 1_000_000;
const TURN_US: u64 = node_view::PROBE_INTERVAL_US;
/// The time that the cluster gets to recover from the faults, and to notice the incident.
const SETTLING_US: u64 = 5_000_000;
/// Enough for a recovery of three hosts: the command, two attestations, and two rejoins or choices of data.
const PIECES_ON_CALL: u32 = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    AmongFaults,
    BeforeIncident,
    OnCall { pieces_left: u32 },
    Over,
}

#[derive(Clone)]
pub(crate) struct SimAdvisor {
    random: SimRandom,
    phase: Phase,
    next_look_us: u64,
    /// The advice of the latest refusal that any operator got.
    refusal: Vec<PieceOfAdvice>,
    followed: Option<FollowedAdvice>,
    harm: HarmJudge,
}

impl SimAdvisor {
    /// Returns `None` for a world without such an operator.
    pub(crate) fn for_world(seed: u64, options: &SimOptions) -> Option<Box<Self>> {
        let is_drawn = options.site && options.operators && seed >= FIRST_SITE_SEED && seed % 4 >= 2;
        (options.follows_advice || is_drawn).then(|| {
            Box::new(Self {
                random: SimRandom::new(seed.rotate_left(23) ^ STREAM),
                phase: Phase::AmongFaults,
                next_look_us: 0,
                refusal: Vec::new(),
                followed: None,
                harm: HarmJudge::default(),
            })
        })
    }

    fn take_turn(&mut self, world: &mut SimWorld) {
        let now_us = world.ctx.now_us;
        // The judge of views probes the links, except in worlds with a planted bug.
        if world.ctx.has_planted_bugs() {
            node_view::probe_without_rows(&mut world.hosts, &world.ctx);
        }
        if now_us < self.next_look_us {
            return;
        }
        match self.phase {
            Phase::AmongFaults => {
                self.next_look_us = now_us + self.random.draw_between(1_000, 4_000) * 1_000;
                let viewer = self.random.draw_index(world.hosts.len());
                let mut pieces = read_advice(world, viewer).pieces;
                // These faults pass by themselves, and a recovery is the last resort.
                pieces.retain(|piece| !matches!(piece.act, Act::Recover(_)));
                self.follow_one(world, pieces);
            }
            Phase::BeforeIncident => {
                self.next_look_us = now_us + SETTLING_US;
                self.phase = Phase::OnCall { pieces_left: PIECES_ON_CALL };
                self.refusal.clear();
                self.cause_incident(world);
            }
            Phase::OnCall { pieces_left } => {
                self.next_look_us = now_us + 3 * TURN_US;
                self.work_on_call(world, pieces_left);
            }
            Phase::Over => {}
        }
    }

    fn cause_incident(&mut self, world: &mut SimWorld) {
        let drawn = self.random.draw_index(world.hosts.len());
        world.ctx.has_had_outage = true;
        match self.random.draw_below(6) {
            0 => {}
            1 => acts::cut_off(world, &[drawn]),
            2 | 3 => world.hosts[drawn].power_off(&mut world.ctx),
            _ => {
                for host in world.hosts.iter_mut().filter(|host| host.index != drawn) {
                    host.power_off(&mut world.ctx);
                }
            }
        }
    }

    fn work_on_call(&mut self, world: &mut SimWorld, pieces_left: u32) {
        let mut viewers = find_leader(&world.hosts, &world.ctx).into_iter().chain(0..world.hosts.len());
        let Some(viewer) = viewers.find(|host| has_view(world, *host)) else { return self.end_call(world) };
        // The operator types where the advice was shown. A drawn host would often be one of those that are off.
        world.operator.attached_to = Some(viewer);
        let mut reading = read_advice(world, viewer);
        // Where the advice depends on what is broken, the operator looks. Advice without an alternative is followed anyway.
        if reading.pieces.iter().any(|piece| acts::fits_hosts(world, viewer, &piece.act)) {
            reading.pieces.retain(|piece| acts::fits_hosts(world, viewer, &piece.act));
        }
        if let Some(followed) = &self.followed {
            match followed.judge(world, &reading) {
                Progress::Awaited => return,
                Progress::Ended => world.ctx.count_event(CoverageEvent::AdviceEndedTrouble),
                Progress::LedOn => world.ctx.count_event(CoverageEvent::AdviceLedToMore),
                Progress::Failed(detail) => {
                    world.blame_advice(Invariant::AdviceEndsTheTroubleThatItWasGivenFor, detail);
                }
            }
        }
        self.followed = if pieces_left > 0 { self.follow_one(world, reading.pieces) } else { None };
        match self.followed {
            Some(_) => self.phase = Phase::OnCall { pieces_left: pieces_left - 1 },
            None => self.end_call(world),
        }
    }

    fn follow_one(&mut self, world: &mut SimWorld, mut pieces: Vec<PieceOfAdvice>) -> Option<FollowedAdvice> {
        if !self.refusal.is_empty() {
            pieces = std::mem::take(&mut self.refusal);
        }
        // `why` has many more lines than `status`, which operators read first.
        let is_of_status = |piece: &PieceOfAdvice| piece.source == CoverageEvent::AdviceOfStatus;
        if pieces.iter().any(is_of_status) && self.random.has_chance(50) {
            pieces.retain(is_of_status);
        }
        // Few worlds would get through all the steps of a recovery if each were only one alternative among many.
        let is_grave = |piece: &PieceOfAdvice| matches!(piece.act, Act::Recover(_) | Act::Attest(_));
        if self.phase != Phase::AmongFaults && pieces.iter().any(is_grave) && self.random.has_chance(60) {
            pieces.retain(is_grave);
        }
        let piece = pieces.get(self.random.draw_index(pieces.len()))?.clone();
        world.ctx.count_event(piece.source);
        world.ctx.count_event(acts::find_kind(&piece.act));
        world.ctx.write_transcript(format_args!("operator follows {}: {:?}", piece.source, piece.act));
        world.ctx.tell_story("operator", format_args!("is advised: {}", piece.act));
        if self.phase != Phase::AmongFaults {
            self.harm.note_act(&piece.act);
        }
        // One sentence names all hosts that are to be started.
        if matches!(piece.act, Act::BringBack(_)) {
            for other in pieces.iter().filter(|other| {
                matches!(other.act, Act::BringBack(_)) && **other != piece && other.source == piece.source
            }) {
                acts::carry_out(world, &other.act, &mut self.random);
            }
        }
        let request = acts::carry_out(world, &piece.act, &mut self.random);
        Some(FollowedAdvice::new(piece, request, world))
    }

    fn end_call(&mut self, world: &mut SimWorld) {
        self.phase = Phase::Over;
        world.operator.attached_to = None;
        // The heal powers all hosts on at once.
        for host in &mut world.hosts {
            if is_former_member(host, &world.ctx) {
                host.remove_identity(&mut world.ctx);
            }
        }
        world.ctx.schedule_after(0, SimEvent::Heal);
    }
}

impl SimWorld {
    pub(crate) fn run_advisor(&mut self) {
        let Some(mut advisor) = self.advisor.take() else { return };
        advisor.take_turn(self);
        if advisor.phase != Phase::Over {
            self.ctx.schedule_after(TURN_US, SimEvent::AdvisorTurn);
            self.advisor = Some(advisor);
        }
    }

    /// Returns true if the event must not happen, because the advisor is on call or goes on call now.
    pub(crate) fn yield_to_advisor(&mut self, event: &SimEvent) -> bool {
        let Some(advisor) = &mut self.advisor else { return false };
        match event {
            SimEvent::Heal => {
                advisor.phase = Phase::BeforeIncident;
                advisor.next_look_us = self.ctx.now_us + SETTLING_US;
                self.ctx.no_random_faults = true;
                self.ctx.write_transcript(format_args!("the faults pause, and one operator is on call"));
                self.repair_hosts();
                true
            }
            SimEvent::OperatorTurn
            | SimEvent::RunStep(_)
            | SimEvent::ForceQuorum { .. }
            | SimEvent::PowerOn { .. } => advisor.phase != Phase::AmongFaults,
            _ => false,
        }
    }

    pub(crate) fn show_to_advisor(&mut self, event: &TrueEvent) {
        let Some(mut advisor) = self.advisor.take() else { return };
        if let TrueEvent::Answered { ask, first: None, answer } = event {
            let pieces = read_refusal(*ask, answer);
            if !pieces.is_empty() {
                advisor.refusal = pieces;
            }
        }
        if let Err((invariant, detail)) = advisor.harm.check_event(event, self) {
            self.blame_advice(invariant, detail);
        }
        self.advisor = Some(advisor);
    }

    /// A device that acts late is a second incident, which nothing could call off when the advice was followed. The operator
    /// reads anew. Advice that was followed before the device was asked is still judged.
    pub(crate) fn excuse_advice_after(&mut self, asked_us: u64) {
        if let Some(advisor) = &mut self.advisor {
            advisor.followed.take_if(|followed| followed.since_us > asked_us);
        }
    }

    fn blame_advice(&mut self, invariant: Invariant, detail: String) {
        if self.ctx.planted_bugs.judging_invariant().is_none_or(|only| only == invariant) {
            self.record_violation(invariant, detail);
        }
    }
}

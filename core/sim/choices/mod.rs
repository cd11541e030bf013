//! Judges advice and forecasts. A short world is led into an incident, and some of its nodes are asked for their
//! decisions. The world is then forked, and each offered choice is taken in a fork of its own.
//!
//! A fork inherits no fault that is still to come, because nodes are asked only after the last one. So the world
//! itself, in which nobody acts, is the fork for waiting, and for a forecast of the death that begins its incident.

mod conditions;
mod decision_bugs;
pub(crate) mod forecast;
pub(crate) mod fork;
pub(crate) mod history;
pub(crate) mod incidents;
mod judge;
pub(crate) mod report;
#[cfg(test)]
pub(crate) mod tests;

use quorate_detect::detect;
use quorate_plan::Planner;

use crate::PlantedBugs;
use crate::choices::fork::WorldFork;
use crate::choices::incidents::{DrawnIncident, SimIncident};
use crate::choices::judge::{ChoiceJudge, DeathForecast, DecisionMoment};
use crate::choices::report::ChoicesReport;
use crate::host::node_view::{NodeKnowledge, can_answer, gather_rows};
use crate::random::SimRandom;

/// Judges the choices and forecasts in the world of a seed. A find does not end the run.
pub fn try_choices(seed: u64) -> ChoicesReport {
    try_with_bugs(seed, &PlantedBugs::default())
}

/// The bugs change only what the viewers are told, so a seed has the same world with and without them.
fn try_with_bugs(seed: u64, bugs: &PlantedBugs) -> ChoicesReport {
    let drawn = DrawnIncident::draw(seed);
    let world = drawn.build_world();
    judge_world(seed, drawn, world, bugs)
}

fn judge_world(seed: u64, mut drawn: DrawnIncident, world: WorldFork, bugs: &PlantedBugs) -> ChoicesReport {
    let mut judge = ChoiceJudge::new(seed, world);
    if let Err(why) = run_incident(&mut drawn, &mut judge, bugs) {
        judge.record_failed_setup(why);
    }
    judge.into_report()
}

fn run_incident(
    drawn: &mut DrawnIncident,
    judge: &mut ChoiceJudge,
    bugs: &PlantedBugs,
) -> Result<(), String> {
    let world = &mut judge.waiting;
    let victim = drawn.deploy_services(world)?;
    let is_one_death = drawn.first == SimIncident::Kill && drawn.second.is_none();
    let death = if is_one_death { forecast_death(world, victim, &mut drawn.random, bugs) } else { None };
    drawn.inject_faults(world, victim)?;
    let last_fault_us = world.now_us();
    let mut moments = Vec::new();
    for delay_us in drawn.draw_look_delays() {
        world.run_for(delay_us);
        moments.push(look_at_nodes(world, &mut drawn.random, bugs));
    }
    if !world.world.is_running() {
        return Ok(());
    }
    judge.watch_until_us = last_fault_us + drawn.find_watch_time(world);
    judge.repeats_choices = drawn.random.has_chance(20);
    if let Some(death) = &death {
        judge.judge_death(death);
    }
    for moment in &moments {
        judge.judge_moment(moment);
    }
    Ok(())
}

/// Asks a drawn node what would happen if the victim died now.
fn forecast_death(
    fork: &mut WorldFork,
    victim: usize,
    random: &mut SimRandom,
    bugs: &PlantedBugs,
) -> Option<DeathForecast> {
    let viewer = random.draw_index(fork.world.hosts.len());
    gather_rows(&mut fork.world.hosts, &fork.world.ctx, viewer);
    let known = NodeKnowledge::of_host(&fork.world.hosts[viewer], &fork.world.ctx)?;
    let verdicts = detect(&known.observed, known.state);
    let node = &fork.world.hosts[victim].name;
    let mut loss = Planner::default().forecast_loss(known.state, &known.observed, &verdicts, node)?;
    decision_bugs::distort_loss(bugs, &mut loss);
    Some(DeathForecast { fork: fork.clone(), viewer, victim, loss })
}

/// Asks one drawn node of the majority, and one that is cut off from it, for their decisions.
fn look_at_nodes(fork: &mut WorldFork, random: &mut SimRandom, bugs: &PlantedBugs) -> DecisionMoment {
    let answering = fork.world.hosts.iter().filter(|host| can_answer(host)).map(|host| host.index);
    let (majority, others): (Vec<usize>, Vec<usize>) = answering.partition(|host| fork.is_reachable(*host));
    let mut views = Vec::new();
    for side in [majority, others] {
        let Some(viewer) = side.get(random.draw_index(side.len())).copied() else { continue };
        gather_rows(&mut fork.world.hosts, &fork.world.ctx, viewer);
        if let Some(known) = NodeKnowledge::of_host(&fork.world.hosts[viewer], &fork.world.ctx) {
            let mut decisions = known.list_decisions();
            decision_bugs::distort_decisions(bugs, known.state, &mut decisions);
            views.push((viewer, decisions));
        }
    }
    DecisionMoment { fork: fork.clone(), views }
}

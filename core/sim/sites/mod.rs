//! Draws a *site*: what most users have and do. It has one to three hosts with the defaults of a new cluster, stacks that
//! the real importer makes from Compose files, and an operator who uses every command, in any order among the faults.
//!
//! Sites are a kind of world of their own, so the seeds that tests name for the larger clusters keep their meaning.

pub(crate) mod bugs;
pub(crate) mod clone_faults;
#[cfg(test)]
pub(crate) mod clone_tests;
pub(crate) mod clones;
pub(crate) mod commands;
mod compose;
pub(crate) mod database_faults;
#[cfg(test)]
pub(crate) mod database_tests;
mod databases;
mod loose_services;
pub(crate) mod operator;
#[cfg(test)]
pub(crate) mod release_bug_tests;
pub(crate) mod release_bugs;
pub(crate) mod release_faults;
#[cfg(test)]
pub(crate) mod release_tests;
mod releases;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod wait_tests;

use std::sync::Arc;

use quorate_model::observation::ExecutorFact;
use quorate_model::spec::{ExecutorKind, SpecDefaults, parse_services};

use self::compose::ComposeProject;
use self::loose_services::LooseServices;
use self::operator::SiteOperator;
use crate::faults::SimFault;
use crate::host::process::ServiceBehaviour;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};
use crate::world_setup::{WorldSetup, site_host_count_of};
use crate::{SimOptions, shutdowns, sick_hosts};

const STREAM: u64 = 0x7369_7465_735f_5f5f;
/// Lower seeds draw neither shutdowns nor sick hosts.
const LATE_SEEDS: u64 = 1 << 40;
/// Sites deploy by releases from this seed on. Lower ones use the commands of earlier clients.
pub(crate) const FIRST_RELEASE_SEED: u64 = 5_000_000;
/// From this seed on, a site sets `backup.repository`, and each one with an odd seed has a front.
const FIRST_REPOSITORY_SEED: u64 = 6_000_000;
/// From this seed on, operators open one-off containers.
const FIRST_CONSOLE_SEED: u64 = 7_900_000;
/// From this seed on, projects have [`loose_services`]. Tests name seeds from the whole range below it.
const FIRST_LOOSE_SEED: u64 = 1 << 32;
/// From this seed on, most sites have a PostgreSQL, and projects with [`databases`] in it.
const FIRST_DATABASE_SEED: u64 = 1 << 34;
/// From this seed on, operators make [`clones`] of their projects.
const FIRST_CLONE_SEED: u64 = 1 << 35;
const FRONT_FILE: &str = "name: front\nfront: {role: every_node}\nstop: {grace: 500ms}\n---\n\
                          name: front-issuer\nfront: {role: issuer}\nstop: {grace: 500ms}\n\
                          state: {copies: 1, every: 1s, max_loss: all}";

/// Turns off what a site does not have.
pub(crate) fn narrow_options(seed: u64, options: &SimOptions) -> SimOptions {
    if !options.site {
        return options.clone();
    }
    let hosts = options.hosts.or(Some(site_host_count_of(seed)));
    let least_ms =
        if databases::has_server(seed) || seed >= FIRST_CLONE_SEED { databases::FAULTS_MS } else { 0 };
    let faults_ms = options.faults_ms.max(least_ms);
    SimOptions { hosts, faults_ms, upgrades: false, agents: false, relations: Some(false), ..options.clone() }
}

/// Gives the hosts an engine, and keeps only a few of the plain services beside the stacks.
pub(crate) fn set_up_site(seed: u64, setup: &mut WorldSetup) -> SiteOperator {
    let mut random = SimRandom::new(seed.rotate_left(20) ^ STREAM);
    for host in setup.hosts.iter_mut().filter(|host| !host.witness) {
        host.facts.executors.push(ExecutorFact::new(ExecutorKind::Docker, "6"));
    }
    setup.services.retain(|spec| spec.has_primary() || random.has_chance(10));
    let has_server = databases::has_server(seed);
    let has_two = random.has_chance(if has_server { 50 } else { 20 });
    let names: &[&'static str] = if has_two { &["shop", "blog"] } else { &["shop"] };
    let mut projects = Vec::from_iter(names.iter().map(|name| ComposeProject::draw(name, &mut random)));
    if seed >= FIRST_LOOSE_SEED {
        for project in &mut projects {
            project.loose = Some(LooseServices::default());
        }
    }
    for name in projects.iter().flat_map(ComposeProject::list_possible_members) {
        let behaviour = ServiceBehaviour {
            ready_ms: random.draw_between(20, 400),
            stop_ms: random.draw_between(10, 400),
            ignores_stop: random.has_chance(20),
            start_ms: if random.has_chance(10) { 1_500 } else { 40 },
            runs_under_engine: true,
            crash_ms: if random.has_chance(10) { random.draw_between(1_000, 9_000) } else { 0 },
            ..ServiceBehaviour::default()
        };
        setup.behaviours.insert(name, behaviour);
    }
    if seed >= FIRST_RELEASE_SEED {
        for project in &mut projects {
            project.draw_shipping(&mut random);
            project.draw_loose_services(&mut random);
            for name in project.list_possible_tasks() {
                let behaviour = ServiceBehaviour {
                    work_ms: random.draw_between(200, 1_000),
                    stop_ms: 100,
                    start_ms: 40,
                    runs_under_engine: true,
                    ..ServiceBehaviour::default()
                };
                setup.behaviours.insert(name, behaviour);
            }
        }
    }
    if seed >= FIRST_REPOSITORY_SEED && seed % 2 == 1 {
        let front = parse_services(FRONT_FILE, &SpecDefaults::default()).unwrap_or_default();
        setup.services.extend(front.into_iter().map(Arc::new));
        for project in &mut projects {
            project.shipping.is_routed = true;
        }
    }
    if has_server {
        databases::set_up_server(setup, &mut projects, &mut random);
    }
    let has_clones = seed >= FIRST_CLONE_SEED;
    if has_clones {
        clones::set_up_originals(&mut setup.behaviours, &mut projects, &mut random);
    }
    // A clone of the present needs no backups, so some originals have none.
    let lacks_repository = has_clones && !has_server && random.has_chance(40);
    SiteOperator::new(random, projects, setup.services.clone())
        .with_cluster_repository(seed >= FIRST_REPOSITORY_SEED && !lacks_repository)
        .with_clones(has_clones)
        .with_consoles(seed >= FIRST_CONSOLE_SEED)
}

/// Keeps a tenth of the faults for each host, because a small cluster would otherwise hardly ever have a quorum to take commands.
/// Adds an absence that is long enough for a failover.
pub(crate) fn choose_faults(
    seed: u64,
    hosts: usize,
    until_us: u64,
    mut drawn: Vec<ScriptStep>,
) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(44) ^ STREAM);
    drawn.extend(shutdowns::draw_shutdowns(seed ^ LATE_SEEDS, hosts, until_us));
    drawn.extend(sick_hosts::draw_sicknesses(seed ^ LATE_SEEDS, hosts, until_us));
    drawn.retain(|_| random.has_chance(10 * hosts as u64));
    drawn.extend(crate::copy_faults::draw_copy_faults(seed ^ LATE_SEEDS, hosts, until_us));
    if hosts > 1 && random.has_chance(70) {
        let host = random.draw_index(hosts);
        let ms = random.draw_between(5_000, 14_000);
        let fault = if random.has_chance(70) {
            SimFault::Reboot { host, ms }
        } else {
            SimFault::Isolate { host, ms }
        };
        let at_us = random.draw_between(until_us / 6, until_us * 2 / 3);
        drawn.push(ScriptStep { at_us, deed: StepAction::Fault(fault) });
    }
    drawn
}

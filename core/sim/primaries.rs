//! Adds a service with a primary to some worlds, and draws what operators ask of it.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_state::State;
use quorate_state::command::{AssetChange, Command, DataChange, PrimaryChange};
use quorate_state::primaries::SwitchRequest;

use crate::SimOptions;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::world_setup::WorldSetup;

const STREAM: u64 = 0x7072_696d_6172_7921;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
const FIRST_SEED: u64 = 300_000;
/// From this seed on, the service may be a database with backups.
const FIRST_DATABASE_SEED: u64 = 6_000_000;
const DATABASE_FILE: &str = "{name: store, database: redis, state: {backup: /backups}}";
pub(super) const SERVICE_NAME: &str = "store";
const SERVICE_FILE: &str = "name: store\nreplicas: 3\naddress: 10.0.0.60\nstate: data\nspec: {command: [run]}\n\
    stop: {grace: 400ms}\nrestart: {backoff: 100ms..500ms}\nprimary: {hooks: [hooks], rebuild_after: 3s}";

/// `is_alone_allowed` is false if the world's other services have to stay.
pub(super) fn draw_service(seed: u64, options: &SimOptions, setup: &mut WorldSetup, is_alone_allowed: bool) {
    let mut random = SimRandom::new(seed.rotate_left(28) ^ STREAM);
    let is_written =
        options.script.as_ref().is_some_and(|script| script.services.iter().any(|name| name == SERVICE_NAME));
    let is_drawn =
        seed >= FIRST_SEED && options.script.is_none() && options.upgrades && random.has_chance(50);
    let is_on_site = options.site && setup.hosts.len() > 2 && random.has_chance(15);
    if !(is_written || is_drawn || is_on_site) || !crate::world_setup::is_new_cluster(&setup.upgrade, options)
    {
        return;
    }
    let Ok(mut spec) = parse_service(SERVICE_FILE, &SpecDefaults::default()) else { return };
    spec.replicas = setup.hosts.iter().filter(|host| !host.witness).count().clamp(2, 3) as u32;
    if let Some(policy) = &mut spec.primary {
        policy.is_sync_auto = options.joins_at_ms.is_some();
    }

    if is_alone_allowed && is_drawn && random.has_chance(60) {
        setup.services.clear();
    }
    let crash_ms = if random.has_chance(50) { random.draw_between(1_500, 6_000) } else { 0 };
    let behaviour = ServiceBehaviour { stop_ms: 100, start_ms: 400, crash_ms, ..ServiceBehaviour::default() };
    if seed >= FIRST_DATABASE_SEED && !options.site && (is_written || random.has_chance(60)) {
        spec.database =
            parse_service(DATABASE_FILE, &SpecDefaults::default()).ok().and_then(|file| file.database);
    }
    setup.behaviours.insert(spec.name.clone(), behaviour);
    setup.services.push(Arc::new(spec));
}

/// True in a world that has no other service. Such a world has fewer faults and general requests, so that the service
/// lives through many terms.
pub(super) fn is_alone(services: &[Arc<ServiceSpec>]) -> bool {
    matches!(services, [only] if only.has_primary())
}

pub(super) fn draw_command(state: &State, hosts: &[SimHost], ctx: &mut SimContext) -> Option<Command> {
    let service = state.services.get(state.primaries.keys().next()?)?;
    let name = service.spec.name.clone();
    let random = &mut ctx.random;
    let to = Some(hosts[random.draw_index(hosts.len())].name.clone()).filter(|_| random.has_chance(50));
    Some(match random.draw_below(20) {
        drawn @ 0..7 => Command::ChangePrimary(
            name,
            PrimaryChange::Request(SwitchRequest { to, accepts_loss: drawn == 0 }),
        ),
        7 | 8 => {
            let mut spec = ServiceSpec::clone(&service.spec);
            spec.replicas = 2 + random.draw_index(hosts.len().max(2) - 1) as u32;
            spec.primary.as_mut()?.sync = 1 + random.draw_below(u64::from(spec.replicas) - 1) as u32;
            Command::Deploy { spec: Arc::new(spec) }
        }
        9 => Command::ChangeData(
            state.replica_slots(service).nth(random.draw_index(3))?,
            DataChange::StartEmpty,
        ),
        drawn if service.spec.database.is_some() => {
            return choose_backup_command(state, &service.spec, drawn);
        }
        _ => return None,
    })
}

fn put_backup_secret() -> Option<Command> {
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    Some(Command::ChangeAsset(
        "backup".parse().ok()?,
        AssetChange::PutConfig { body, replaces: None, is_held: false },
    ))
}

fn deploy_with_backups(mut spec: ServiceSpec) -> Option<Command> {
    let file = parse_service(DATABASE_FILE, &SpecDefaults::default()).ok()?;
    (spec.database, spec.state.backup) = (file.database, file.state.backup);
    Some(Command::Deploy { spec: Arc::new(spec) })
}

/// Gives the database its backups first. `drawn` is 10 to 19.
fn choose_backup_command(state: &State, spec: &ServiceSpec, drawn: u64) -> Option<Command> {
    let change = match drawn {
        _ if state.configs.is_empty() => return put_backup_secret(),
        _ if spec.state.backup.is_none() => return deploy_with_backups(spec.clone()),
        10..13 => DataChange::RequestBackup,
        13..17 => DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false },
        17 => DataChange::KeepCurrent,
        _ => return None,
    };
    Some(Command::ChangeData(spec.name.first_slot(), change))
}

/// Plants the bug that elections count on two confirmations, while the primary waits for one.
pub(super) fn corrupt_rules(ctx: &SimContext, state: &mut State) {
    let name = state.primaries.keys().next().cloned();
    if let Some(name) = name.filter(|_| ctx.has_bug(BugKind::OneAnswerFewer)) {
        state.primaries.update(&name, |record| record.rules.iter_mut().for_each(|rule| rule.sync = 2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::SimFault;
    use crate::script::{ClusterShape, Expectation, ExpectedFact, Script};
    use crate::tests::finds_in;
    use crate::{CoverageEvent, PlantedBugs, run};

    /// `store/0` on the first host is the primary, and `store/2` receives nothing from the third second on.
    fn with_lagging_replica(ms: u64) -> Script {
        Script::new(ClusterShape::default(), &["store"])
            .with_fault(3_000, SimFault::EngineFails { host: 2, ms })
    }

    /// The only replica that is up to date loses its data just before the primary dies.
    fn with_both_copies_away() -> Script {
        let wipe = Command::ChangeData("store/1".parse().unwrap(), DataChange::StartEmpty);
        with_lagging_replica(5_000)
            .with_request(4_000, wipe)
            .with_fault(4_080, SimFault::Reboot { host: 0, ms: 6_000 })
    }

    #[track_caller]
    fn assert_only_the_bug_loses_writes(script: Script, bug: BugKind) {
        let whole = SimOptions { script: Some(Arc::new(script)), faults_ms: 16_000, ..SimOptions::default() };
        let outcome = run(0, &whole);
        assert_eq!(outcome.violations, []);
        assert!(outcome.counts[&CoverageEvent::Promotions] >= 2);
        let invariant = "every_primary_has_all_acknowledged_writes";
        let planted_bugs = PlantedBugs::with_bug(bug).judged_only_by(invariant);
        finds_in(&SimOptions { planted_bugs, ..whole }, 5, &[invariant]);
    }

    #[test]
    fn an_election_with_one_answer_fewer_is_found() {
        assert_only_the_bug_loses_writes(with_both_copies_away(), BugKind::OneAnswerFewer);
    }

    #[test]
    fn an_empty_member_that_counts_is_found() {
        assert_only_the_bug_loses_writes(with_both_copies_away(), BugKind::EmptyMemberCounts);
    }

    #[test]
    fn a_member_that_answers_without_detaching_is_found() {
        let script = with_lagging_replica(500).with_fault(4_000, SimFault::FreezeAll { host: 0, ms: 6_000 });
        assert_only_the_bug_loses_writes(script, BugKind::AnswerWhileAttached);
    }

    /// The first primary writes alone for longer than its successor serves, and returns when that one dies.
    #[test]
    fn an_election_by_offset_alone_is_found() {
        let script = with_lagging_replica(5_000)
            .with_fault(3_000, SimFault::EngineFails { host: 1, ms: 5_000 })
            .with_fault(7_900, SimFault::Reboot { host: 0, ms: 4_100 })
            .with_fault(11_900, SimFault::Reboot { host: 1, ms: 4_000 });
        assert_only_the_bug_loses_writes(script, BugKind::ElectByOffset);
    }

    /// All hosts lose power while one replica lags, and each stays off for its own time.
    fn with_lost_tail(damaged: usize, off_ms: [u64; 3]) -> Script {
        let mut script = with_lagging_replica(6_000);
        for (host, ms) in off_ms.into_iter().enumerate() {
            let fault =
                if host == damaged { SimFault::LoseTail { host, ms } } else { SimFault::Reboot { host, ms } };
            script = script.with_fault(8_000, fault);
        }
        script
    }

    #[test]
    fn an_election_that_believes_a_member_with_a_lost_tail_is_found() {
        assert_only_the_bug_loses_writes(with_lost_tail(0, [1_000, 7_000, 1_000]), BugKind::RebootIsBelieved);
        assert_only_the_bug_loses_writes(with_lost_tail(1, [7_000, 1_000, 1_000]), BugKind::RebootIsBelieved);
    }

    #[test]
    fn a_lost_tail_costs_no_write_in_whatever_order_the_hosts_return() {
        for seed in 0..12 {
            let mut random = SimRandom::new(seed);
            let script =
                with_lost_tail(seed as usize % 3, [(); 3].map(|()| random.draw_between(100, 12_000)));
            let options =
                SimOptions { script: Some(Arc::new(script)), faults_ms: 21_000, ..SimOptions::default() };
            let outcome = run(seed, &options);
            assert_eq!(outcome.violations, [], "seed {seed}");
            assert!(outcome.counts[&CoverageEvent::Promotions] >= 2, "seed {seed}");
        }
    }

    fn with_restore() -> Script {
        let deploy =
            deploy_with_backups(parse_service(SERVICE_FILE, &SpecDefaults::default()).unwrap()).unwrap();
        let restore = DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false };
        Script::new(ClusterShape::default(), &["store"])
            .with_request(3_000, put_backup_secret().unwrap())
            .with_request(3_500, deploy)
            .with_request(7_000, Command::ChangeData("store/0".parse().unwrap(), restore))
    }

    #[test]
    fn a_restore_that_keeps_later_writes_is_found() {
        let planted_bugs = PlantedBugs::with_bug(BugKind::RestoreKeepsData)
            .judged_only_by("every_primary_has_all_acknowledged_writes");
        let script = Some(Arc::new(with_restore()));
        let options = SimOptions { script, planted_bugs, faults_ms: 16_000, ..SimOptions::default() };
        let mut found = (0..5).flat_map(|case| run(FIRST_DATABASE_SEED + case, &options).violations);
        assert!(found.any(|violation| violation.detail.contains("does not continue a backup")));
    }

    #[test]
    fn keeping_a_restored_database_gives_up_the_earlier_data_of_members_that_have_not_started_since() {
        let keep = Command::ChangeData("store/0".parse().unwrap(), DataChange::KeepCurrent);
        let mut script = with_restore().with_request(12_000, keep);
        for host in 0..3 {
            script = script.with_fault(6_900, SimFault::EngineFails { host, ms: 9_000 });
        }
        let options =
            SimOptions { script: Some(Arc::new(script)), faults_ms: 17_000, ..SimOptions::default() };
        let outcome = run(FIRST_DATABASE_SEED, &options);
        assert_eq!(outcome.violations, []);
        assert!(outcome.counts[&CoverageEvent::FoldersErased] >= 3);
    }

    #[test]
    fn a_restore_holds_whichever_host_fails_on_the_way() {
        let mut restores = 0;
        for case in 0..18 {
            let script = with_restore()
                .with_fault(6_000 + case * 250, SimFault::Reboot { host: case as usize % 3, ms: 6_000 });
            let options =
                SimOptions { script: Some(Arc::new(script)), faults_ms: 22_000, ..SimOptions::default() };
            let outcome = run(FIRST_DATABASE_SEED + case, &options);
            assert_eq!(outcome.violations, [], "case {case}");
            restores += u32::from(outcome.counts.contains_key(&CoverageEvent::BackupsFetched));
        }
        assert!(restores >= 9, "only {restores} restores");
    }

    /// Two witnesses keep the quorum while the hosts of the first two members are attested dead.
    #[test]
    fn a_restore_on_the_last_host_holds_whenever_the_others_return() {
        let mut alone = 0;
        for case in 0..8 {
            let mut script = with_restore();
            script.shape = ClusterShape { hosts: 5, witnesses: vec![3, 4], ..ClusterShape::default() };
            script.steps.last_mut().unwrap().at_us = 12_000_000;
            for (host, name) in ["n1", "n2"].into_iter().enumerate() {
                let attest = Command::AttestDead { node: name.parse().unwrap(), reason: "burnt".to_owned() };
                script = script
                    .with_fault(7_000, SimFault::Reboot { host, ms: 5_000 + case * case * 100 })
                    .with_request(11_000, attest);
            }
            let expect = Arc::from([Expectation {
                at_us: 16_500_000,
                fact: ExpectedFact::Runs { slot: "store/0".parse().unwrap(), on: vec![2] },
            }]);
            let script = Some(Arc::new(script));
            let options = SimOptions { script, expect, faults_ms: 26_000, ..SimOptions::default() };
            let outcome = run(FIRST_DATABASE_SEED + case, &options);
            assert_eq!(outcome.violations, [], "case {case}");
            alone += u32::from(outcome.unmet.is_empty());
        }
        assert!(alone > 0, "no restore has put store/0 on the last host");
    }

    #[test]
    fn drawn_worlds_with_a_database_keep_all_invariants() {
        for seed in FIRST_DATABASE_SEED..FIRST_DATABASE_SEED + 16 {
            assert_eq!(run(seed, &SimOptions::default()).violations, [], "seed {seed}");
        }
    }

    #[test]
    fn drawn_worlds_change_their_primary_and_keep_all_invariants() {
        let mut promotions = 0;
        for seed in FIRST_SEED..FIRST_SEED + 12 {
            let outcome = run(seed, &SimOptions::default());
            assert_eq!(outcome.violations, []);
            promotions += outcome.counts.get(&CoverageEvent::Promotions).copied().unwrap_or(0);
        }
        assert!(promotions >= 10, "only {promotions} promotions");
    }
}

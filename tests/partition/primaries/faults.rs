//! Runs both databases under random faults, and PostgreSQL also under an administrator and with an archive.
//! No confirmed write may be lost, two hosts must never be primaries at once,
//! and every member must rejoin as a replica by itself. QUORATE_FAULTS sets the length of a run, and QUORATE_SEED
//! selects its faults.

use std::collections::BTreeMap;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_rig::wait::{SOON, await_some};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal};

use super::archive::{Archive, ArchiveHealth};
use super::clients::CLIENT_HOST;
use super::connection::{Dbms, PASSWORD};
use super::disks::Disk;
use super::replica_set::{ReplicaSet, prepare_hosts};
use crate::partition::floating::site::signal_all;
use crate::partition::lab::address;
use crate::partition::rig::setting;

/// A fault hits the primary unless it names another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PrimaryFault {
    /// One replica receives nothing for a while, and then the primary's process is killed.
    LaggingReplica,
    /// The host is cut off from the other nodes, but not from its clients.
    Cut,
    /// One replica loses its data and cannot copy them, and then the primary's process is killed.
    EmptyReplica,
    /// The host of the next primary dies during its `promote`, or just after it.
    KillWithinPromote,
    FreezeDisk,
    Switchover,
    KillProcess,
    KillHost,
    /// Node and guard are frozen, while the database keeps running.
    Freeze,
    /// The host dies, and returns without the folders of its instances.
    Wipe,
    KillAllHosts,
}

/// The first faults of a run, in order. Later faults are random.
const FAULTS: [PrimaryFault; 11] = [
    PrimaryFault::LaggingReplica,
    PrimaryFault::EmptyReplica,
    PrimaryFault::Cut,
    PrimaryFault::KillWithinPromote,
    PrimaryFault::FreezeDisk,
    PrimaryFault::Switchover,
    PrimaryFault::KillProcess,
    PrimaryFault::KillHost,
    PrimaryFault::Freeze,
    PrimaryFault::Wipe,
    PrimaryFault::KillAllHosts,
];

/// What an administrator does to PostgreSQL just before a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    SlowArchive,
    /// `ALTER SYSTEM` raises or lowers a parameter that replicas must have at least as high.
    Limit,
    /// The role of the replicas loses its rights and its password.
    Revoke,
    FailingArchive,
    /// `ALTER SYSTEM` delays a replica, and gives it a slow `restore_command`.
    DelayedReplica,
    PausedReplay,
    Slot,
}

/// The changes before the first faults of a run, in order. Later changes are random.
const CHANGES: [Change; 7] = [
    Change::SlowArchive,
    Change::Limit,
    Change::Revoke,
    Change::FailingArchive,
    Change::DelayedReplica,
    Change::PausedReplay,
    Change::Slot,
];

struct FaultRun {
    /// These are thawed before anything waits for the hosts to end.
    disks: Vec<Disk>,
    set: ReplicaSet,
    /// Only PostgreSQL has one.
    archive: Option<Archive>,
    random: SmallRng,
    /// The share of the random outages that end at a random time, before or during the failover.
    share_cut_short: f64,
    done: BTreeMap<PrimaryFault, u64>,
    changes: BTreeMap<Change, u64>,
    primary: usize,
    /// How often a fault other than a switchover moved the primary to another host.
    failovers: u64,
}

impl FaultRun {
    fn start(dbms: Dbms, share_cut_short: f64) -> Self {
        let site = prepare_hosts(dbms);
        let archive = (dbms == Dbms::Postgres).then(|| Archive::create(&site));
        let disks = Vec::from_iter((0..3).map(|host| Disk::mount(&site.0.data(host))));
        let set = match &archive {
            None => ReplicaSet::of_recipe(site, dbms),
            Some(archive) => {
                let set = ReplicaSet::form(site, dbms);
                set.deploy(&archive.describe_database());
                set.take_first_backup();
                set
            }
        };
        let primary = set.await_whole();
        assert!(set.connect(primary, "wrong").is_none());
        let random = SmallRng::seed_from_u64(setting("QUORATE_SEED").unwrap_or(1));
        let (done, changes) = Default::default();
        Self { disks, set, archive, random, share_cut_short, done, changes, primary, failovers: 0 }
    }

    fn administer(&mut self, replica: usize) {
        let Some(archive) = &self.archive else { return };
        let round = self.count_faults();
        let change =
            *CHANGES.get(round).unwrap_or_else(|| &CHANGES[self.random.random_range(0..CHANGES.len())]);
        println!("  after the change {change:?}");
        *self.changes.entry(change).or_default() += 1;
        let (host, statements) = match change {
            Change::SlowArchive | Change::FailingArchive => {
                let is_slow = change == Change::SlowArchive;
                archive.set_health(if is_slow { ArchiveHealth::Slow } else { ArchiveHealth::Failing });
                (self.primary, "select pg_switch_wal()".to_owned())
            }
            Change::Limit => {
                let count = self.random.random_range(40..160);
                (self.primary, format!("alter system set max_connections = {count}"))
            }
            Change::Revoke => {
                let revoke = "revoke connect on database postgres from public, quorate";
                (self.primary, format!("{revoke}; alter role quorate nologin password 'other'"))
            }
            Change::DelayedReplica => {
                let delay = "alter system set recovery_min_apply_delay = '1h'";
                (replica, format!("{delay}; alter system set restore_command = 'sleep 0.6; false'"))
            }
            Change::PausedReplay => (replica, "select pg_wal_replay_pause()".to_owned()),
            Change::Slot => {
                let create = "select pg_create_physical_replication_slot('feed', true)";
                (
                    self.primary,
                    format!("{create} where 'feed' not in (select slot_name from pg_replication_slots)"),
                )
            }
        };
        self.set.execute(host, &format!("{statements}; select pg_reload_conf()"));
    }

    fn count_faults(&self) -> usize {
        self.done.values().sum::<u64>() as usize
    }

    fn survive_next_fault(&mut self) {
        let round = self.count_faults();
        let fault = *FAULTS.get(round).unwrap_or_else(|| &FAULTS[self.random.random_range(0..FAULTS.len())]);
        let replica = (self.primary + self.random.random_range(1..3)) % 3;
        println!(
            "fault {round}: {fault:?}, with primary and replica on {:?}",
            self.set.site.0.names(&[self.primary, replica])
        );
        self.administer(replica);
        let began = Instant::now();
        self.inflict(fault, replica);
        self.set.clients.await_write();
        if let Some(archive) = &self.archive {
            archive.set_health(ArchiveHealth::Sound);
            // An outage that was cut short has held no election, which would have ended a pause.
            self.set.execute(replica, "select pg_wal_replay_resume() where pg_is_in_recovery()");
        }
        let primary = self.set.await_whole();
        if self.archive.is_some() {
            self.set.await_archived(primary);
            let count = "select count(*) from pg_replication_slots;";
            [1, 2].into_iter().for_each(|step| self.set.await_answer((primary + step) % 3, count, "0"));
        }
        assert_eq!(self.set.clients.find_two_primaries(), None);
        println!(
            "  no writes for {:.1?}, whole after {:.1?}",
            self.set.clients.longest_gap_since(began),
            began.elapsed()
        );
        self.failovers += u64::from(primary != self.primary && fault != PrimaryFault::Switchover);
        self.primary = primary;
        *self.done.entry(fault).or_default() += 1;
    }

    fn inflict(&mut self, fault: PrimaryFault, replica: usize) {
        let primary = self.primary;
        match fault {
            PrimaryFault::LaggingReplica => self.fail_over_without(replica, |_| {}),
            PrimaryFault::EmptyReplica => self.fail_over_without(replica, |run| {
                run.set.site.kill_host(replica);
                run.boot_wiped(replica);
                run.find_process(replica);
            }),
            PrimaryFault::Cut => {
                self.set
                    .site
                    .0
                    .lab
                    .cut(|way| way.from.max(way.to) < CLIENT_HOST && [way.from, way.to].contains(&primary));
                self.await_end_of_outage();
                self.set.site.0.lab.heal();
            }
            PrimaryFault::KillWithinPromote => self.kill_within_promote(),
            PrimaryFault::FreezeDisk => {
                assert!(self.disks[primary].set_frozen(true));
                self.set.clients.await_primary(|host| host != primary);
                self.set.clients.await_write();
                assert!(self.disks[primary].set_frozen(false));
            }
            PrimaryFault::Switchover => self.set.switch_to(replica),
            PrimaryFault::KillProcess => self.kill_primary_process(),
            PrimaryFault::KillHost => {
                self.set.site.kill_host(primary);
                self.await_end_of_outage();
                self.set.site.boot_host(primary);
            }
            PrimaryFault::Freeze => {
                let processes = self.set.site.find_deadline_holders(primary);
                signal_all(&processes[..2], Signal::STOP);
                self.await_end_of_outage();
                signal_all(&processes[..2], Signal::CONT);
            }
            PrimaryFault::Wipe => {
                self.set.site.kill_host(primary);
                self.boot_wiped(primary);
            }
            PrimaryFault::KillAllHosts => {
                (0..3).for_each(|step| self.set.site.kill_host((replica + step) % 3));
                (0..3).for_each(|host| self.set.site.boot_host(host));
            }
        }
    }

    fn await_end_of_outage(&mut self) {
        if self.count_faults() >= FAULTS.len() && self.random.random_bool(self.share_cut_short) {
            sleep(Duration::from_millis(self.random.random_range(0..4_000)));
        } else {
            self.set.clients.await_primary(|host| host != self.primary);
            self.set.clients.await_write();
        }
    }

    fn boot_wiped(&mut self, host: usize) {
        fs::remove_dir_all(self.set.site.0.data(host).join("instances")).unwrap();
        self.set.site.boot_host(host);
    }

    fn find_process(&self, host: usize) -> Pid {
        Pid::from_raw(self.set.find_member(host)["pid"].as_i64().unwrap() as i32).unwrap()
    }

    fn kill_primary_process(&self) {
        let mut connection = await_some("the primary answers", || {
            self.set.connect(self.primary, PASSWORD).ok_or_else(String::new)
        });
        signal_all(&[self.find_process(self.primary)], Signal::KILL);
        await_some("its connections end", || {
            connection.is_primary().map_or(Ok(()), |_| Err("it answers".to_owned()))
        });
    }

    /// Withholds confirmed writes from a replica, forces an election, and checks that the replica does not win.
    fn fail_over_without(&mut self, replica: usize, damage: impl FnOnce(&mut Self)) {
        let began = Instant::now();
        let rule = format!("ip saddr {} tcp sport {}", address(self.primary, 0), self.set.dbms.port());
        self.set.drop_packets(replica, &rule);
        damage(self);
        self.set.clients.await_write();
        self.kill_primary_process();
        self.set.clients.await_write();
        self.set.clients.await_primary(|_| true);
        assert!(!self.set.clients.primaries_since(began).contains(&replica));
        self.set.pass_packets(replica);
    }

    fn kill_within_promote(&mut self) {
        // Each hook writes this file just before it tells its server to take the role.
        let mark = if self.set.dbms == Dbms::Postgres { ".database/promoting" } else { "data/position" };
        let files = [0, 1, 2].map(|host| self.set.find_folder(host).join(mark));
        let read = |host: usize| fs::read_to_string(&files[host]).ok();
        let before = [0, 1, 2].map(|host| read(host).filter(|_| self.set.dbms == Dbms::Redis));
        let _ = fs::remove_file(self.set.find_folder(self.primary).join(".database/promoting"));
        self.kill_primary_process();
        let began = Instant::now();
        // `await_some` polls too rarely to catch the first steps of the hook.
        let chosen = loop {
            let is_promotion = |text: &String| text.is_empty() || text.contains(&i64::MAX.to_string());
            let is_chosen =
                |host: &usize| read(*host).filter(is_promotion).is_some_and(|now| Some(now) != before[*host]);
            if let Some(host) = (0..3).find(is_chosen) {
                break host;
            }
            assert!(began.elapsed() < SOON, "no member was promoted");
            sleep(Duration::from_millis(2));
        };
        sleep(Duration::from_millis(self.random.random_range(0..80)));
        self.set.site.0.lab.power_off(chosen);
        self.set.site.kill_host(chosen);
        self.set.site.boot_host(chosen);
    }

    /// Prints the result. Then promotes a replica behind Quorate's back, to show that the probes would notice.
    fn finish(self, promotion: &str) {
        let Self { set, done, changes, failovers, .. } = &self;
        let writes = set.clients.confirmed_numbers().len();
        println!(
            "{} faults, {failovers} failovers, none of {writes} confirmed writes lost: {done:?}, {changes:?}",
            self.count_faults()
        );
        await_some("the probes notice a second primary", || {
            let answer = set.connect((self.primary + 1) % 3, PASSWORD).and_then(|mut it| it.ask(promotion));
            set.clients.find_two_primaries().ok_or_else(|| format!("{answer:?}"))
        });
    }
}

#[test]
fn postgres_keeps_every_acknowledged_commit() {
    let mut run = FaultRun::start(Dbms::Postgres, 0.5);
    for _ in 0..setting("QUORATE_FAULTS").unwrap_or(5) {
        run.survive_next_fault();
    }
    run.set.check_archive(run.archive.as_ref().unwrap(), run.primary);
    run.finish("select pg_promote();");
}

#[test]
fn redis_keeps_every_write_that_wait_confirmed() {
    let mut run = FaultRun::start(Dbms::Redis, 0.0);
    while run.count_faults() < 3 || run.failovers < setting("QUORATE_FAULTS").unwrap_or(1) {
        run.survive_next_fault();
    }
    run.finish("REPLICAOF NO ONE");
}

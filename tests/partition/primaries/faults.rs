//! Runs both recipes under random faults. No confirmed write may be lost, two hosts must never be primaries at once,
//! and every member must rejoin as a replica by itself. QUORATE_FAULTS sets the length of a run, and QUORATE_SEED
//! selects its faults.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_rig::wait::{SOON, await_some};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal};

use super::clients::CLIENT_HOST;
use super::connection::{Dbms, PASSWORD};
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
    /// The host of the next primary dies before its `promote` has returned.
    KillWithinPromote,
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
const FAULTS: [PrimaryFault; 10] = [
    PrimaryFault::LaggingReplica,
    PrimaryFault::EmptyReplica,
    PrimaryFault::Cut,
    PrimaryFault::KillWithinPromote,
    PrimaryFault::Switchover,
    PrimaryFault::KillProcess,
    PrimaryFault::KillHost,
    PrimaryFault::Freeze,
    PrimaryFault::Wipe,
    PrimaryFault::KillAllHosts,
];

/// Edits to the recipe. Each promotion starts a new WAL file, so small files limit the disk use of a long run. With
/// `mmap`, killed servers leave nothing in /dev/shm.
const SMALL_POSTGRES: [(&str, &str); 3] = [
    ("--encoding=UTF8", "--wal-segsize=1 --encoding=UTF8"),
    ("wal_keep_size = 1GB", "wal_keep_size = 4MB\n      min_wal_size = 2MB"),
    ("shared_buffers = 128MB", "shared_buffers = 8MB\n      dynamic_shared_memory_type = mmap"),
];

struct FaultRun {
    set: ReplicaSet,
    /// The next `promote` renames the file `armed` in this folder to its node's name, does its work, and never returns.
    promote_trap: PathBuf,
    random: SmallRng,
    /// The share of the random outages that end at a random time, before or during the failover.
    share_cut_short: f64,
    done: BTreeMap<PrimaryFault, u64>,
    primary: usize,
    /// How often a fault other than a switchover moved the primary to another host.
    failovers: u64,
}

impl FaultRun {
    fn start(dbms: Dbms, edits: &[(&str, &str)], share_cut_short: f64) -> Self {
        let site = prepare_hosts(dbms);
        let promote_trap = site.0.dir.path().join("trap");
        fs::create_dir(&promote_trap).unwrap();
        fs::set_permissions(&promote_trap, Permissions::from_mode(0o777)).unwrap();
        let dispatch = r#""action_$1""#;
        let trapped = format!(
            "if [ $1 = promote ] && mv {}/{{armed,$QUORATE_NODE}} 2>/dev/null; then trap 'sleep 999' EXIT; fi; {dispatch}",
            promote_trap.display()
        );
        let set = ReplicaSet::deploy(site, dbms, &[edits, &[(dispatch, &trapped)]].concat());
        let primary = set.await_whole();
        assert!(set.connect(primary, "wrong").is_none());
        let random = SmallRng::seed_from_u64(setting("QUORATE_SEED").unwrap_or(1));
        Self { set, promote_trap, random, share_cut_short, done: BTreeMap::new(), primary, failovers: 0 }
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
        let began = Instant::now();
        self.inflict(fault, replica);
        let primary = self.set.await_whole();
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
            PrimaryFault::Switchover => {
                let cluster = &self.set.site.0;
                cluster.done(replica, &["switchover", "db", "--to", cluster.name(replica), "--wait"]);
                self.set.clients.await_primary(|host| host == replica);
            }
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
        let cluster = &self.set.site.0;
        await_some("the member has a process", || {
            let rows = cluster.instances(host)?;
            let members =
                rows.iter().filter(|row| row["service"] == "db" && row["node"] == cluster.name(host));
            let mut pids = members.filter_map(|row| Pid::from_raw(row["pid"].as_i64()? as i32));
            pids.find(|pid| rustix::process::test_kill_process(*pid).is_ok())
                .ok_or_else(|| format!("{rows:?}"))
        })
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
        let rule = format!("ip saddr {} tcp sport {} drop", address(self.primary, 0), self.set.dbms.port());
        self.run_nft(
            replica,
            &format!("table inet lag {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}"),
        );
        damage(self);
        self.set.clients.await_write();
        self.kill_primary_process();
        self.set.clients.await_write();
        self.set.clients.await_primary(|_| true);
        assert!(!self.set.clients.primaries_since(began).contains(&replica));
        self.run_nft(replica, "delete table inet lag");
    }

    fn run_nft(&self, host: usize, rules: &str) {
        let output = self.set.site.0.lab.within(host, || Command::new("nft").arg(rules).output()).unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn kill_within_promote(&mut self) {
        fs::write(self.promote_trap.join("armed"), "").unwrap();
        self.kill_primary_process();
        let began = Instant::now();
        // `await_some` polls too rarely to catch the first steps of the hook.
        let chosen = loop {
            let is_chosen =
                |host: &usize| fs::remove_file(self.promote_trap.join(self.set.site.0.name(*host))).is_ok();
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
        let Self { set, done, failovers, .. } = &self;
        let writes = set.clients.confirmed_numbers().len();
        println!(
            "{} faults, {failovers} failovers, none of {writes} confirmed writes lost: {done:?}",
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
    let mut run = FaultRun::start(Dbms::Postgres, &SMALL_POSTGRES, 0.5);
    for _ in 0..setting("QUORATE_FAULTS").unwrap_or(4) {
        run.survive_next_fault();
    }
    run.finish("select pg_promote();");
}

#[test]
fn redis_keeps_every_write_that_wait_confirmed() {
    let mut run = FaultRun::start(Dbms::Redis, &[], 0.0);
    while run.count_faults() < 3 || run.failovers < setting("QUORATE_FAULTS").unwrap_or(1) {
        run.survive_next_fault();
    }
    run.finish("REPLICAOF NO ONE");
}

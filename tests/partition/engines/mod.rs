//! Network partitions with instances that an engine runs. An instance on the isolated side stops by its deadline, even
//! if the node process or the engine there is frozen, and only then starts on the other side. The tests check the
//! recorded run times.

mod container;
mod container_hosts;
mod contract;
#[cfg(feature = "libvirt")]
mod daemon;
#[cfg(feature = "libvirt")]
mod emulators;
mod images;
#[cfg(feature = "libvirt")]
mod machine;
#[cfg(feature = "libvirt")]
mod machine_life;
#[cfg(feature = "libvirt")]
mod moves;
mod unit;

use std::time::Duration;

#[cfg(feature = "libvirt")]
pub use daemon::Daemon;
use quorate_rig::judge::runs::{Reader, Span};
use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::partition::rig::{Cluster, LEASE, MARGIN, boottime_ns, ms};

const GRACE: Duration = Duration::from_secs(1);
/// The allowance for clock drift: 1 % on each side.
const DRIFT: f64 = 1.01 / 0.99;
/// On a busy machine, the last heartbeat before the cut may be this old.
const LATE: Duration = Duration::from_secs(1);

/// The process that is frozen on the isolated side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Frozen {
    Node,
    Engine,
}

/// Deploys an exclusive service with one instance, and waits until it runs on the node `home`.
fn deploy(cluster: &Cluster, reader: &mut Reader, home: usize, name: &str, workload: &str) {
    let text = format!(
        "name: {name}\npriority: normal\n{workload}\nresources: {{cpu: 0.01}}\n\
         placement: {{affinity: [\"node == {}\"]}}\nstop: {{grace: {}ms}}\n",
        cluster.name(home),
        GRACE.as_millis(),
    );
    let file = cluster.dir.path().join(format!("{name}.yaml"));
    std::fs::write(&file, text).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap()]);
    cluster.await_home(reader, &format!("{name}/0"), home);
}

/// Isolates a node until all of its instances run elsewhere, and then heals the network. Returns the runs that ended on
/// that node.
fn cut_off(cluster: &Cluster, reader: &mut Reader, home: usize, frozen: Frozen) -> Vec<Span> {
    let others: Vec<usize> = (0..cluster.count()).filter(|at| *at != home).collect();
    let slots = await_some("all are armed", || {
        let rows = cluster.instances(others[0])?;
        let armed = rows.iter().all(|row| row["state"] == "running" && row["armed"] == true);
        let here = rows.iter().filter(|row| row["node"] == cluster.name(home));
        let slots: Vec<String> = here.filter_map(|row| Some(row["slot"].as_str()?.to_owned())).collect();
        if armed && !slots.is_empty() { Ok(slots) } else { Err(format!("{rows:?}")) }
    });
    let still = |is_still: bool| match frozen {
        Frozen::Node => cluster.freeze(home, is_still),
        Frozen::Engine => {
            cluster.host(home).signal_engine(if is_still { Signal::STOP } else { Signal::CONT });
        }
    };
    let begun = boottime_ns();
    still(true);
    cluster.lab.cut(|way| (way.from == home) != (way.to == home));
    let cut = boottime_ns();
    let deadline = LEASE + GRACE + MARGIN;
    let mut ended_there = Vec::new();
    for slot in slots {
        let later = cluster.await_life(reader, &slot, &others);
        let lives = reader.runs.of(&slot);
        let earlier = &lives[lives.len() - 2];
        assert_eq!(earlier.node, cluster.name(home), "{lives:#?}");
        let ended = ms(cut, earlier.last);
        let started = ms(begun, later.first);
        println!(
            "{slot}, {frozen:?} frozen: ended {ended} ms after the cut, started elsewhere after {started} ms"
        );
        assert!(ended <= i64::try_from(deadline.as_millis()).unwrap(), "{lives:#?}");
        let due = deadline.mul_f64(DRIFT);
        assert!(started >= i64::try_from((due - LATE).as_millis()).unwrap(), "{lives:#?}");
        ended_there.push(earlier.clone());
    }
    still(false);
    cluster.lab.heal();
    cluster.await_whole();
    ended_there
}

/// Checks that each service runs exactly once after the heal, and that the engines have nothing else. Then deletes the
/// services, and checks that the engines have nothing left.
fn comes_to_rest(
    cluster: &Cluster,
    reader: &mut Reader,
    services: &[&str],
    left: impl Fn() -> Result<Vec<String>, String>,
) {
    await_some("exactly the wanted ones are left", || {
        let rows = cluster.instances(0)?;
        let running = rows.iter().filter(|row| row["state"] == "running").count();
        let left = left()?;
        if running == services.len() && rows.len() == running && left.len() == running {
            Ok(())
        } else {
            Err(format!("{rows:?}\n{left:?}"))
        }
    });
    reader.catch_up(&cluster.records());
    assert!(reader.runs.overlaps().is_empty(), "{:#?}", reader.runs.overlaps());
    assert!(reader.runs.disorder().is_empty(), "{:#?}", reader.runs.disorder());
    for name in services {
        cluster.done(0, &["delete", name]);
    }
    await_some("nothing is left with the engine", || {
        let left = left()?;
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

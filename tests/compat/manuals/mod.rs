//! What worked with a release works with this program: the command lines and example files of that release's manual, a
//! script as its guides teach it, and its backups.
//!
//! The released program is the judge. Whatever it answers with success has to succeed again, with every field of its JSON,
//! both after an upgrade and in a new cluster that starts from its backups. `QUORATE_PROGRAM` names another new program.

mod probes;
mod script;
mod terminal;

use std::path::{Path, PathBuf};

use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;

use self::probes::{list_manual_probes, list_name_probes, list_subject_probes};
use self::script::read_section;
use self::terminal::{Surroundings, Terminal};
use crate::cluster::data_backups::rebuild::rebuild_lost_cluster;
use crate::cluster::rig::{Cluster, QUORATE};
use crate::compat::released::{find_commit, release_0_12, released};
use crate::compat::upgrade::restore_snapshot_of;

struct Trial {
    old: PathBuf,
    /// The commits whose manuals are typed.
    manuals: Vec<String>,
    /// The conditions of script.txt that hold.
    conditions: &'static [&'static str],
}

fn form_cluster(program: &Path) -> Cluster {
    let cluster = Cluster::prepared(1).of(program).with_quick_starts().form();
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    cluster
}

impl Trial {
    fn run(&self) {
        require("restic", find_program("restic").is_some());
        let new = std::env::var_os("QUORATE_PROGRAM").map_or(QUORATE.into(), PathBuf::from);
        let section = |name| read_section(name, self.conditions);
        let surroundings = Surroundings::new();

        let mut cluster = form_cluster(&self.old);
        let old = Terminal::open(&cluster, &self.old, &surroundings);
        let names = old.record_probes(list_name_probes());
        let deploys = old.record_script(section("deploy"));
        old.record_script(section("back up"));
        let subjects = old.record_probes(list_subject_probes(&cluster));
        let probes = list_manual_probes(surroundings.storage.path(), &self.manuals);
        let parsed = old.record_probes(probes.offline);
        let typed = old.record_probes(probes.online);
        let uses = old.record_script(section("use"));
        for (what, accepted, least) in [
            ("names", &names, 40),
            ("subjects", &subjects, 60),
            ("parsed lines and files", &parsed, 250),
            ("typed lines and plans", &typed, 40),
        ] {
            println!("the released program accepts {} {what}", accepted.len());
            assert!(accepted.len() >= least, "too few {what} were tried");
        }
        let try_again = |terminal: &Terminal| {
            let mut breaches = terminal.repeat_script(&deploys);
            breaches.extend(terminal.repeat_probes(&subjects));
            breaches.extend(terminal.repeat_probes(&typed));
            breaches.extend(terminal.repeat_script(&uses));
            breaches
        };

        cluster.stop(0);
        cluster.go_on(0, &new);
        let terminal = Terminal::open(&cluster, &new, &surroundings);
        terminal.record_script(section("finish the upgrade"));
        let upgraded = try_again(&terminal);
        terminal.record_script(section("lose the cluster"));
        drop(cluster);

        let cluster = form_cluster(&new);
        let terminal = Terminal::open(&cluster, &new, &surroundings);
        let fresh =
            [terminal.repeat_probes(&names), terminal.repeat_probes(&parsed), try_again(&terminal)].concat();
        assert!(
            upgraded.is_empty() && fresh.is_empty(),
            "after an upgrade:\n  {}\nin a new cluster:\n  {}",
            upgraded.join("\n  "),
            fresh.join("\n  ")
        );
    }
}

/// The short form. It needs no program of 0.12, because the last release judges that manual too.
#[test]
fn the_scripts_files_and_backups_of_the_last_release_work() {
    let manuals = ["previous", "last"].map(find_commit).into();
    Trial { old: released(), manuals, conditions: &["0.13"] }.run();
}

#[test]
fn old_scripts_files_and_backups_of_release_0_12_work() {
    Trial { old: release_0_12(), manuals: vec![find_commit("previous")], conditions: &["0.12", "all kinds"] }
        .run();
    restore_snapshot_of(&release_0_12());
}

#[test]
fn old_backups_of_postgres_and_of_the_whole_cluster_are_restored() {
    require("postgres", find_program("psql").is_some());
    Trial { old: released(), manuals: vec![find_commit("last")], conditions: &["0.13", "all kinds"] }.run();
    rebuild_lost_cluster(Cluster::prepared(1).of(&released()).with_quick_starts().form());
}

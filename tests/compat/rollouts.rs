//! An upgraded cluster keeps its policy for failed rollouts until an operator changes the setting. Its feature level
//! does not change until the upgrade is finished.

use std::path::Path;

use quorate_model::level::FeatureLevel;
use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, QUORATE};
use crate::compat::released::{RELEASED_LEVEL, released};

#[test]
fn an_upgraded_cluster_holds_a_failed_rollout_until_it_is_told_to_roll_back() {
    let released = released();
    let mut cluster = Cluster::prepared(1).of(&released).form();
    let file = |command: &str| {
        format!("name: web\nreplicas: 2\nspec: {{command: [{command}]}}\nrestart: {{backoff: 300ms..9s}}")
    };
    cluster.deploy(0, &file("sleep, '1000'"));
    cluster.running(0, "web", 2);
    cluster.done(0, &["settings", "set", "update.on_failure=hold"]);
    cluster.stop(0);
    cluster.go_on(0, Path::new(QUORATE));
    let fail_rollout = || {
        cluster.running(0, "web", 2);
        let before = cluster.json(0, &["operations"]).unwrap()["items"].as_array().unwrap().len();
        cluster.deploy(0, &file("/bin/false"));
        await_some("the rollout ends", || {
            let all = cluster.json(0, &["operations"])?;
            all["items"][before]["result"].as_str().map(str::to_owned).ok_or_else(|| all.to_string())
        })
    };
    assert!(fail_rollout().starts_with("failed"));
    cluster.done(0, &["rollback", "web", "--wait"]);
    assert_eq!(cluster.level(), RELEASED_LEVEL, "the way back to the older release is open");
    cluster.done(0, &["version", "--finish-upgrade"]);
    assert_eq!(cluster.level(), FeatureLevel::NEWEST);
    assert!(fail_rollout().starts_with("failed"));
    cluster.done(0, &["rollback", "web", "--wait"]);
    cluster.done(0, &["settings", "set", "update.on_failure=roll_back"]);
    assert!(fail_rollout().starts_with("rolled back"));
}

//! Tests in which moments a deploy would get no rollout.

use super::testkit::{Cluster, spec};

#[test]
fn only_a_change_between_two_instances_would_miss_its_rollout() {
    let mut cluster = Cluster::of(&["n1"]);
    let changed = spec("web", "resources: {cpu: 2}");
    cluster.deploy("web", "");
    assert!(!cluster.state.would_miss_rollout(&changed), "it has never had an instance");
    let token = cluster.grant("web/0", "n1");
    assert!(!cluster.state.would_miss_rollout(&changed));
    cluster.stop("web/0", token);
    assert!(cluster.state.would_miss_rollout(&changed));
    cluster.acknowledge("web/0", token);
    assert!(cluster.state.would_miss_rollout(&changed));
    assert!(!cluster.state.would_miss_rollout(&spec("web", "")), "the same file replaces nothing");
    cluster.grant("web/0", "n1");
    assert!(!cluster.state.would_miss_rollout(&changed));
}

//! The features that a stack of containers needs: host names, volumes, and the options of Compose.

use std::sync::Arc;

use quorate_host::layout::run_name_prefix;
use quorate_model::effect::StartInstance;
use quorate_model::observation::InstanceNote;
use quorate_model::spec::{SpecDefaults, parse_service};
use serde_json::{Value, json};

use super::{Bed, Kind};
use crate::rig::{stop, until};

/// Describes a script in a container of the group `shop`, with these keys under `spec`.
fn describe(bed: &Bed, name: &str, token: &str, script: &str, keys: Value) -> StartInstance {
    let start = bed.plain(name, token, "");
    let command = ["sh", "-c", &format!("{script}; echo done {token}; exec sleep 1000")];
    let mut spec =
        json!({"image": bed.engine().image, "pull": "never", "network": "none", "command": command});
    spec.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let mut file =
        json!({"name": name, "group": "shop", "executor": start.spec.workload.executor_kind(), "spec": spec});
    if let Some(keeper) = keys["volumes"][0].get("from") {
        file["needs"] = keeper.clone();
        file["placement"] = json!({"with": keeper});
    }
    StartInstance {
        spec: Arc::new(parse_service(&file.to_string(), &SpecDefaults::default()).unwrap()),
        ..start
    }
}

/// Starts the script, and returns the slot's output once the script has finished.
async fn run(bed: &Bed, name: &str, token: &str, script: &str, keys: Value) -> String {
    bed.start(&describe(bed, name, token, script, keys)).await.unwrap();
    bed.says(name, &format!("done {token}")).await
}

async fn end(bed: &Bed, name: &str, token: &str) {
    bed.all().stop_instance(stop(name, token, 0)).await.unwrap();
    bed.emptied(name).await;
}

pub async fn a_volume_is_filled_from_the_image_once_and_can_be_shared(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    bed.engine().replace_image(&["ENV PATH=/bin", "VOLUME /data"]).await;
    let borrowed = json!({"volumes": [{"name": "rows", "from": "db", "target": "/www", "read_only": true}]});
    let why = bed.refused(bed.start(&describe(&bed, "early", "1.4", "true", borrowed.clone())).await);
    assert!(why.contains("spec.volumes[0]: db, which keeps the volume, does not run"), "{why}");

    let keys = json!({"user": "1000:1000", "volumes": ["rows:/data", "new:/not/there", "pages:/pages"]});
    let script = "stat -c %u:%a /data /not/there; stat -c %u:%h /data/seed; cat /data/link /pages/index.html; \
                  echo changed > /data/seed; test -e /quorate || echo closed";
    let said = run(&bed, "db", "1.5", script, keys.clone()).await;
    assert_eq!(said, "1000:700\n1000:755\n1000:2\nfirst\nhere\nclosed\ndone 1.5\n");
    end(&bed, "db", "1.6").await;
    assert!(run(&bed, "db", "1.7", "cat /data/seed", keys).await.ends_with("changed\ndone 1.7\n"));
    let said = run(&bed, "web", "1.8", "cat /www/seed; touch /www/more 2>&1", borrowed).await;
    assert!(said.starts_with("changed\n") && said.contains("Read-only"), "{said}");
    end(&bed, "web", "1.9").await;
    end(&bed, "db", "1.9").await;

    let state = bed.rig.layout.instance_dir(&"db/0".parse().unwrap()).join("volumes");
    std::os::unix::fs::symlink("rows", state.join("linked")).unwrap();
    let why =
        bed.refused(bed.start(&describe(&bed, "db", "1.10", "true", json!({"volumes": "linked:/a"}))).await);
    assert!(why.contains("is a link"), "{why}");
    bed.nothing_left().await;
    assert_eq!(std::fs::read_to_string(state.join("rows/seed")).unwrap(), "changed\n");
}

pub async fn a_volume_of_the_image_outlives_its_container_if_asked_to(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    bed.engine().replace_image(&["ENV PATH=/bin", "VOLUME /data/", "VOLUME /scratch"]).await;
    let mut keys = json!({"keep_image_volumes": true, "no_healthcheck": true, "tmpfs": ["/scratch"]});
    let script = "cat /data/seed; ls /scratch; echo changed > /data/seed; touch /scratch/left";
    assert_eq!(run(&bed, "db", "1.5", script, keys.clone()).await, "first\ndone 1.5\n");
    until("the report says that the data would stay behind", async || {
        let notes = bed.all().list_slots().into_values().next()?.instance?.notes;
        let advice = "add the volume image-data:/data";
        notes
            .into_iter()
            .find(|note| matches!(note, InstanceNote::ImageVolume(what) if what.ends_with(advice)))
    })
    .await;
    end(&bed, "db", "1.6").await;
    assert!(run(&bed, "db", "1.7", script, keys.clone()).await.ends_with("changed\ndone 1.7\n"));
    end(&bed, "db", "1.8").await;
    keys["volumes"] = json!(["image-data:/data"]);
    assert!(run(&bed, "db", "1.9", script, keys).await.ends_with("changed\ndone 1.9\n"));
}

pub async fn a_group_has_a_network_with_its_names_while_it_runs(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    run(&bed, "db", "1.5", "httpd -h /www", json!({"network": "group", "aliases": ["old_name"]})).await;
    let script = "echo -n $HOST; wget -qO- http://db/ http://old_name/";
    assert_eq!(run(&bed, "web", "1.5", script, json!({"network": "group"})).await, "here\nhere\ndone 1.5\n");
    let network = format!("{}shop", run_name_prefix(&bed.owner));
    assert!(bed.engine().has_network(&network).await);
    end(&bed, "web", "1.6").await;
    end(&bed, "db", "1.6").await;
    until("the network is gone", async || (!bed.engine().has_network(&network).await).then_some(())).await;
}

pub async fn the_options_of_compose_take_effect(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    let keys = json!({
        "cap_drop": "all", "cap_add": "net_admin", "ulimits": {"nofile": {"soft": 100, "hard": 200}, "nproc": 5000},
        "tmpfs": ["/scratch:size=1m", "/plain"], "extra_hosts": ["far:127.0.0.9"], "init": true, "read_only": true,
        "hostname": "inside", "shm_size": "2m", "sysctls": {"net.core.somaxconn": 77}, "group_add": [109],
        "devices": ["/dev/zero:/dev/nought"], "security_opt": ["no-new-privileges:true"],
    });
    let script = "cat /proc/self/status /proc/mounts /etc/hosts; touch /new; test $$ = 1 || echo under init; \
                  echo $(ulimit -Sn; ulimit -Hn; hostname; cat /proc/sys/net/core/somaxconn; id -G; ls /dev/nought)";
    run(&bed, "web", "1.5", script, keys).await;
    let said = bed.says("web", "/new: Read-only").await;
    for words in [
        "CapEff:\t0000000000001000",
        "NoNewPrivs:\t1",
        "/scratch tmpfs",
        "/plain tmpfs",
        "size=1024k",
        "size=2048k",
        "127.0.0.9\tfar",
        "under init",
        "100 200 inside 77 0 109 /dev/nought",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
}

pub async fn an_external_volume_is_never_created_and_a_labeled_mount_is_accepted(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    let name = format!("{}absent", run_name_prefix(&bed.owner));
    let external = json!({"mounts": [{"source": name, "target": "/rows", "external": true}]});
    // The second start would find the volume if the first had created it.
    for token in ["1.3", "1.4"] {
        let why = bed.refused(bed.start(&describe(&bed, "db", token, "true", external.clone())).await);
        assert!(why.contains(&format!("has no volume {name} on this node")), "{why}");
    }
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("page"), "labeled\n").unwrap();
    let keys =
        json!({"mounts": [format!("{}:/given:ro,z", folder.path().display())], "no_host_variables": true});
    let said = run(&bed, "web", "1.5", "echo -n $HOST; cat /given/page; touch /given/new 2>&1", keys).await;
    assert!(said.starts_with("labeled\n") && said.contains("Read-only"), "{said}");
}

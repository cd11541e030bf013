//! A stack of containers with volumes, one of them shared, moves to another node as a whole, and is copied at one moment.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_copies::standby_store::StandbyStore;
use quorate_host::layout::DataLayout;
use quorate_rig::wait::await_some;

use crate::cluster::container::require_engine;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::{Cluster, free_ports, http_get};
use crate::cluster::state_folders::Image;

/// `worker` requests a page from `db` by name, and logs each answer to the shared volume and then to its own.
const STACK: &str = "group: shop
x-common: &common {image: IMAGE, pull: never, network: group, init: true, mounts: ['/bin/busybox:/sh:ro']}
name: db
executor: docker
spec:
  <<: *common
  volumes: ['site:/www', {name: shared}]
  command: [/sh, -c, 'test -e /www/index.html || echo $QUORATE_NODE > /www/index.html; exec httpd -f -h /www']
---
group: shop
name: worker
executor: docker
needs: [db]
placement: {with: db}
spec:
  <<: *common
  volumes: ['own:/own', {name: shared, from: db, target: /shared}]
  command: [/sh, -c, 'trap exit TERM; while sleep 0.05; do page=$(wget -qO- http://db/) &&
    echo $page from $QUORATE_NODE | tee -a /shared/log >> /own/log; done']
";

/// `app` runs only once `fix` has prepared its volume, and has further data in the `VOLUME` of its image, as has `cache`.
/// `worker` writes each number to `a` and then to `b`, which is in another volume.
const PROJECT: &str =
    "x-common: &common {image: IMAGE, pull_policy: never, init: true, stop_grace_period: 1s}
services:
  fix: {<<: *common, volumes: ['files:/files'], command: touch /files/prepared, healthcheck: {disable: true}}
  app:
    <<: *common
    restart: always
    depends_on: {fix: {condition: service_completed_successfully}}
    volumes: ['files:/files']
    command: sh -c 'test -e /files/prepared || touch /files/too-early; touch /ready; exec sleep 1000'
    x-quorate: {copies: 1, max_loss: 1m, every: 1s, pause: 2s}
  worker:
    <<: *common
    restart: always
    volumes: ['files:/files']
    command: sh -c 'touch /ready; while sleep 0.01; do echo >> /files/a; echo >> /data/b; done'
  cache:
    <<: *common
    restart: always
    command: sh -c 'echo $$QUORATE_NODE $$HOSTNAME >> /data/visits; touch /ready; exec sleep 1000'
volumes: {files: {x-keeper: app}}
";

/// Makes an image of busybox with a `VOLUME`, and a `HEALTHCHECK` that the engine runs only after ten minutes.
fn make_slowly_checked_image(folder: &Path, name: &str) -> Image {
    let image = Image(format!("localhost/quorate-test/{name}:{}", std::process::id()));
    let script = "mkdir -p root/bin && cp /bin/busybox root/bin/ && \
                  for name in sh sleep touch; do ln -s busybox root/bin/$name; done && tar -C root -c . | \
                  docker import -c 'ENV PATH=/bin' -c 'VOLUME /data' -c 'HEALTHCHECK --interval=10m CMD test -e /ready' - $0";
    run_to_success(Command::new("sh").current_dir(folder).args(["-c", script, &image.0]));
    image
}

#[test]
fn a_project_with_an_init_container_and_two_writers_is_copied_and_drained_with_the_volumes_of_its_image() {
    let cluster = form_pair();
    let image = make_slowly_checked_image(cluster.dir.path(), "checked");
    let project = cluster.dir.path().join("shop");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("compose.yaml"), PROJECT.replace("IMAGE", &image.0)).unwrap();
    cluster.done(0, &["deploy", "-f", project.to_str().unwrap(), "--wait"]);
    let source = cluster.place(&cluster.running(0, "shop-app", 1)[0]["node"]);
    let target = 1 - source;
    let standby = StandbyStore::new(&DataLayout::new(cluster.data(target)), "shop.stack/0".parse().unwrap());
    await_some("a standby copy has the writes of the worker", || {
        let copy = standby.find_copy().filter(|copy| !copy.is_pending).ok_or("no copy")?;
        let files = Path::new(&copy.to_found_folder().report.path).join("files");
        let count =
            |name| fs::metadata(files.join(name)).map(|file| file.len()).map_err(|error| error.to_string());
        let counts = (count("a")?, count("../worker.image-data/b")?);
        if counts.1 > 10 && counts.0.wrapping_sub(counts.1) <= 1 {
            Ok(())
        } else {
            Err(format!("{counts:?}"))
        }
    });

    let drained = cluster.run(0, &["drain", &format!("n{}", source + 1), "--wait"]);
    assert!(drained.status.success(), "{drained:?}");
    let instances = cluster.data(target).join("instances");
    await_some("the cache has its data on the other node", || {
        let visits = fs::read_to_string(instances.join("shop.stack.0/volumes/cache.image-data/visits"))
            .unwrap_or_default();
        if visits == format!("n{} cache-instance0\nn{} cache-instance0\n", source + 1, target + 1) {
            Ok(())
        } else {
            Err(visits)
        }
    });
    let files = instances.join("shop.stack.0/volumes/files");
    assert!(files.join("prepared").exists() && !files.join("too-early").exists());
    cluster.await_text("services", "shop (stack)");
    cluster.done(0, &["stop", "shop", "--wait"]);
    await_networks_removed(&cluster);
}

#[test]
fn a_one_off_container_has_the_data_of_a_stopped_project_and_starts_nothing_else() {
    let cluster = form_pair();
    let image = make_slowly_checked_image(cluster.dir.path(), "one-off");
    let file = cluster.dir.path().join("compose.yaml");
    let text = "name: shop
services:
  web:
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    environment: {COLOUR: blue}
    volumes: ['files:/files']
    entrypoint: sh -c 'echo named >> /files/a; echo unnamed >> /data/b; touch /ready; exec sleep 1000'
volumes: {files: {}}
";
    fs::write(&file, text.replace("IMAGE", &image.0)).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    cluster.done(0, &["stop", "shop", "--wait"]);
    let complaint = |words: &[&str]| String::from_utf8(cluster.run(0, words).stderr).unwrap();
    assert!(complaint(&["exec", "shop-web"]).contains("quorate exec shop-web --new"));
    assert!(complaint(&["exec", "shop-web", "--new"]).contains("quorate settings set exec.allow=admin"));
    cluster.done(0, &["settings", "set", "exec.allow=admin"]);

    let script = "echo $COLOUR; busybox cat /files/a /data/b; exit 7";
    let output = cluster.run(1, &["exec", "shop-web", "--new", "--", "sh", "-c", script]);
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    assert_eq!(output.stdout, b"blue\nnamed\nunnamed\n");
    await_some("the container's job is gone", || {
        let jobs = cluster.json(0, &["jobs"])?.to_string();
        if jobs.contains("shop-web.exec-1") { Err(jobs) } else { Ok(()) }
    });
    await_networks_removed(&cluster);
}

pub fn form_pair() -> Cluster {
    require_engine();
    let mut cluster = Cluster::prepared(2);
    for at in 0..2 {
        // An engine that is creating networks can keep a busy host from answering for seconds.
        cluster.members[at].timing =
            "heartbeat: {interval: 250ms, timeout: 30s}\nservice: {min_uptime: 0s}\n";
        cluster = cluster.also(at, "");
    }
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
    cluster
}

pub fn form_three() -> Cluster {
    require_engine();
    let mut cluster = Cluster::prepared(3);
    for at in 0..3 {
        // The first start of a stack keeps the disk and the processors busy.
        cluster.members[at].timing = "heartbeat: {interval: 1s, timeout: 10s}\n\
            timing: {raft_heartbeat: 250ms, election_min: 2s, election_max: 3s}\nservice: {min_uptime: 0s}\n";
        cluster = cluster.also(at, "");
    }
    cluster.form()
}

#[test]
fn a_stack_keeps_every_write_to_its_volumes_through_a_move() {
    let cluster = form_pair();
    let image = Image::of_nothing(cluster.dir.path());
    let stack = STACK.replace("IMAGE", &image.0);
    cluster.deploy(0, &stack);
    let source = cluster.place(&cluster.running(0, "worker", 1)[0]["node"]);
    let target = 1 - source;
    let read = |at: usize, path: &str| {
        fs::read_to_string(cluster.data(at).join("instances").join(path)).unwrap_or_default()
    };
    let await_answer = |at: usize| {
        let line = format!("n{} from n{}\n", source + 1, at + 1);
        await_some(&line, || {
            let log = read(at, "worker.0/volumes/own/log");
            if log.contains(&line) { Ok(line.clone()) } else { Err(log) }
        })
    };
    let first_line = await_answer(source);

    let file = cluster.dir.path().join("untied.yaml");
    let untied =
        stack.replace("needs: [db]\n", "").replace(", {name: shared, from: db, target: /shared}", "");
    fs::write(&file, untied).unwrap();
    let why = cluster.json(0, &["deploy", "-f", file.to_str().unwrap()]).unwrap_err();
    assert!(why.contains("worker still mounts the volume shared of db"), "{why}");

    cluster.done(0, &["migrate", "db", "--to", &format!("n{}", target + 1), "--wait"]);
    await_answer(target);
    cluster.done(0, &["stop", "worker", "--wait"]);
    let shared = read(target, "db.0/volumes/shared/log");
    assert!(shared.starts_with(&first_line), "{shared}");
    assert_eq!(shared, read(target, "worker.0/volumes/own/log"));

    cluster.done(0, &["stop", "db", "--wait"]);
    await_networks_removed(&cluster);
}

pub fn await_networks_removed(cluster: &Cluster) {
    for at in 0..2 {
        let label = format!("label=quorate.owner={}", quorate_host::layout::guard_name(&cluster.data(at)));
        await_some("the group's network is removed", || {
            let listed = Command::new("docker").args(["network", "ls", "-qf", &label]).output().unwrap();
            if listed.status.success() && listed.stdout.is_empty() {
                Ok(())
            } else {
                Err(format!("{listed:?}"))
            }
        });
    }
}

const COMPOSE_FILE: &str = "services:
  web:
    image: IMAGE
    command: [/serve.sh]
    init: true
    ports: ['PORT:80']
    volumes: ['site:/www', './pages:/pages:ro', './serve.sh:/serve.sh']
volumes: {site: }
";

#[test]
fn a_compose_project_ships_its_files_and_says_what_a_death_would_mean() {
    let cluster = form_three();
    let folder = cluster.dir.path().join("site");
    fs::create_dir_all(folder.join("pages")).unwrap();
    fs::write(folder.join("pages/index.html"), "shipped").unwrap();
    fs::write(folder.join("serve.sh"), "#!/sh\ncp /pages/* /www; exec httpd -f -h /www\n").unwrap();
    fs::set_permissions(folder.join("serve.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::copy("/bin/busybox", folder.join("sh")).unwrap();
    let image = Image(format!("localhost/quorate-test/shell:{}", std::process::id()));
    let script = r#"tar -c sh | docker import - "$0""#;
    run_to_success(Command::new("sh").current_dir(&folder).args(["-c", script, &image.0]));
    let port = free_ports(1)[0];
    let deploy = |more: &str| {
        let text = COMPOSE_FILE.replace("IMAGE", &image.0).replace("PORT", &port.to_string());
        fs::write(folder.join("compose.yaml"), text + more).unwrap();
        let output = cluster.run(0, &["deploy", "-f", folder.to_str().unwrap(), "--wait"]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let await_page = || {
        await_some("the shipped page", || match http_get(port, "/") {
            Ok(page) if page.contains("shipped") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };

    let said = deploy("");
    assert!(said.contains(&format!(":{port}")) && said.contains("x-quorate: {copies: 1"), "{said}");
    await_page();
    cluster.expect_text("plan -f site", "nothing changes");
    let before = cluster.running(0, "site-web", 1).remove(0);
    let said = deploy("x-quorate: {copies: 1, max_loss: 5m}\n");
    assert!(said.contains("standby copy"), "{said}");
    assert_eq!(cluster.running(0, "site-web", 1)[0]["id"], before["id"]);

    fs::remove_dir_all(folder.join("pages")).unwrap();
    cluster.done(0, &["migrate", "site-web", "--wait"]);
    assert_ne!(cluster.running(0, "site-web", 1)[0]["node"], before["node"]);
    await_page();
    cluster.done(0, &["stop", "site-web", "--wait"]);
}

#[test]
fn a_deploy_waits_for_the_deletion_before_it() {
    let cluster = Cluster::formed(1);
    cluster.write_text(
        "slow.yaml",
        "name: slow\nstop: {grace: 4s}\nhealth: {min_uptime: 1s}\n\
         spec: {command: [sh, -c, 'trap \"\" TERM; exec sleep 1000']}\n",
    );
    cluster.await_success("deploy -f slow.yaml --wait");
    cluster.await_success("delete slow");
    cluster.expect_text("deploy -f slow.yaml", "slow: new");
}

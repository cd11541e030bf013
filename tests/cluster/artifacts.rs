//! The distribution of artifacts between real nodes, and the services that run them.

use std::io::Read;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Instant;

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::foreign::{project_file, run_to_success};
use crate::cluster::programs::{ProgramAccess, fetch_page};
use crate::cluster::rig::{Cluster, free_ports};

fn list_chunks(cluster: &Cluster, at: usize) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(cluster.data(at).join("chunks")).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().len() == 64).map(|entry| entry.path()).collect()
}

fn await_copies(cluster: &Cluster, at: usize, count: usize) -> Vec<Value> {
    await_some("the copies are whole", || {
        let copies = cluster.json(at, &["artifacts", "shop"])?["copies"].take();
        let items = copies["items"].as_array().unwrap().clone();
        (items.iter().filter(|it| it["chunks"] == copies["chunks"]).count() == count)
            .then_some(items)
            .ok_or(copies.to_string())
    })
}

#[test]
fn a_package_reaches_five_nodes_whole_and_goes_back_with_its_configuration() {
    let mut cluster = Cluster::formed(5);
    let size = 20_000_000_u64;
    let publish = |cluster: &Cluster, version: &str| {
        let file = cluster.write_text("build/load", "");
        std::io::copy(
            &mut std::fs::File::open("/dev/urandom").unwrap().take(size),
            &mut std::fs::File::create(&file).unwrap(),
        )
        .unwrap();
        let sum = run_to_success(Command::new("cksum").arg("load").current_dir(file.parent().unwrap()));
        cluster.write_text("colour", version);
        cluster.expect_text("config put colour -f colour --hold", "put colour");
        cluster.expect_text(&format!("publish build --name shop --version {version}"), "held by n1 and n");
        format!("{} {version}", sum.trim())
    };
    let await_all = |cluster: &Cluster, starts: &[&String]| {
        for slot in 0..5 {
            await_some("each instance has read all of it", || {
                let seen = (0..5)
                    .filter_map(|at| {
                        std::fs::read_to_string(
                            cluster.data(at).join(format!("instances/shop.{slot}/data/seen")),
                        )
                        .ok()
                    })
                    .collect::<String>();
                seen.lines().eq(starts.iter().map(|line| line.as_str())).then_some(()).ok_or(seen)
            });
        }
    };
    let first = publish(&cluster, "red");
    let began = Instant::now();
    let sent = await_copies(&cluster, 0, 5)[0]["sent_bytes"].as_u64().unwrap();
    println!(
        "on all five {:.1?} after it was published; the first holder sent {:.2} copies",
        began.elapsed(),
        sent as f64 / size as f64
    );
    assert!(sent <= 2 * size);
    let command = "[sh, -c, 'echo $(cksum load) $(cat colour) >> data/seen; exec sleep 600']";
    cluster.write_text("shop.yaml", &format!("name: shop\nreplicas: 5\npriority: critical\nexclusive: true\nartifact: shop\nconfigs: [colour]\nstate: data\nspec: {{command: {command}}}"));
    cluster.expect_text("deploy -f shop.yaml --wait", "shop");
    await_all(&cluster, &[&first]);

    // Two nodes are down, so that they still have to copy the new version when its first holder dies.
    let old = list_chunks(&cluster, 1);
    [3, 4].into_iter().for_each(|at| cluster.kill(at));
    cluster.put(0, "quorum", "is there");
    let second = publish(&cluster, "blue");
    await_copies(&cluster, 0, 3);
    for chunk in list_chunks(&cluster, 1).iter().filter(|chunk| !old.contains(chunk)).take(19) {
        let flipped = std::fs::read(chunk).unwrap()[0] ^ 1;
        std::fs::File::options().write(true).open(chunk).unwrap().write_at(&[flipped], 0).unwrap();
    }
    cluster.start(3, &[]);
    await_some("it is half-way", || {
        (list_chunks(&cluster, 3).len() > old.len() * 3 / 2).then_some(()).ok_or(String::new())
    });
    cluster.kill(0);
    println!(
        "the first holder is killed; n4 has {} of {} chunks, n5 none",
        list_chunks(&cluster, 3).len() - old.len(),
        old.len()
    );
    cluster.start(4, &[]);
    let damaged: u64 =
        await_copies(&cluster, 1, 4)[3..].iter().map(|it| it["damaged_chunks"].as_u64().unwrap()).sum();
    println!("{damaged} chunks came with a flipped bit");
    assert!(damaged > 0);
    cluster.start(0, &[]);
    (0..5).for_each(|at| cluster.ready(at));
    cluster.running(0, "shop", 5);

    cluster.expect_text("deploy -f shop.yaml --wait", "shop@blue");
    await_all(&cluster, &[&first, &second]);
    cluster.expect_text("rollback shop --wait", "shop@red");
    await_all(&cluster, &[&first, &second, &first]);
    cluster.expect_failure("unpublish shop@red", "shop uses shop");
    cluster.expect_failure("publish build --name shop --version red", "with different files");
    cluster.expect_text("delete shop --wait", "shop");
    await_some("the unpacked copies are gone", || {
        (0..5)
            .find(|at| std::fs::read_dir(cluster.data(*at).join("unpacked")).unwrap().count() > 0)
            .map_or(Ok(()), |at| Err(at.to_string()))
    });
}

#[test]
fn a_start_that_outlasts_its_claim_while_it_unpacks_is_dropped() {
    let cluster = Cluster::formed(3);
    let record = cluster.write_text("starts", "");
    cluster.write_text("run.sh", &format!("echo $QUORATE_NODE >> {}; exec sleep 600", record.display()));
    cluster.expect_text("publish run.sh --name shop", "shop@1");
    await_copies(&cluster, 0, 3);
    // A named pipe in place of the chunk simulates a disk that hangs.
    let chunk = list_chunks(&cluster, 2).remove(0);
    let bytes = std::fs::read(&chunk).unwrap();
    std::fs::remove_file(&chunk).unwrap();
    run_to_success(Command::new("mkfifo").arg(&chunk));
    cluster.await_armed(2);
    for line in ["cordon n1", "cordon n2"] {
        cluster.expect_text(line, "");
    }
    cluster.deploy(0, "name: db\npriority: low\nartifact: shop\nspec: {command: [sh, run.sh]}");
    let mut pipe = std::fs::File::options().write(true).open(&chunk).unwrap();
    cluster.await_text("why db/0", "n3 first copies and unpacks shop@1");
    for line in ["uncordon n1", "uncordon n2"] {
        cluster.expect_text(line, "");
    }
    cluster.signal(2, Signal::STOP);
    let elsewhere = cluster.running(0, "db", 1)[0]["node"].take();
    cluster.signal(2, Signal::CONT);
    cluster.await_text("status", "All 3 nodes are alive");
    cluster.ready(2);
    std::io::Write::write_all(&mut pipe, &bytes).unwrap();
    drop(pipe);
    await_some("n3 has cleared up", || {
        (!cluster.data(2).join("unpacked/db.0").exists()).then_some(()).ok_or(String::new())
    });
    assert!(!cluster.data(2).join("logs/db.0").exists());
    assert_eq!(std::fs::read_to_string(record).unwrap().trim(), elsewhere);
}

#[test]
fn java_node_and_a_binary_run_by_artifact_and_find_one_another() {
    let cluster = Cluster::prepared(3).on_own_hosts().form();
    let ports = free_ports(3);
    let access = ProgramAccess::to_cluster(&cluster);
    let build = "javac -d classes $0/Stock.java && jar -cfe stock.jar Stock -C classes . && tar czf front.tgz -C $0 front.js && cc -Wall -Werror -o prices $0/prices.c";
    run_to_success(
        Command::new("sh")
            .args(["-c", build])
            .arg(project_file("tests/cluster/shop"))
            .current_dir(cluster.dir.path()),
    );
    cluster.write_text("greeting", "hello");
    cluster.write_text(
        "access",
        &format!("QUORATE_API_TOKEN={}\nQUORATE_HTTP=127.0.0.1:{}", access.token, access.ports[0]),
    );
    cluster.expect_text("config put greeting -f greeting", "put");
    cluster.expect_text("config put access -f access --secret", "put");
    let mut file = Vec::new();
    let path = std::env::var("PATH").unwrap();
    let services = [
        ("stock", "stock.jar", "java", "stock.jar"),
        ("prices", "prices", "binary", "prices"),
        ("front", "front.tgz", "node", "front.js"),
    ];
    for ((name, built, runtime, program), port) in services.into_iter().zip(&ports) {
        cluster.expect_text(&format!("publish {built} --name {name}"), "held by n1 and n");
        file.push(format!(
            "name: {name}\nreplicas: 3\nartifact: {name}\nconfigs: [greeting, {{name: access, as: env}}]\nsgrid_variables: true\nhealth: {{tcp: {{port: {port}}}}}\n\
             spec: {{runtime: {runtime}, program: {program}, port: {port}, memory_limit: 256m, cpu_limit: 0.3, environment: {{PATH: {path:?}}}}}\n"
        ));
    }
    cluster.write_text("shop.yaml", &file.join("---\n"));
    println!(
        "{}",
        cluster.expect_text("deploy -f shop.yaml --wait --timeout 90s", "deployed stock, prices, front")
    );
    cluster.expect_text("artifacts front", "n1 1 100 % - n2 1 100 % - n3 1 100 %");
    let resolver = access.client().resolve_service("front").unwrap();
    let front = await_some("all three are listed", || {
        let listed = resolver.list_endpoints();
        if listed.len() == 3 { Ok(listed) } else { Err(format!("{listed:?}")) }
    });
    for endpoint in front {
        let page = fetch_page(&endpoint.host, endpoint.port).unwrap();
        assert!(
            page.ends_with(
                "hello from node --max-old-space-size=192, hello from java [-Xmx192m], hello from c"
            ),
            "{page}"
        );
    }
}

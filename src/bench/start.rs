//! How long it takes to start something: directly by the engine's own command, and through a cluster of three nodes, in
//! turn. Both are timed in the same way, to the start of the main process.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::ValueEnum;
use serde::Serialize;
use tokio::process::Command;
use tokio::time::sleep;
use tonic::Code;

use super::report::median;
use crate::api::proto::{DeployServiceRequest, ListRequest, ServiceRequest};
use crate::bench::quorate_cluster::{BenchServiceClient, QuorateCluster};
use crate::host::{ProcessStat, boot_now};
use crate::output_format::print_progress;

/// How long a start may take, and an end.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The command that is started; it does nothing.
const IDLE_COMMAND: [&str; 2] = ["/bin/sleep", "600"];
const MACHINE_MEMORY_MIB: u32 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BenchEngine {
    /// A native process, beside one that is simply spawned
    Process,
    /// Beside `docker run -d`
    Docker,
    /// Beside `podman run -d`
    Podman,
    /// Beside `systemd-run`
    Systemd,
    /// Beside `virsh create`, in builds with the feature libvirt
    Libvirt,
}

/// The measurements.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct StartReport {
    executor: BenchEngine,
    rounds: usize,
    /// The medians, and what the cluster adds to the engine's own.
    alone_p50_ms: f64,
    cluster_p50_ms: f64,
    added_ms: f64,
    /// The time of each round, in their order.
    alone_ms: Vec<f64>,
    cluster_ms: Vec<f64>,
}

impl StartReport {
    fn new(executor: BenchEngine, alone_ms: Vec<f64>, cluster_ms: Vec<f64>) -> Self {
        let (alone, cluster) = (median(&alone_ms), median(&cluster_ms));
        Self {
            executor,
            rounds: alone_ms.len(),
            alone_p50_ms: alone,
            cluster_p50_ms: cluster,
            added_ms: cluster - alone,
            alone_ms,
            cluster_ms,
        }
    }

    pub(super) fn format_text(&self) -> String {
        format!(
            "from the command to the main process, {} rounds each\n\
             by itself p50 {:.0} ms, by the cluster p50 {:.0} ms: {:+.0} ms\n",
            self.rounds, self.alone_p50_ms, self.cluster_p50_ms, self.added_ms
        )
    }
}

/// Starts `rounds` instances in each way, one after the other.
pub(super) async fn measure_start(
    engine: BenchEngine,
    image: &str,
    rounds: usize,
) -> anyhow::Result<StartReport> {
    if engine == BenchEngine::Libvirt {
        if cfg!(not(feature = "libvirt")) {
            bail!("this build has no libvirt; build with --features libvirt");
        }
        if !image.starts_with('/') {
            bail!("--image must be the full path of a disk image, as in --image /srv/images/web.qcow2");
        }
    }
    let cluster = QuorateCluster::start("default", super::ClusterProgram::This).await?;
    let endpoint = cluster.api_endpoints().first().context("the cluster has no nodes")?;
    let mut services = cluster.connect_services(endpoint).await?;
    let (mut alone, mut through) = (Vec::new(), Vec::new());
    for round in 1..=rounds {
        print_progress(&format!("round {round} of {rounds}"));
        let name = format!("quorate-bench-{}-{round}", std::process::id());
        alone.push(time_engine_start(engine, image, &name).await?);
        through.push(time_cluster_start(engine, image, &name, &mut services).await?);
    }
    Ok(StartReport::new(engine, alone, through))
}

/// Milliseconds from `begun` to the start of a process, which the kernel reports in hundredths of a second.
fn birth_delay_ms(begun: u64, pid: u32) -> anyhow::Result<f64> {
    let stat = ProcessStat::read(pid).with_context(|| format!("process {pid} is gone already"))?;
    // The middle of that hundredth.
    Ok((stat.start_time * 10 + 5) as f64 - begun as f64)
}

async fn time_engine_start(engine: BenchEngine, image: &str, name: &str) -> anyhow::Result<f64> {
    let begun = boot_now().0;
    let (pid, end): (_, Vec<&str>) = match engine {
        BenchEngine::Process => {
            let mut child =
                Command::new(IDLE_COMMAND[0]).args(&IDLE_COMMAND[1..]).kill_on_drop(true).spawn()?;
            let took = birth_delay_ms(begun, child.id().context("it is gone already")?)?;
            child.kill().await?;
            return Ok(took);
        }
        BenchEngine::Docker | BenchEngine::Podman => {
            // The measured time ends with the start; Podman would give the process its ten seconds of grace to end.
            let (engine, at_once) = if engine == BenchEngine::Docker {
                ("docker", &[][..])
            } else {
                ("podman", &["--time", "0"][..])
            };
            run_program(
                &[&[engine, "run", "-d", "--network", "none", "--name", name, image], &IDLE_COMMAND[..]]
                    .concat(),
            )
            .await?;
            let asked = run_program(&[engine, "inspect", "--format", "{{.State.Pid}}", name]).await;
            (asked, [&[engine, "rm", "-f"], at_once, &[name]].concat())
        }
        BenchEngine::Systemd => {
            run_program(&[&["systemd-run", "--quiet", "--unit", name], &IDLE_COMMAND[..]].concat()).await?;
            let asked = run_program(&["systemctl", "show", "--property", "MainPID", "--value", name]).await;
            (asked, vec!["systemctl", "stop", name])
        }
        BenchEngine::Libvirt => {
            let file = std::env::temp_dir().join(format!("{name}.xml"));
            let mut made =
                File::create_new(&file).with_context(|| format!("cannot make {}", file.display()))?;
            made.write_all(build_domain_xml(name, image).as_bytes())?;
            let made =
                run_program(&["virsh", "-c", "qemu:///system", "create", &file.to_string_lossy()]).await;
            std::fs::remove_file(&file)?;
            made?;
            let asked = run_program(&["cat", &format!("/run/libvirt/qemu/{name}.pid")]).await;
            (asked, vec!["virsh", "-c", "qemu:///system", "destroy", name])
        }
    };
    let took = pid.and_then(|pid| birth_delay_ms(begun, pid.parse().context("it has no main process")?));
    run_program(&end).await?;
    took
}

/// A machine like the cluster's, which cannot change the image. The time is measured to the start of its emulator,
/// before it matters what it boots and whether it is emulated.
fn build_domain_xml(name: &str, image: &str) -> String {
    format!(
        "<domain type='qemu'><name>{name}</name><memory unit='MiB'>{MACHINE_MEMORY_MIB}</memory><os><type>hvm</type></os>\
         <devices><disk type='file'><source file='{image}'/><target dev='vda' bus='virtio'/><readonly/></disk>\
         </devices></domain>"
    )
}

async fn run_program(words: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(words[0]);
    let done = command.args(&words[1..]).stdin(Stdio::null()).output().await;
    let done = done.with_context(|| format!("cannot run {}", words[0]))?;
    if !done.status.success() {
        bail!("{}: {}", words.join(" "), String::from_utf8_lossy(&done.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

async fn time_cluster_start(
    engine: BenchEngine,
    image: &str,
    name: &str,
    services: &mut BenchServiceClient,
) -> anyhow::Result<f64> {
    let command = serde_json::json!(IDLE_COMMAND);
    let (executor, what) = match engine {
        BenchEngine::Process => ("process", serde_json::json!({"command": command})),
        BenchEngine::Systemd => ("systemd", serde_json::json!({"command": command})),
        BenchEngine::Docker | BenchEngine::Podman => {
            let executor = if engine == BenchEngine::Docker { "docker" } else { "podman" };
            (executor, serde_json::json!({"image": image, "command": command, "network": "none"}))
        }
        BenchEngine::Libvirt => (
            "libvirt",
            serde_json::json!({"vm_image": image, "vm_memory": MACHINE_MEMORY_MIB, "vm_network": "none"}),
        ),
    };
    let spec = serde_json::json!({"name": name, "executor": executor, "stop": {"grace": "0s"}, "spec": what});
    let until = Instant::now() + START_TIMEOUT;
    let begun = loop {
        let begun = boot_now().0;
        let request = DeployServiceRequest { spec: spec.to_string(), ..DeployServiceRequest::default() };
        match services.deploy_service(request).await {
            Ok(_) => break begun,
            // Nothing was changed, since the cluster is electing a leader.
            Err(status) if status.code() == Code::Unavailable && Instant::now() < until => {
                sleep(POLL_INTERVAL).await;
            }
            Err(status) => bail!("{}", status.message()),
        }
    };
    let pid = wait_for_process(services, name, |pid| pid.filter(|pid| *pid > 0)).await;
    let took = pid.and_then(|pid| birth_delay_ms(begun, pid));
    while let Err(status) =
        services.delete_service(ServiceRequest { service: name.to_owned(), options: None }).await
    {
        if status.code() != Code::Unavailable || Instant::now() > until + START_TIMEOUT {
            bail!("{}", status.message());
        }
        sleep(POLL_INTERVAL).await;
    }
    wait_for_process(services, name, |pid| pid.is_none().then_some(())).await?;
    took
}

/// Checks the process of a service's one instance, if there is any, until `told` gives a result.
async fn wait_for_process<T>(
    services: &mut BenchServiceClient,
    name: &str,
    told: impl Fn(Option<u32>) -> Option<T>,
) -> anyhow::Result<T> {
    let until = Instant::now() + START_TIMEOUT;
    loop {
        let all = services.list_instances(ListRequest { local: true }).await?.into_inner().instances;
        let one = all.into_iter().find(|one| one.service == name);
        if let Some(told) = told(one.as_ref().map(|one| one.pid)) {
            return Ok(told);
        }
        if Instant::now() > until {
            let one = one.unwrap_or_default();
            bail!("{name} is {} after {} s: {}", one.state, START_TIMEOUT.as_secs(), one.waiting.join("; "));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_cluster_adds_is_the_difference_of_the_medians() {
        let report =
            StartReport::new(BenchEngine::Docker, vec![300.0, 100.0, 200.0], vec![210.0, 500.0, 190.0]);
        assert_eq!((report.alone_p50_ms, report.cluster_p50_ms, report.added_ms), (200.0, 210.0, 10.0));
        assert!(report.format_text().ends_with("by itself p50 200 ms, by the cluster p50 210 ms: +10 ms\n"));
    }
}

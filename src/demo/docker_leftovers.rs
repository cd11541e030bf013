//! Removes the containers and networks that a demo's nodes have made in Docker. A node would remove them itself, but at
//! the end of a demo it exits before its instances are killed.

use std::path::Path;
use std::time::Duration;

use quorate_host::layout::guard_name;
use quorate_host::subprocess::{ProgramCall, run_program};

/// An engine that hangs must not keep a demo from ending.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Does nothing on a host without Docker. Whatever it fails to remove is harmless, because none of it runs any more.
pub(super) async fn remove_docker_leftovers(data_dir: &Path) {
    // Nodes use only a local engine. The label of a node is unique on its own host alone.
    if std::env::var("DOCKER_HOST").is_ok_and(|host| !host.is_empty() && !host.starts_with("unix://")) {
        return;
    }
    let filter = format!("label=quorate.owner={}", guard_name(data_dir));
    // A network can be removed only after its containers.
    for (list, remove) in [(["ps", "--all"], ["rm", "--force"]), (["network", "ls"], ["network", "rm"])] {
        let Some(ids) = run_docker(list.into_iter().chain(["--quiet", "--filter", &filter])).await else {
            return;
        };
        if !ids.trim().is_empty() {
            run_docker(remove.into_iter().chain(ids.split_whitespace())).await;
        }
    }
}

/// Returns the output of a call that succeeded.
async fn run_docker(arguments: impl IntoIterator<Item = &str>) -> Option<String> {
    let call = ProgramCall::new("docker").env("DOCKER_CONTEXT", "default").args(arguments);
    let output = run_program(call, ENGINE_TIMEOUT).await.ok()?;
    output.status.success().then_some(output.stdout)
}

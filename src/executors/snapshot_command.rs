//! Runs the `state.snapshot` command of an instance, where a health check's command would run.

use std::path::Path;
use std::time::Duration;

use quorate_host::ports::RunId;
use quorate_model::spec::{Hook, Workload};

use crate::Instances;
use crate::container::STATE_DIR;
use crate::health_probe::run_as_instance;

impl Instances {
    /// Has the command write a snapshot to `folder`. For a container, that path is relative to its snapshot volume or
    /// its state folder. Otherwise it is relative to the instance's folder.
    pub async fn run_snapshot_command(&self, run: &RunId, hook: &Hook, folder: &Path) -> Result<(), String> {
        let shared = &self.shared;
        let start = self.find_start(&run.instance).ok_or("the instance has ended")?;
        let with_folder = |base: &Path| {
            let variable = format!("QUORATE_SNAPSHOT_DIR={}", base.join(folder).display());
            [vec!["/usr/bin/env".to_owned(), variable], hook.command.clone()].concat()
        };
        let running = async {
            if !matches!(start.spec.workload, Workload::Container(_)) {
                let command = with_folder(&shared.layout.instance_dir(&run.instance.slot));
                return run_as_instance(&shared.layout, &shared.node, &start, &command).await;
            }
            let kind = start.spec.workload.executor_kind();
            let engine =
                shared.engines.iter().find(|engine| engine.kind() == kind).ok_or("its engine is gone")?;
            let volume = start.spec.find_snapshot_volume().and_then(|volume| volume.target.as_deref());
            engine
                .executor
                .exec_command(&shared.owner, run, &with_folder(Path::new(volume.unwrap_or(STATE_DIR))))
                .await
        };
        let program = hook.command.first().map_or("", String::as_str);
        // The command must not go on using a folder that is about to be moved.
        let ended = async {
            while self.current_run(&run.instance).is_some_and(|(current, _)| current == *run) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let outcome = tokio::select! {
            outcome = tokio::time::timeout(Duration::from_millis(hook.timeout.0), running) => outcome,
            () = ended => return Err("the instance has ended".to_owned()),
        };
        match outcome {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(why)) => {
                Err(why.replacen("/usr/bin/env", program, 1).replace("health.exec", "state.snapshot"))
            }
            Err(_) => Err(format!("{program} did not end within {}; raise its timeout", hook.timeout)),
        }
    }
}

//! `quorate uninstall`: stops the node and all that it runs, undoes its changes to the host, and says where the data are.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_cli::GlobalArgs;
use quorate_cli::output_format::{print, print_note};
use quorate_host::layout::{DataLayout, guard_name, parse_slot_dir_name};
use quorate_model::config::Config;
use quorate_model::text::clean_line;
use quorate_node::background::{config_file, find_running_node, stop_node};
use quorate_node::teardown::{clear_engines, stop_instances};
use quorate_node::{read_config, shell_word};
use quorate_proto::error::ApiError;

use super::unit_files::find_config_file;
use super::{
    Step, UNIT, UNIT_DIR, carry_out, check_host, is_of_other_account, is_unit_active, list_removal_steps,
    unit_path,
};

/// The node then acts as at a shutdown. It keeps its lease meanwhile, so no deadline cuts the stop of a database short.
const HAND_OVER: Step = Step::Systemctl(&["kill", "--kill-who=main", "--signal=SIGPWR", UNIT]);
const OWN_IMAGES: &str = "localhost/quorate-";
const MAX_SEARCH_DEPTH: u8 = 4;

/// `named_dir` counts unless the unit names another data directory.
pub(crate) fn uninstall_node(named_dir: PathBuf, global: &GlobalArgs) -> Result<(), ApiError> {
    check_host(global)?;
    let has_unit = unit_path(UNIT).exists();
    let of_unit = has_unit.then(read_unit_config).flatten();
    let dir = of_unit.as_ref().and_then(|config| config.data_dir.clone()).map_or(named_dir, PathBuf::from);
    // The directory may be a link to another disk, and deleting only the link would leave the secret behind.
    let layout = DataLayout::new(dir.canonicalize().unwrap_or(dir));
    let config = of_unit.or_else(|| read_config(&config_file(layout.root())).ok());
    // A node may run in the background. One that an administrator's unit would start again is left alone.
    let has_own_guard = layout.guard_socket().exists() && !is_of_other_account(layout.root());
    if !has_unit && (!has_own_guard || is_unit_active()) {
        return Err(ApiError::not_found(format!("there is no {UNIT_DIR}/{UNIT}"), "nothing is installed"));
    }
    if has_unit {
        if is_unit_active() {
            print("hand the node's work over to other nodes, and stop the rest\n")?;
            // The node may have ended meanwhile. Its instances are then stopped below.
            drop(carry_out(&[HAND_OVER], global));
        }
        carry_out(&list_removal_steps(), global)?;
    }
    print("stop the remaining instances and the guard, and remove their containers, networks and units\n")?;
    let ended = if global.dry_run { Ok(()) } else { end_processes(&layout, config.as_ref()) };
    // An instance that still runs must not lose the rules that keep its ports private.
    ended.map_err(|error| {
        let remedy = format!(
            "remove the cause, then run `sudo quorate uninstall --data-dir {}`; no data were deleted",
            shell_word(layout.root())
        );
        ApiError::failed(format!("some of the node's services may keep running: {error:#}"), remedy)
    })?;
    if quorate_names::has_traces() || quorate_names::has_private_table() || quorate_names::has_unused_seal() {
        carry_out(&[Step::RemoveNames], global)?;
    }
    print(&describe_data(&layout))?;
    for program in ["docker", "podman"] {
        // An engine that hangs must not keep the package from being removed.
        let listed =
            Command::new("timeout").args(["10", program, "images", "--format={{.Repository}}"]).output();
        if let Some(text) =
            listed.ok().and_then(|it| describe_images(program, &String::from_utf8_lossy(&it.stdout)))
        {
            print(&text)?;
        }
    }
    Ok(())
}

/// The images stay, since a built one may be the only copy.
fn describe_images(program: &str, repositories: &str) -> Option<String> {
    let prune =
        if program == "docker" { "docker builder prune; docker image prune" } else { "podman image prune" };
    repositories.lines().any(|name| name.starts_with(OWN_IMAGES)).then(|| {
        format!(
            "The images that Quorate has built or tagged stay in {program}. To remove them, run as root:\n  \
             {program} images --format '{{{{.Repository}}}}:{{{{.Tag}}}}' | grep '^{OWN_IMAGES}' | xargs -r {program} rmi\n\
             To remove the build cache, including that of your own builds, run:\n  {prune}\n"
        )
    })
}

/// True unless the folder is known to hold nothing but empty folders.
fn may_hold_data(folder: &Path, depth: u8) -> bool {
    let Ok(mut entries) = fs::read_dir(folder) else { return true };
    !entries.all(|entry| {
        entry.is_ok_and(|it| {
            depth > 0
                && it.file_type().is_ok_and(|kind| kind.is_dir())
                && !may_hold_data(&it.path(), depth - 1)
        })
    })
}

fn read_unit_config() -> Option<Config> {
    let shown = Command::new("systemctl").args(["cat", UNIT]).output().ok()?;
    read_config(&find_config_file(&String::from_utf8_lossy(&shown.stdout))?).ok()
}

/// Each call has its own runtime, whose end closes its session with the guard.
fn run_to_end(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(work);
    // A call to an engine may hang on its thread.
    runtime.shutdown_background();
    outcome
}

fn end_processes(layout: &DataLayout, config: Option<&Config>) -> anyhow::Result<()> {
    // Root must not run the hooks and checks that another account has recorded. That node's handover has to suffice.
    if !is_of_other_account(layout.root()) {
        if let Some(node) = find_running_node(layout.root())? {
            stop_node(layout.root(), node.pid)?;
        }
        run_to_end(stop_instances(layout, config))?;
    }
    run_to_end(quorate_guard::dismiss_guard(&layout.guard_socket()))?;
    if let Err(error) = run_to_end(clear_engines(layout)) {
        print_note(&format!(
            "warning: stopped containers or networks named quorate-* may be left: {error:#}"
        ));
    }
    // Many hosts have neither this slice nor tracefs.
    let slice = format!("quorate-{}.slice", guard_name(layout.root()));
    drop(Command::new("systemctl").arg("stop").arg(slice).output());
    drop(quorate_copies::tracking::remove_abandoned_buffers());
    Ok(())
}

fn show_path(path: &Path) -> String {
    clean_line(&path.canonicalize().unwrap_or_else(|_| path.to_owned()).to_string_lossy())
}

fn describe_data(layout: &DataLayout) -> String {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().collect::<Vec<_>>();
    let mut rows = Vec::new();
    for entry in entries(&layout.instances_root()) {
        if let Some(slot) = parse_slot_dir_name(&entry.file_name().to_string_lossy())
            && may_hold_data(&entry.path(), MAX_SEARCH_DEPTH)
        {
            rows.push(format!("  {slot}: {}\n", show_path(&entry.path())));
        }
    }
    rows.sort();
    for (what, folder) in
        [("standby copies", layout.standby_root()), ("data put aside", layout.deleted_root())]
    {
        if !entries(&folder).is_empty() {
            rows.push(format!("  {what}: {}\n", show_path(&folder)));
        }
    }
    format!(
        "\nThe node's data and the cluster's secret stay in {}\n{}\
         If the cluster continues on other hosts, it may have newer data. If it still lists this node, run \
         `quorate leave NODE` there.\n\
         To use the data without Quorate, see docs/leaving.md.\n",
        show_path(layout.root()),
        rows.concat()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_on_another_disk_are_listed_where_they_lie() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for folder in ["node/instances/.removed.x", "node/standby", "node/deleted/old.0@1.5", "disk/db.0"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        fs::create_dir_all(root.join("node/instances/web.0/state")).unwrap();
        fs::write(root.join("disk/db.0/rows"), "1").unwrap();
        std::os::unix::fs::symlink(root.join("disk/db.0"), root.join("node/instances/db.0")).unwrap();
        let text = describe_data(&DataLayout::new(root.join("node"))).replace(root.to_str().unwrap(), "");
        let rows: Vec<&str> = text.lines().filter(|line| line.starts_with(' ')).collect();
        assert_eq!(rows, ["  db/0: /disk/db.0", "  data put aside: /node/deleted"]);
    }

    #[test]
    fn left_images_come_with_the_commands_that_remove_them() {
        assert_eq!(describe_images("docker", "busybox\n"), None);
        let text = describe_images("docker", "busybox\nlocalhost/quorate-build/shop/web\n").unwrap();
        assert!(text.contains("'{{.Repository}}:{{.Tag}}'") && text.contains("builder prune"), "{text}");
    }
}

//! Backups of data that are too large to copy. The long forms are `tight-backups` and `large-backups`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use quorate_host::confinement::ReadBarrier;
use quorate_rig::parts::{require, require_root};
use quorate_rig::s3::copy_empty_repository;
use serde_json::json;

use super::containers::make_image;
use super::{await_file, await_first_backup, put_secret, restic_command, run_restic};
use crate::cluster::foreign::{run_to_success, size_from};
use crate::cluster::rig::Cluster;

const MIB: u64 = 1 << 20;

/// Puts each number into five places in turn: by a write, two renames, a deletion and another write.
const WRITER: &str = r#"
import itertools, os, sys, time
os.chdir(os.environ["QUORATE_STATE_DIR"])
table = os.open("table", os.O_RDWR | os.O_CREAT)
size = os.write(table, bytes(int(sys.argv[1])))
os.mkdir("folder-0")
for name in ("file-0", "log-0", "folder-0/inside"):
    print("kept", file=open(name, "w"), flush=True)
for count in itertools.count(1):
    os.pwrite(table, count.to_bytes(8, "little"), 0)
    os.rename(f"file-{count - 1}", f"file-{count}")
    os.rename(f"folder-{count - 1}", f"folder-{count}")
    open(f"log-{count}", "w").close()
    os.remove(f"log-{count - 1}")
    os.pwrite(table, count.to_bytes(8, "little"), size - 8)
    if count == 1:
        print("yes", file=open("ready", "w"), flush=True)
    time.sleep(0.005)
"#;

/// An ext4 file system, since the times on tmpfs prove nothing. It is mounted on `disk` in the folder.
struct BackedUpDisk(tempfile::TempDir);

impl BackedUpDisk {
    fn new(megabytes: u64) -> Self {
        require_root();
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        require("landlock", ReadBarrier::around(folder.path()).is_ok());
        let script = "chmod 755 . && truncate -s $0M image && mkfs.ext4 -q -m 0 -b 4096 image && mkdir disk && \
                      mount -o loop image disk";
        run_to_success(
            Command::new("sh").current_dir(folder.path()).args(["-c", script]).arg(megabytes.to_string()),
        );
        Self(folder)
    }

    fn form_cluster(&self) -> Cluster {
        let mut cluster = Cluster::prepared(1);
        cluster.append(0, &format!("state_disk: {}/disk\n", self.0.path().display()));
        let cluster = cluster.form();
        cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
        put_secret(&cluster);
        cluster
    }
}

impl Drop for BackedUpDisk {
    fn drop(&mut self) {
        let _nothing_more_can_be_done =
            Command::new("umount").arg("-l").arg(self.0.path().join("disk")).status();
    }
}

fn write_random(path: &Path, bytes: u64) {
    io::copy(&mut File::open("/dev/urandom").unwrap().take(bytes), &mut File::create(path).unwrap()).unwrap();
}

fn assert_one_moment(restored: &Path) {
    let table = fs::read(restored.join("table")).unwrap();
    let read = |at: usize| u64::from_le_bytes(table[at..at + 8].try_into().unwrap());
    let find_least = |prefix: &str| {
        let names = restored.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
        names.filter_map(|name| name.to_str()?.strip_prefix(prefix)?.parse::<u64>().ok()).min().unwrap()
    };
    let counts =
        [read(0), find_least("file-"), find_least("folder-"), find_least("log-"), read(table.len() - 8)];
    assert!(counts.iter().rev().is_sorted() && counts[0] <= counts[4] + 1, "{counts:?}");
    assert_eq!(fs::read_to_string(restored.join(format!("folder-{}/inside", counts[2]))).unwrap(), "kept\n");
}

fn back_up_a_full_disk(megabytes: u64, quiet_files: u64, backups: usize) {
    let disk = BackedUpDisk::new(megabytes);
    let storage = disk.0.path();
    let repository = format!("{}/db.0", storage.display());
    copy_empty_repository(Path::new(&repository));
    let cluster = disk.form_cluster();
    let space = rustix::fs::statvfs(storage.join("disk")).unwrap();
    let bytes = space.f_blocks * space.f_frsize * 7 / 10;
    let deploy = |backup: serde_json::Value| {
        let spec = json!({"command": ["python3", "-c", WRITER, (bytes / 20).to_string()]});
        cluster.deploy(
            0,
            &json!({"name": "db", "state": {"dir": "data", "backup": backup}, "spec": spec}).to_string(),
        );
    };
    deploy(json!(null));
    let live = cluster.data(0).join("instances/db.0/data");
    await_file(&live.join("ready"), "yes\n");
    let mut quiet = "quiet[0]".to_owned();
    fs::create_dir(live.join(&quiet)).unwrap();
    fs::write(live.join(&quiet).join("note"), "00").unwrap();
    for number in 0..quiet_files {
        write_random(&live.join(&quiet).join(number.to_string()), bytes * 19 / 20 / quiet_files);
    }
    // A device would fail the backup, if the excluded folder were looked at.
    run_to_success(
        Command::new("sh").current_dir(&live).args(["-c", "mkdir cache && mknod cache/null c 1 3"]),
    );
    deploy(json!({"repository": storage, "schedule": "@yearly", "keep": 4, "exclude": ["cache"]}));
    await_first_backup(&cluster, "db/0");
    for round in 1..=backups {
        if round % 2 == 0 {
            let renamed = format!("quiet[{round}]");
            fs::rename(live.join(&quiet), live.join(&renamed)).unwrap();
            quiet = renamed;
        }
        // By its size and its time of modification, this file has not changed.
        let note = File::options().write(true).open(live.join(&quiet).join("note")).unwrap();
        let modified = note.metadata().unwrap().modified().unwrap();
        note.write_all_at(format!("{round:02}").as_bytes(), 0).unwrap();
        note.set_modified(modified).unwrap();
        let seconds = measure_seconds(|| drop(cluster.expect_text("backups db --now", "made the backup")));
        println!("backup {round} of {} MiB with {quiet_files} quiet files: {seconds:.1} s", bytes / MIB);

        let target = tempfile::tempdir_in(storage).unwrap();
        run_restic(&repository, &["restore", "latest", "--target", target.path().to_str().unwrap()]);
        let restored = target.path().join("state");
        assert_one_moment(&restored);
        run_to_success(Command::new("diff").arg("-rq").arg(live.join(&quiet)).arg(restored.join(&quiet)));
        assert_eq!(restored.join("cache").read_dir().unwrap().count(), 0);
    }
}

#[test]
fn data_that_fill_most_of_a_disk_get_backups_of_one_moment() {
    back_up_a_full_disk(192, 1, 2);
}

#[test]
#[ignore = "long: tests/long.sh tight-backups"]
fn all_backups_of_a_disk_that_is_mostly_full_show_one_moment() {
    for quiet_files in [1, 3_000] {
        back_up_a_full_disk(512, quiet_files, size_from("QUORATE_BACKUPS", 10));
    }
}

const ALBUM: &str = r#"name: album
x-quorate: {backup: {repository: "STORAGE", schedule: "@yearly"}}
services:
  web:
    image: IMAGE
    pull_policy: never
    init: true
    network_mode: none
    volumes: ["./photos:/data", "./index:/index"]
    command: sleep 999
"#;

#[test]
#[ignore = "long: tests/long.sh tight-backups"]
fn own_folders_that_do_not_fit_on_the_state_disk_are_read_in_place_and_an_exchange_is_seen() {
    let disk = BackedUpDisk::new(192);
    let storage = disk.0.path();
    let repository = format!("{}/album.stack.0", storage.display());
    copy_empty_repository(Path::new(&repository));
    let image = make_image(storage, "album");
    let cluster = disk.form_cluster();
    let project = storage.join("disk/album");
    let photos = project.join("photos");
    for name in ["left", "right"] {
        fs::create_dir_all(photos.join(name)).unwrap();
        let note = photos.join(name).join("note");
        fs::write(&note, format!("{name:5}")).unwrap();
        File::open(note).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    write_random(&photos.join("film"), 100 * MIB);
    fs::write(project.join("index"), "listed").unwrap();
    let file = project.join("compose.yaml");
    fs::write(&file, ALBUM.replace("IMAGE", &image.0).replace("STORAGE", storage.to_str().unwrap())).unwrap();
    cluster.await_success(&format!("deploy -f {} --wait", file.display()));
    await_first_backup(&cluster, "album.stack/0");

    // Each path then has another file with the same size and time of modification.
    for (from, to) in [("left", "spare"), ("right", "left"), ("spare", "right")] {
        fs::rename(photos.join(from), photos.join(to)).unwrap();
    }
    cluster.expect_text("backups album --now", "made the backup");
    let target = storage.join("restored");
    run_restic(&repository, &["restore", "latest", "--target", target.to_str().unwrap()]);
    let restored =
        Vec::from_iter(target.join("folders").read_dir().unwrap().map(|entry| entry.unwrap().path()));
    assert_eq!(restored.len(), 2, "{restored:?}");
    for path in restored {
        let live = project.join(if path.is_dir() { "photos" } else { "index" });
        run_to_success(Command::new("diff").arg("-rq").arg(live).arg(path));
    }
}

/// The container notes the host's uptime when it starts and when it is told to stop.
const PROJECT: &str = r#"name: shop
x-quorate: {backup: {repository: "STORAGE", schedule: "@yearly"}}
services:
  db:
    image: IMAGE
    pull_policy: never
    network_mode: none
    volumes: ["rows:/data", "files:/files"]
    command: sh -c 'note() { read at rest < /proc/uptime; echo $$at > /files/$$1; }; trap "note stopped; exit" TERM; note started; echo row > /data/row; sleep 99999 & wait'
volumes: {rows: {}, files: {}}
"#;

fn measure_seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

#[test]
#[ignore = "long: tests/long.sh large-backups"]
fn timed_a_second_backup_beside_plain_restic_and_a_restore_beside_a_restart() {
    let megabytes: u64 = std::env::var("QUORATE_MEGABYTES").map_or(5_120, |text| text.parse().unwrap());
    let disk = BackedUpDisk::new(megabytes * 3 / 2 + 256);
    let storage = disk.0.path();
    let image = make_image(storage, "large");
    let cluster = disk.form_cluster();
    cluster.write_text(
        "compose.yaml",
        &PROJECT.replace("IMAGE", &image.0).replace("STORAGE", storage.to_str().unwrap()),
    );
    cluster.await_success("deploy -f compose.yaml --wait");
    await_first_backup(&cluster, "shop.stack/0");
    let files = cluster.data(0).join("instances/shop.stack.0/volumes/files").canonicalize().unwrap();
    // A smaller run has fewer files of the same size, so that replacing one is the same work.
    let size = 5_120 * MIB / 100;
    let paths = Vec::from_iter((0..megabytes * MIB / size).map(|number| files.join(number.to_string())));
    paths.iter().for_each(|path| write_random(path, size));
    let plain = format!("{}/plain", storage.display());
    run_to_success(&mut restic_command(&plain, &["init"]));
    let compare = |what: &str| {
        rustix::fs::syncfs(File::open(&files).unwrap()).unwrap();
        let theirs = measure_seconds(|| {
            run_to_success(restic_command(&plain, &["backup", "--quiet"]).arg(&files));
        });
        let ours = measure_seconds(|| drop(cluster.expect_text("backups shop --now", "made the backup")));
        println!("{what}: {ours:.1} s beside {theirs:.1} s of plain restic, a ratio of {:.2}", ours / theirs);
        ours / theirs
    };
    compare("the first backup");
    write_random(&paths[0], size);
    let replaced = compare(&format!("1 of {} files replaced", paths.len()));
    for path in &paths {
        let mut file = File::options().write(true).open(path).unwrap();
        io::copy(&mut File::open("/dev/urandom").unwrap().take(size / 100), &mut file).unwrap();
    }
    let edited = compare("1 % of each file changed");

    let read_time = |name: &str| fs::read_to_string(files.join(name)).ok()?.trim().parse::<f64>().ok();
    let [restart, restore] = ["restart shop", "state shop --restore latest --volume rows --confirm shop"]
        .map(|line| {
            let before = read_time("started").unwrap();
            cluster.expect_text(&format!("{line} --wait"), "");
            let started = quorate_rig::wait::await_some("the container starts again", || {
                read_time("started").filter(|at| *at > before).ok_or_else(|| "it has not".to_owned())
            });
            started - read_time("stopped").filter(|at| *at > before).unwrap()
        });
    println!(
        "a restore of the small volume stops the stack for {restore:.1} s, and a restart for {restart:.1} s"
    );
    assert!(restore <= restart + 2.0, "the restore stops the stack for too long");
    assert!(replaced <= 2.0 && edited <= 2.0, "the ratios are {replaced:.2} and {edited:.2}");
}

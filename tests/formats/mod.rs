//! Compares Quorate's parsing of archives, `.env` files and schedules with the programs that define those formats. The
//! scripts in this folder generate random cases from `QUORATE_SEED`, and print each case with the other program's
//! result as a line of JSON.

mod imports;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_assets::archive::{inspect_archive, pack_path, unpack_archive};
use quorate_model::env_file::{EnvSyntax, Variables};
use quorate_model::job::{Timetable, check_schedule, notes_on_schedule};
use quorate_model::spec::JobPolicy;
use quorate_model::units::WallMs;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::foreign::{find_part, project_file, run_to_success, size_from};

fn draw_cases<T: DeserializeOwned>(script: &str, count: usize, folder: &Path) -> Vec<T> {
    let mut python = Command::new(find_part("formats").join("python"));
    python.current_dir(folder).arg(project_file("tests/formats").join(script));
    python.args([size_from("QUORATE_SEED", 1), count].map(|number| number.to_string()));
    let cases = Vec::from_iter(
        run_to_success(&mut python).lines().map(|line| serde_json::from_str(line).expect(line)),
    );
    assert_eq!(cases.len(), count);
    cases
}

/// Returns the type, mode and content of everything below a folder, and the link count of each file.
fn describe_tree(top: &Path) -> BTreeMap<PathBuf, String> {
    let mut tree = BTreeMap::new();
    let mut pending = vec![top.to_owned()];
    while let Some(folder) = pending.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let about = fs::symlink_metadata(&path).unwrap();
            let content = if about.is_file() {
                format!("{:x} x{}", xxh3_64(&fs::read(&path).unwrap()), about.nlink())
            } else {
                format!("{:?}", fs::read_link(&path).ok())
            };
            tree.insert(path.strip_prefix(top).unwrap().to_owned(), format!("{:o} {content}", about.mode()));
            pending.extend(about.is_dir().then_some(path));
        }
    }
    tree
}

#[test]
fn drawn_archives_unpack_to_the_tree_that_tar_gives_or_are_refused_with_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let cases: Vec<(PathBuf, String, Option<String>)> = draw_cases("trees.py", 300, folder.path());
    let mut wrong = Vec::new();
    for (archive, command, cause) in &cases {
        let mut stored = Vec::new();
        let unpacked = archive.with_file_name("unpacked");
        let outcome = pack_path(archive, &mut stored)
            .and_then(|_| inspect_archive(&stored[..]))
            .and_then(|_| unpack_archive(&stored[..], &unpacked));
        match (outcome.map_err(|error| format!("{error:#}")), cause) {
            (Err(error), Some(cause)) if error.contains(cause) => {}
            (Ok(()), None) => {
                let [own, theirs] =
                    [unpacked, archive.with_file_name("expected")].map(|it| describe_tree(&it));
                let differing =
                    own.keys().chain(theirs.keys()).find(|path| own.get(*path) != theirs.get(*path));
                wrong.extend(
                    differing.map(|it| {
                        format!("{command}: {it:?} is {:?}, not {:?}", own.get(it), theirs.get(it))
                    }),
                );
            }
            (outcome, cause) => wrong.push(format!("{command}: {outcome:?}, not {cause:?}")),
        }
    }
    run_to_success(Command::new("chmod").args(["-R", "u+w"]).arg(folder.path()));
    let refused = cases.iter().filter(|case| case.2.is_some()).count();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    println!("{} equal, {refused} refused with their cause", cases.len() - refused);
}

#[test]
fn drawn_env_files_give_what_python_dotenv_gives_or_the_difference_is_told() {
    let cases: Vec<(String, bool, Option<Variables>)> = draw_cases("env_files.py", 1_000, Path::new("."));
    let [mut equal, mut told, mut refused] = [0; 3];
    for (text, is_undisputed, theirs) in cases {
        let syntax = EnvSyntax::choose(text.as_bytes(), true);
        let own = syntax.parse(text.as_bytes());
        let notes = syntax.list_notes(text.as_bytes());
        if is_undisputed {
            assert_eq!((own.as_ref().ok(), &notes[..]), (theirs.as_ref(), &[][..]), "{text:?}");
        }
        match own {
            Ok(own) if Some(&own) == theirs.as_ref() => equal += 1,
            Ok(_) if !notes.is_empty() => told += 1,
            Err(error) if error.starts_with("line ") && theirs.is_none() => refused += 1,
            own => panic!("{text:?} gives {own:?}, not {theirs:?}"),
        }
    }
    println!("{equal} equal, {told} told, {refused} refused");
    assert!(equal > 600 && told > 0 && refused > 0);
}

#[test]
fn drawn_schedules_have_the_times_of_debians_cron_or_the_difference_is_told() {
    type ZoneTimes = (String, u64, Vec<u64>);
    let cases: Vec<(String, [ZoneTimes; 3])> = draw_cases("schedules.py", 1_000, Path::new("."));
    let [mut equal, mut told, mut refused] = [0; 3];
    let mut wrong = Vec::new();
    for (schedule, zones) in cases {
        for (zone, after, theirs) in zones {
            let list_times = |schedule: String| {
                let policy =
                    JobPolicy { schedules: vec![schedule], time_zone: zone.clone(), ..JobPolicy::default() };
                let table = Timetable::of_job(&"job".parse().unwrap(), &policy);
                Vec::from_iter(
                    table.times_after(WallMs(after * 1_000)).take(theirs.len().max(1)).map(|at| at.0 / 1_000),
                )
            };
            let (start, weekday) = schedule.rsplit_once(' ').unwrap();
            let names_remedy = notes_on_schedule(&schedule, &zone).concat().contains(&format!("+{weekday}"));
            match check_schedule(&schedule, &zone).map(|()| list_times(schedule.clone())) {
                Ok(own) if own == theirs => equal += 1,
                Ok(_) if names_remedy && list_times(format!("{start} +{weekday}")) == theirs => told += 1,
                Err(_) if theirs.is_empty() => refused += 1,
                own => wrong.push(format!("{schedule} in {zone} after {after}: {own:?}, not {theirs:?}")),
            }
        }
    }
    println!("{equal} equal, {told} equal after the note's remedy, {refused} refused by both");
    assert!(wrong.is_empty() && equal > 2_000, "{}", wrong.join("\n"));
}

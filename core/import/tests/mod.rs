//! Tests the importers. `tests/formats` also compares their results with the real Compose and cron.

mod archives;
mod compose;
mod copies;
mod crontab;
mod database;
mod failover;
mod folder_volumes;
mod own_folders;
mod references;
mod refusals;
mod releases;
mod restriction;
mod roles;
mod unit;
mod volumes;

use crate::{ForeignFormat, HostFile, ImportHost, ImportOptions, Imported, InputFile, Remark, import_files};

/// The files of a project, by path below `/srv/shop`. The first file is the one to import.
struct ProjectFolder<'a>(&'a [(&'a str, &'a str)]);

impl ImportHost for ProjectFolder<'_> {
    fn read_file(&self, path: &str, _: usize) -> Result<Option<HostFile>, String> {
        let found = self.0.iter().find(|(name, _)| path.strip_prefix("/srv/shop/") == Some(name));
        let mode = if path.ends_with(".sh") { 0o755 } else { 0o644 };
        Ok(found.map(|(_, text)| HostFile { bytes: text.as_bytes().into(), mode }))
    }

    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let inside =
            self.0.iter().filter(|(name, _)| format!("/srv/shop/{name}").starts_with(&format!("{path}/")));
        let packed = String::from_iter(inside.map(|(name, text)| format!("{name}={text}")));
        Ok((!packed.is_empty()).then(|| packed.into_bytes()))
    }

    fn is_missing(&self, path: &str) -> bool {
        matches!(self.read_file(path, 0), Ok(None)) && matches!(self.pack_folder(path), Ok(None))
    }

    fn is_same_file(&self, one: &str, other: &str) -> bool {
        one == other
    }

    /// A file whose text begins with an arrow stands for a link.
    fn find_real_path(&self, path: &str) -> Option<String> {
        let found = self.0.iter().find(|(name, _)| path.strip_prefix("/srv/shop/") == Some(name));
        Some(found.and_then(|(_, text)| text.strip_prefix("-> ")).unwrap_or(path).to_owned())
    }

    fn list_names(&self, folder: &str) -> Result<Vec<String>, String> {
        let paths = self.0.iter().map(|(name, _)| format!("/srv/shop/{name}"));
        Ok(paths.filter_map(|path| Some(path.strip_prefix(folder)?.to_owned())).collect())
    }

    fn find_home(&self, account: &str) -> Option<String> {
        (account == "ann").then(|| "/home/ann".to_owned())
    }
}

fn default_options() -> ImportOptions {
    ImportOptions { local_node: "n1".into(), user: Some("ann".into()), ..ImportOptions::default() }
}

fn describe(remarks: &[Remark]) -> String {
    Vec::from_iter(remarks.iter().map(|remark| format!("{}, {remark}", remark.file))).join("\n")
}

fn try_import(files: &[(&str, &str)], options: &ImportOptions) -> Result<Imported, String> {
    let file = InputFile { path: format!("/srv/shop/{}", files[0].0), text: files[0].1.to_owned() };
    let format = ForeignFormat::detect(&file).ok_or("no format")?;
    import_files(format, &[file], options, Some(&ProjectFolder(files))).map_err(|errors| describe(&errors))
}

#[track_caller]
fn import(files: &[(&str, &str)]) -> Imported {
    try_import(files, &default_options()).unwrap()
}

#[track_caller]
fn refuse(text: &str) -> String {
    try_import(&[("file", text)], &default_options()).map(|imported| imported.text).unwrap_err()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

const SAMPLES: [&str; 3] = [
    "services:\n  web:\n    image: web:${TAG:-1}\n    command: a 'b c'\n    ports:\n      - 80-81:80-81\n",
    "A=\"b\"\n5  4  * * * root /bin/date +\\%F\n",
    "[Service]\nEnvironment=\"A=b c\"\nExecStart=/bin/web \\\n  ${A} %n\n",
];

#[test]
fn files_as_people_save_them_give_the_same_services() {
    for text in SAMPLES {
        let clean = import(&[("file", text)]).services;
        let saved = [
            format!("\u{feff}{}", text.replace('\n', "\r\n")),
            text.replace('\n', "\r"),
            text.replace("  ", "\t"),
            format!("\n# note\n{}", text.trim_end()),
        ];
        for variant in saved {
            assert_eq!(import(&[("file", &variant)]).services, clean, "{variant:?}");
        }
    }
    assert_has(&refuse("services:\n  web:\n\timage: web\n"), &["not with tabs"]);
}

#[test]
fn a_damaged_file_gives_services_or_a_line() {
    for text in SAMPLES {
        for (at, mark) in
            (0..text.len()).flat_map(|at| "é$\\\"'{}:%\n\0-".chars().map(move |mark| (at, mark)))
        {
            let damaged = format!("{}{mark}{}", &text[..at], &text[at + 1..]);
            match try_import(&[("file", &damaged), (".env", &damaged[at..])], &default_options()) {
                Ok(imported) => assert!(!imported.services.is_empty(), "{damaged:?}"),
                Err(why) => {
                    assert!(why == "no format" || why.starts_with("/srv/shop/"), "{damaged:?}: {why}");
                }
            }
        }
    }
}

#[test]
fn a_service_file_is_not_taken_for_another_format() {
    for text in [
        "name: services\nlabels:\n  services: a",
        "[{name: a}]",
        "- name: a",
        "job: a\nschedule: '* * * * * x'",
    ] {
        assert_eq!(refuse(text), "no format");
    }
}

//! The names, accounts and settings of imported jobs.

use super::{assert_has, default_options, describe, import, refuse, try_import};
use crate::ImportOptions;

#[test]
fn a_deployed_job_keeps_its_name() {
    let before = import(&[("night", "@daily backup a\n@daily backup b")]);
    let options = ImportOptions { deployed: before.services, ..default_options() };
    let after =
        try_import(&[("night", "@reboot a\n@daily backup b\n@daily ruby mail.rb")], &options).unwrap();
    let names = Vec::from_iter(after.services.iter().map(|spec| spec.name.as_str()));
    assert_eq!(names, ["night-backup-2", "night-mail"]);
    assert_has(&describe(&after.notes), &["line 1: @reboot"]);
}

#[test]
fn removing_a_line_does_not_leave_its_neighbour_running_twice() {
    let before = import(&[("night", "@daily backup a\n@daily backup b")]);
    let refusal = import(&[("night", "@daily backup b")]).compare_with(before.services.iter()).unwrap_err();
    assert_has(&refusal, &["quorate delete night-backup-2"]);
}

#[test]
fn a_setting_applies_to_the_lines_after_it() {
    let text = "@daily cd /srv && nice -n 5 ./backup.sh\nMAILTO=ops\nCRON_TZ=Asia/Tokyo\nSHELL=/bin/bash\n0 3 */2 * 1 backup &";
    let imported = import(&[("night.cron", text)]);
    let (first, second) = imported.text.split_once("---").unwrap();
    assert_has(
        first,
        &[
            "job: night-backup\n",
            "time_zone: UTC",
            "[/bin/sh,",
            "user: ann",
            "working_dir: /home/ann",
            "missed: skip",
        ],
    );
    assert_has(
        second,
        &[
            "job: night-backup-2",
            "time_zone: Asia/Tokyo",
            "[/bin/bash,",
            "0 3 */2 * +1",
            r"backup &\ncode=$?; wait",
        ],
    );
    assert_has(&describe(&imported.notes), &["once in the whole cluster", "line 2: MAILTO: no mail"]);
}

#[test]
fn the_place_of_a_file_tells_whether_it_names_accounts() {
    let line = "0 * * * * ann report";
    assert_has(&import(&[("cron.d/a", line)]).text, &["report]", "user: ann"]);
    assert_has(&import(&[("spool/cron/bob", line)]).text, &["\"ann report\"", "user: bob"]);
    assert_has(&describe(&import(&[("copy", line)]).notes), &["--from cron.d"]);
}

#[test]
fn a_line_that_would_do_something_else_is_refused() {
    for (line, words) in
        [("@daily date +%F", r"write \%"), ("61 * * * * a", "0 to 59"), ("* * * * *", "no command")]
    {
        assert_has(&refuse(&format!("@daily a\n{line}")), &["line 2: ", words]);
    }
    assert_has(&refuse(&"@daily a\n".repeat(1_001)), &["line 1001: "]);
}

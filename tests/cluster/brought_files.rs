//! Archives, `.env` files, schedules and scripts that were made for other tools, on a real node.

use quorate_rig::wait::await_some;

use crate::cluster::foreign::find_part;
use crate::cluster::rig::Cluster;
use crate::cluster::standard_streams::run_shell;

/// Runs lines of bash, and checks the exit code and output of each. `deploy` takes the lines of a service file.
fn expect_lines(cluster: &Cluster, lines: &[(&str, i32, &str)]) {
    let wrong = Vec::from_iter(lines.iter().filter_map(|(line, code, words)| {
        let (ended, said) =
            run_shell(cluster, &format!(r#"deploy() {{ printf '%s\n' "$@" | q deploy -f -; }}; {line}"#));
        (ended != *code || !said.contains(words)).then(|| format!("{line}: exit code {ended}: {said}"))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn archives_are_unpacked_or_refused_with_their_cause() {
    find_part("formats");
    let cluster = Cluster::formed(1);
    cluster.write_text(
        "app/bin/run",
        "#!/bin/sh\necho mode $(stat -c %a bin), files $(ls bin).\ntouch bin/litter\n",
    );
    cluster.write_text(
        "windows.py",
        r"import zipfile
entry = zipfile.ZipInfo('bin\\run')
entry.create_system = 0
with zipfile.ZipFile('windows.zip', 'w') as archive:
    archive.writestr(entry, open('app/bin/run').read())",
    );
    let run = "deploy 'job: app' 'artifact: app' 'spec: {command: [bin/run]}'; q job run app --wait";
    let clean = "mode 755, files run.";
    expect_lines(
        &cluster,
        &[
            (
                "tar czf a.tgz -C app bin/run; q publish a.tgz --name app | grep $(sha256sum a.tgz | cut -c-12)",
                0,
                "app@1",
            ),
            (run, 0, clean),
            (run, 0, clean),
            ("python3 windows.py; cat windows.zip | q publish - --name app", 0, "app@2"),
            (run, 0, clean),
            ("gzip <a.tgz >twice.tgz; q publish twice.tgz --name same", 0, "published same@1"),
            ("zcat a.tgz | pzstd >a.tar.zst; q publish a.tar.zst --name same", 0, "unchanged"),
            ("zcat a.tgz | split -b 600 --filter=xz >a.txz; q publish a.txz --name same", 0, "unchanged"),
            ("gzip <app/bin/run >run.gz; q publish run.gz --name x", 0, "is not unpacked"),
            ("touch app/._bin; tar c -C app . | q publish - --name x", 0, "COPYFILE_DISABLE"),
            ("cat a.tgz a.tgz | q publish - --name x", 0, "tar -A"),
            ("tar c --label one app | q publish - --name x", 6, "volume label"),
            (
                r#"sed "s/read())/read(), zipfile.ZIP_BZIP2)/; s/windows/b/" windows.py | python3; q publish b.zip --name x"#,
                6,
                "Deflate",
            ),
            ("bsdtar cjf a.tbz2 app; q publish a.tbz2 --name x", 6, "bzip2 -dc"),
            ("echo '<html>' >page.zip; q publish page.zip --name x", 6, "error page"),
            ("zcat a.tgz >cut.tar; truncate -s 1024 cut.tar; q publish cut.tar --name x", 6, "cut short"),
            ("gzip <cut.tar | q publish - --name x", 0, "check that no file was left out"),
            ("(head -c -4 a.tar.zst; printf 1234) | q publish - --name x", 6, "checksum"),
            ("LC_ALL=C sed s/litter/letter/ windows.zip | q publish - --name x", 6, "is damaged"),
        ],
    );
}

#[test]
fn variables_reach_a_job_and_the_deploy_names_what_is_disputed_or_overridden() {
    let cluster = Cluster::formed(1);
    cluster.write_text(
        ".env",
        "N=x\nA=\"${N}\\t\\r\\n.\"\nB='it\\'s'\nC=pa$hush\nD=1\nPORT=3000\nQUORATE_NODE=mine\n",
    );
    cluster.write_text(
        "job.yaml",
        "job: show\nconfigs: [{name: vars, as: env}]\nspec: {command: [sh, -c, 'printenv A B C D | od -An -c | tr -d \" \\n\"; echo'], environment: {D: '2'}}",
    );
    expect_lines(
        &cluster,
        &[
            ("q config put .env -f .env || true", 0, "such as app.env"),
            ("q config put vars -f .env --secret", 0, "line 4: $NAME"),
            ("q plan -f job.yaml", 0, "line 4: $NAME"),
            ("q deploy -f job.yaml", 0, "spec.environment overrides D of the configuration vars"),
            ("q deploy -f job.yaml 2>&1 | grep -c hush", 1, "0"),
            ("q plan -f job.yaml", 0, "QUORATE_NODE of the configuration vars is overridden"),
            ("sed 's/spec: {/&port: 8080, /' job.yaml | q plan -f -", 0, "overrides the service's port"),
            ("q job run show --wait", 0, r"x\t\r\n.\nit's\npa$hush\n2\n"),
        ],
    );
}

#[test]
fn schedules_of_other_tools_are_understood_or_explained() {
    expect_lines(
        &Cluster::formed(1),
        &[
            ("QUORATE_DATA_DIR=/nowhere q job next '30 2 * * * /bin/backup'", 0, "02:30:00"),
            ("q job next '0 0 9 ? * 2-6'", 0, "write MON-FRI"),
            (r"printf 'job: a\nschedule: 0 3 * * * /bin/true' | q check -", 0, "runs 0 3 * * *, next at"),
            (r"deploy 'job: a' 'schedule: 0 3 */1 * MON date -ud @0 +in-\%Y'", 0, "+MON"),
            ("q job run a --wait", 0, "in-1970"),
            (r"deploy 'job: b' 'spec: {command: [date, +\%F]}'", 0, "only cron removes"),
            (
                "deploy 'job: b' 'schedule: at 2099-01-31 09:00[Asia/Tokyo]' 'spec: {command: [date]}'",
                2,
                "CRON_TZ=Asia/Tokyo",
            ),
        ],
    );
}

#[test]
fn a_job_keeps_its_last_output_and_says_what_was_killed() {
    expect_lines(
        &Cluster::formed(1),
        &[
            (
                r#"deploy 'job: a' 'spec: {command: [bash, -c, "exec > >(sleep 0.3; cat); echo result"]}'"#,
                0,
                "",
            ),
            ("q job run a --wait", 0, "result"),
            (
                r#"deploy 'job: b' 'spec: {command: [sh, -c, "sleep 1000 &"]}'; q job run b --wait"#,
                0,
                "which were killed",
            ),
            (
                r#"deploy 'job: c' 'spec: {command: [sh, -c, "test $QUORATE_RUN = 2"]}'; q job run c --wait"#,
                1,
                "failed",
            ),
            ("q job run c --wait 2>/dev/null; q why c", 0, "run 2 succeeded"),
        ],
    );
}

#[test]
fn a_job_waits_for_the_rollout_of_its_group_and_goes_back_with_it() {
    let cluster = Cluster::formed(1);
    cluster.write_text(
        "shop.yaml",
        "group: shop\n---\njob: nightly\nartifact: shop\nspec: {command: [cat, word]}\n---\nname: web\nartifact: shop\n\
         health: {min_uptime: 1s}\nupdate: {approve: by_hand, healthy_for: 0s}\n\
         spec: {command: [sh, -c, 'grep -qv bad word && exec sleep 1000']}\n",
    );
    let deploy = |word: &str, said: &str| {
        cluster.write_text("build/word", &format!("{word}\n"));
        cluster.expect_text("publish build --name shop", "published");
        cluster.expect_text("deploy -f shop.yaml", said);
    };
    let expect_run = |word: &str| cluster.expect_text("job run nightly --wait", word);
    deploy("first", "deployed");
    cluster.running(0, "web", 1);

    deploy("second", "nightly runs version 1 until");
    // A deploy between the old instance and the new one would find nothing to roll out.
    await_some("the second version is placed", || {
        let rows = cluster.instances(0, "web")?;
        let is_placed = rows.iter().any(|row| row["version"] == 2 && row["pid"].is_u64());
        if is_placed { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    deploy("third", "nightly runs version 1 until");
    expect_run("first");
    cluster.await_text("why nightly", "rollout promote nightly");
    cluster.expect_failure("unpublish shop@1", "uses shop");
    cluster.expect_text("rollout promote web", "web");
    cluster.await_text("events", "new attempts use its newest version");
    expect_run("third");

    deploy("bad", "deployed");
    cluster.await_text("why nightly", "web of its group went back");
    expect_run("third");

    cluster.expect_text("restart web --wait", "web");
    deploy("fourth", "rollout promote nightly");
    cluster.expect_text("rollout promote nightly", "nightly");
    expect_run("fourth");
    cluster.expect_text("rollout undo web", "web");
    expect_run("third");
}

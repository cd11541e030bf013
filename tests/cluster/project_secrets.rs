//! A marker goes through each source of secrets into each key that keeps it secret, and must appear nowhere else.

use std::fs;

use crate::cluster::container::require_engine;
use crate::cluster::data_backups::containers::make_image;
use crate::cluster::rig::Cluster;
use crate::cluster::standard_streams::run_shell;

/// Every secret value begins with this.
const MARKER: &str = "m4rker";
const VARIABLES: [&str; 13] = [
    "ENTRY", "WORD", "LINE", "MAP", "LIST", "PASSED", "LABEL", "CHECK", "CONTENT", "FILE", "USER", "FOLDER",
    "ARGUMENT",
];
/// A build that prints its arguments, and fails so that it leaves no image.
const BUILD: &str = r#"
name: marked
services:
  web:
    build:
      dockerfile_inline: "FROM IMAGE\nARG A WEB_PASSED\nRUN echo got $$A $$WEB_PASSED ${WEB_WORD}; false"
      args: [A=$WEB_ARGUMENT, WEB_PASSED]
      labels: {key: $WEB_LABEL}
      network: none
"#;
/// Writes all that the container got into `/got`. `SOURCE` begins the names of the variables.
const SERVICE: &str = r#"
services:
  NAME:
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    network_mode: none
    user: $SOURCE_USER
    working_dir: /srv/$SOURCE_FOLDER
    entrypoint:
      - sh
      - -c
      - 'test $$CODE != bad && { echo $$0 "$$@"; pwd; id -gn; env; cat /content /run/secrets/*; } >/new && mv /new /got && exec sleep 1000'
      - --entry=${SOURCE_ENTRY}
    command: --word ${SOURCE_WORD} ${SOURCE_LINE}
    env_file: NAME.vars
    environment: [CODE=RELEASE, 'MAP=db://a:${SOURCE_MAP:?}@RELEASE', SOURCE_PASSED]
    labels: ['key=${SOURCE_LABEL:-none}', 'list=$SOURCE_LIST']
    healthcheck: {test: 'grep -q -- "${SOURCE_WORD}" /got && test -n "${SOURCE_CHECK}"', interval: 1s}
    configs: [{source: NAME-content, target: /content}]
    secrets: [NAME-variable, NAME-file]
configs:
  NAME-content: {content: 'password ${SOURCE_CONTENT}'}
secrets:
  NAME-variable: {environment: SOURCE_FILE}
  NAME-file: {file: NAME.key}
"#;
const READINGS: [&str; 17] = [
    "status",
    "events",
    "get services -o json",
    "instances -o json",
    "describe marked-web",
    "describe pod marked-part/0",
    "why marked-web",
    "versions marked",
    "versions marked -o json",
    "versions marked --show 1",
    "versions marked --diff 1",
    "versions marked-web -o json",
    "versions marked-part --show",
    "configs",
    "config vars marked",
    "rollback marked --to 1 --dry-run",
    "rollback marked --to 1 --with-values --dry-run",
];

struct MarkedProject {
    cluster: Cluster,
    image: String,
}

impl MarkedProject {
    /// `web` gets its variables from the stored file, and `part` from the `.env` of an included project.
    fn write(&self, code: &str, generation: &str) {
        for (name, folder, top, env) in [
            ("web", "repo", "name: marked\ninclude: [part/compose.yaml]", "stored.env"),
            ("part", "repo/part", "", "repo/part/.env"),
        ] {
            let source = name.to_uppercase();
            let text = SERVICE.replace("NAME", name).replace("SOURCE", &source).replace("RELEASE", code);
            let write = |path: &str, text: &str| self.cluster.write_text(path, text);
            let mark = |key: &str| format!("{MARKER}-{generation}-{name}-{key}");
            write(&format!("{folder}/compose.yaml"), &format!("{top}{}", text.replace("IMAGE", &self.image)));
            write(&format!("{folder}/{name}.vars"), &format!("LISTED={}\n", mark("LISTED")));
            write(&format!("{folder}/{name}.key"), &mark("KEY"));
            let lines = VARIABLES.map(|key| {
                format!("{source}_{key}='{}{}'\n", mark(key), if key == "LINE" { " two words" } else { "" })
            });
            write(env, &lines.concat());
        }
        self.run("q config put marked.env --secret -f stored.env", 0);
    }

    #[track_caller]
    fn search(&self, line: &str) -> (i32, String) {
        let (code, output) = run_shell(&self.cluster, line);
        assert!(!output.contains(MARKER), "{line}: {output}");
        (code, output)
    }

    #[track_caller]
    fn run(&self, line: &str, wanted: i32) -> String {
        let (code, output) = self.search(line);
        assert_eq!(code, wanted, "{line}: {output}");
        output
    }

    fn read_container(&self, name: &str) -> String {
        let pid = &self.cluster.running(0, &format!("marked-{name}"), 1)[0]["pid"];
        fs::read_to_string(format!("/proc/{pid}/root/got")).unwrap()
    }

    #[track_caller]
    fn assert_runs(&self, code: &str, generation: &str) {
        for name in ["web", "part"] {
            let got = self.read_container(name);
            let mark = |key: &str| format!("{MARKER}-{generation}-{name}-{key}");
            let words =
                format!("--entry={} --word {} {} two words\n", mark("ENTRY"), mark("WORD"), mark("LINE"));
            let others = ["PASSED", "CONTENT", "FILE", "LISTED", "KEY", "USER", "FOLDER"].map(mark);
            for part in others.into_iter().chain([words, format!("MAP=db://a:{}@{code}\n", mark("MAP"))]) {
                assert!(got.contains(&part), "{part} is not in:\n{got}");
            }
        }
    }

    fn read_as_every_role(&self) {
        let endpoint = format!("127.0.0.1:{}", self.cluster.members[0].grpc);
        for role in ["viewer", "operator"] {
            let call = format!("q --endpoint {endpoint} --secret-file {role}.token");
            assert!(self.run(&format!("{call} versions marked --show"), 0).contains("${WEB_WORD}"));
            for line in READINGS {
                self.search(&format!("{call} {line}"));
            }
        }
    }
}

#[test]
fn no_value_of_a_secret_is_shown_or_stored_and_a_rollback_revives_none() {
    require_engine();
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    // Each account is root with a group of its own, so the group shows which one a container has.
    let generations = ["old", "other", "new", "bad", "last"].into_iter();
    let accounts =
        generations.flat_map(|it| ["web", "part"].map(|name| format!("{MARKER}-{it}-{name}-USER")));
    let lines =
        accounts.zip(1..).map(|(name, id)| (format!("{name}:x:0:{id}::/:\n"), format!("{name}:x:{id}:\n")));
    let (users, groups): (String, String) = lines.collect();
    cluster.write_text("root/etc/passwd", &users);
    cluster.write_text("root/etc/group", &groups);
    let image = make_image(cluster.dir.path(), "marked");
    let project = MarkedProject { cluster, image: image.0.clone() };
    project.run("for role in viewer operator; do q token create $role --role $role >$role.token; done", 0);
    let from_admin = "tar -c -C repo . | q deploy - --wait";
    let from_ci = "tar -c -C repo . | q deploy - --wait --restrict-to marked";

    project.write("one", "old");
    project.run("tar -c -C repo . | q plan -", 0);
    project.run(from_admin, 0);
    project.assert_runs("one", "old");
    let labels = "docker inspect $(docker ps -q) | grep -c -e '\"key\": \"m4rker-old-.*-LABEL\"'";
    assert_eq!(project.run(labels, 0).trim(), "2");

    project.cluster.write_text("build/compose.yaml", &BUILD.replace("IMAGE", &project.image));
    let (code, said) = project.search("tar -c -C build . | q deploy -");
    assert!(code != 0 && said.contains("got ${WEB_ARGUMENT} ${WEB_PASSED} ${WEB_WORD}"), "{said}");

    // The key may not change a label, also by a value that it sends itself.
    project.write("one", "other");
    assert!(project.run(from_ci, 2).contains("remove labels of marked-part"));
    let drop_labels = "sed -i '/^    labels/d' repo/part/compose.yaml";
    project.run(&format!("{drop_labels}; {from_admin}"), 0);
    project.write("two", "new");
    project.run(&format!("{drop_labels}; {from_ci}"), 0);
    project.assert_runs("two", "new");

    project.run("sed -i 's/CODE=two/CODE=bad/' repo/compose.yaml", 0);
    project.run("sed s/-new-/-bad-/ stored.env | q config put marked.env --secret -f -", 0);
    project.run(from_ci, 1);
    // The release is held, because the image has a volume. Giving it up restores exactly what ran before.
    project.run("q rollback marked --wait", 0);
    project.assert_runs("two", "new");
    // The engine's own error quotes an account that the image lacks.
    let said = project.run("echo m4rker-unknown | q config set-var marked WEB_USER --wait", 1);
    assert!(said.contains("spec.user"), "{said}");
    project.run("q rollback marked --wait", 0);
    project.run("q config put marked.env --secret -f stored.env", 0);
    project.run("sed -i 's/^    init: true/    mem_limit: $WEB_MAP/' repo/compose.yaml", 0);
    assert!(project.run(from_ci, 2).contains("mem_limit"));

    let said = project.run("q rollback marked --to 1 --wait", 0);
    assert!(said.contains("keeps today's value of") && said.contains("--with-values"), "{said}");
    assert!(project.read_container("web").contains("MAP=db://a:m4rker-new-web-MAP@one"));
    assert!(
        !project.read_container("web").contains("-old-") && !project.read_container("part").contains("-old-")
    );
    assert!(project.run("q rollback marked --to 1", 0).contains("only values differ"));

    project.run("echo \"m4rker it's \\$set\" | q config set-var marked WEB_MAP --wait", 0);
    let got = project.read_container("web");
    assert!(got.contains("MAP=db://a:m4rker it's $set@one") && !got.contains("-old-"), "{got}");
    assert!(!project.read_container("part").contains("-old-"));
    let untouched = project.cluster.running(0, "marked-part", 1)[0]["pid"].clone();
    project.run("q config unset-var marked WEB_PASSED --wait", 0);
    assert_eq!(project.cluster.running(0, "marked-part", 1)[0]["pid"], untouched);
    assert!(!project.read_container("web").contains("WEB_PASSED"));
    let names = project.run("q config vars marked", 0);
    assert!(names.contains("WEB_MAP") && !names.contains("WEB_PASSED"), "{names}");

    project.run("q rollback marked --to 1 --with-values --wait", 0);
    project.assert_runs("one", "old");
    project.read_as_every_role();
    project.run("q audit; q bundle marked.bundle; q --replay marked.bundle get services -o json", 0);

    // The same files as a folder, with the variables in a file of any name.
    project.write("three", "last");
    project.run("q deploy repo --env-file stored.env --wait", 0);
    project.assert_runs("three", "last");

    // A node has the values only for as long as it runs the containers.
    project.run("q stop --group marked --wait; rm -r repo root stored.env", 0);
    quorate_rig::wait::await_some("no file of the node has a marker", || {
        let (_, files) = run_shell(&project.cluster, &format!("grep -rlas {MARKER} . || true"));
        if files.is_empty() { Ok(()) } else { Err(files) }
    });
}

/// A container with `KEY=bad` ends at once.
const PLAIN_PROJECT: &str = r#"
name: plain
services:
  web:
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    network_mode: none
    environment: {KEY: $KEY, A: '${A:-}', B: '${B:-}'}
    command: [sh, -c, 'test $$KEY != bad && echo CODE $$KEY $$A $$B >/new && mv /new /got && exec sleep 1000']
    healthcheck: {test: test CODE != two && test -e /got, interval: 1s, start_period: 5m}
"#;

#[test]
fn a_variable_is_set_in_the_release_that_runs_once_its_turn_has_come() {
    require_engine();
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    let image = make_image(cluster.dir.path(), "plain");
    let project = MarkedProject { cluster, image: image.0.clone() };
    let deploy = |code: &str, options: &str| {
        let text = PLAIN_PROJECT.replace("IMAGE", &project.image).replace("CODE", code);
        project.cluster.write_text("repo/compose.yaml", &text);
        project.run(&format!("tar -c -C repo . | q deploy - {options}"), 0);
    };
    let read_container = || {
        let pid = &project.cluster.running(0, "plain-web", 1)[0]["pid"];
        fs::read_to_string(format!("/proc/{pid}/root/got")).unwrap()
    };
    project.run("echo KEY=old | q config put plain.env --secret -f -", 0);
    deploy("one", "--wait");

    // The second release never becomes healthy, and is given up while the command waits for it.
    deploy("two", "");
    project.run(
        "echo new | q config set-var plain KEY --wait >set.log 2>&1 & \
         until grep -qs 'waiting for the end' set.log; do kill -0 $!; sleep 0.1; done; q rollback plain; wait $!",
        0,
    );
    assert_eq!(read_container(), "one new\n");

    project.run(
        "echo a | q config set-var plain A --wait & echo b | q config set-var plain B --wait; wait $!",
        0,
    );
    assert_eq!(read_container(), "one new a b\n");

    let said = project.run("printf 'KEY=next\\nA=a\\nC=c\\n' | q config put plain.env --secret -f -", 0);
    assert!(said.contains("lacks B,"), "{said}");
    let listed: serde_json::Value =
        serde_json::from_str(&project.run("q config vars plain -o json", 0)).unwrap();
    let pending = Vec::from_iter(listed["items"].as_array().unwrap().iter().map(|it| it["pending"].as_str()));
    assert_eq!(pending, [None, Some("removed"), Some("added"), Some("changed")]);
    assert!(project.run("q config set-var plain KEY m4rker", 2).contains("standard input"));
    project.run("q stop --group plain --wait", 0);
}

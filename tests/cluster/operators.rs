//! What an operator can make a node run, without and with the section `operators` in the node's file.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Output;

use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::rig::{Cluster, quorate, send};

/// Calls one node with an operator's token.
struct Operator {
    endpoint: String,
    folder: PathBuf,
}

impl Operator {
    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = quorate();
        command.args(["--endpoint", &self.endpoint, "--secret-file", "token"]).args(arguments);
        command.current_dir(&self.folder).output().unwrap()
    }

    /// Writes the file that the next command reads as `input`.
    fn with_input(&self, text: &str) -> &Self {
        fs::write(self.folder.join("input"), text).unwrap();
        self
    }

    #[track_caller]
    fn may(&self, line: &str) -> String {
        let output = self.run(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", all_text(&output));
        all_text(&output)
    }

    #[track_caller]
    fn is_denied(&self, line: &str, reason: &str) {
        let output = self.run(&line.split(' ').collect::<Vec<_>>());
        let said = all_text(&output);
        assert!(output.status.code() == Some(9) && said.contains(reason), "{line}: {said}");
    }
}

fn all_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Restarts the node with these accounts for operators, and waits until the cluster knows of rules.
fn allow_users(cluster: &mut Cluster, users: &str) {
    cluster.kill(0);
    let text = fs::read_to_string(cluster.file(0)).unwrap();
    let rest = text.split("operators:").next().unwrap();
    fs::write(cluster.file(0), format!("{rest}operators: {{users: [{users}]}}\n")).unwrap();
    cluster.start(0, &[]);
    cluster.ready(0);
    await_text(cluster, &["doctor"], "every node restricts what operators may run");
}

#[track_caller]
fn await_text(cluster: &Cluster, arguments: &[&str], words: &str) {
    await_some(words, || {
        let said = all_text(&cluster.run(0, arguments));
        let flowing = said.split_whitespace().collect::<Vec<_>>().join(" ");
        if flowing.contains(words) { Ok(()) } else { Err(said) }
    });
}

#[test]
fn an_operator_cannot_read_the_secret_of_a_node_with_rules() {
    quorate_rig::parts::require_root();
    let mut cluster = Cluster::prepared(1);
    // Instances have to outlive a restart of the node, also on a busy machine.
    cluster.members[0].timing = "heartbeat: {interval: 250ms, timeout: 60s}\nservice: {min_uptime: 0s}\n";
    let cluster = cluster.also(0, "");
    fs::set_permissions(cluster.dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let mut cluster = cluster.form();
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    let operator = Operator { endpoint, folder: cluster.dir.path().to_owned() };
    let created = cluster.run(0, &["token", "create", "ann", "--role", "operator"]);
    assert!(all_text(&created).contains("on n1, an operator can run anything"), "{}", all_text(&created));
    fs::write(operator.folder.join("token"), &created.stdout).unwrap();
    let secret_file = cluster.data(0).join("secret");
    let secret = fs::read_to_string(&secret_file).unwrap();
    let peek = |name: &str, user: &str| {
        let script = format!("id -u; cat {} || true", secret_file.display());
        format!("job: {name}\nspec: {{command: [sh, -c, '{script}']{user}}}\n")
    };

    // Without rules, an operator is root.
    operator.with_input(&peek("early", "")).may("deploy -f input");
    assert!(operator.may("job run early --wait").contains(secret.trim()));
    await_text(&cluster, &["doctor"], "on n1, an operator can run anything");

    allow_users(&mut cluster, "'60001'");
    operator.is_denied("job run early", "early has more rights");
    operator.with_input(&peek("peek", "")).is_denied("deploy -f input", "without spec.user");
    operator.is_denied("plan -f input", "without spec.user");
    operator
        .with_input(&peek("peek", ", user: root"))
        .is_denied("deploy -f input", "operators.users: [60001]");
    operator.with_input(&peek("peek", ", user: '60001'")).may("deploy -f input");
    let said = operator.may("job run peek --wait");
    assert!(
        said.contains("60001") && said.contains("Permission denied") && !said.contains(secret.trim()),
        "{said}"
    );
    await_text(&cluster, &["audit"], "denied: early has more rights");

    // An operator cannot change a service that an admin runs as root, or anything that the service uses.
    operator.with_input("A=1\n").may("config put settings -f input");
    operator.may("config put password --secret -f input");
    operator.may("publish input --name tools");
    let service = |name: &str, user: &str, more: &str| {
        format!("name: {name}\nspec: {{command: [sleep, '600']{user}}}\nstop: {{grace: 1s}}\n{more}")
    };
    cluster.deploy(0, &service("vault", "", "artifact: tools\nconfigs: [settings, password]\n"));
    operator.with_input("A=2\n");
    for line in [
        "scale vault 2",
        "restart vault",
        "stop vault",
        "delete vault",
        "rollback vault",
        "restart vault --dry-run",
    ] {
        operator.is_denied(line, "vault has more rights");
    }
    for line in ["config put settings -f input", "config delete settings", "publish input --name tools"] {
        operator.is_denied(line, "is used by vault");
    }
    let own = ", user: '60001'";
    operator.with_input(&service("vault", own, "")).is_denied("deploy -f input", "vault has more rights");
    operator
        .with_input(&service("web", own, "configs: [password]\n"))
        .is_denied("deploy -f input", "the secret password");

    // The data that an admin's service leaves behind are protected too, until an admin erases them.
    let script = "echo 1 >$QUORATE_INSTANCE_DIR/rows; echo stored; exec sleep 600";
    cluster
        .deploy(0, &format!("name: ledger\nspec: {{command: [sh, -c, '{script}']}}\nstop: {{grace: 1s}}\n"));
    await_text(&cluster, &["logs", "ledger"], "stored");
    assert!(cluster.run(0, &["delete", "ledger", "--wait"]).status.success());
    await_text(&cluster, &["deleted"], "ledger");
    operator.with_input(&service("ledger", own, "")).is_denied("deploy -f input", "was an admin's service");
    operator.is_denied("delete ledger --purge --yes", "was an admin's service");
    assert!(cluster.run(0, &["delete", "ledger", "--purge", "--yes"]).status.success());
    operator.may("plan -f input");

    // An operator can take over a service within the rules, but cannot roll back to a version that ran as root.
    cluster.deploy(0, &service("web", "", ""));
    cluster.deploy(0, &service("web", own, ""));
    await_some("the version of root has gone", || {
        let output =
            operator.with_input(&service("web", own, "labels: {by: ann}\n")).run(&["deploy", "-f", "input"]);
        if output.status.success() { Ok(()) } else { Err(all_text(&output)) }
    });
    operator.is_denied("rollback web --to 1", "that version of web");
    operator.may("restart web --wait");

    // Once the rules are narrower, the planner says why it places nothing, and the node refuses a restart in place.
    allow_users(&mut cluster, "'60002'");
    await_some("the deploy is judged by the new rules", || {
        let said = all_text(&operator.with_input(&service("other", own, "")).run(&["plan", "-f", "input"]));
        if said.contains("operators.users: [60002]") { Ok(()) } else { Err(said) }
    });
    let refusal = "an operator deployed it, and the account 60001 is not allowed";
    let pid = cluster.running(0, "web", 1)[0]["pid"].as_u64().unwrap();
    send(u32::try_from(pid).unwrap(), Signal::KILL);
    await_text(&cluster, &["why", "web/0"], refusal);
    operator.may("scale web 2");
    await_text(&cluster, &["why", "web/1"], refusal);
}

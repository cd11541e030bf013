//! Collects commands that leave the cluster as it is. Many of them fail, and the released program shows which count.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::cluster::rig::Cluster;

/// Commands that only ask the cluster, unless they have one of `ACTING_OPTIONS`.
const READS: &str = "alerts artifacts audit backups catalogue configs deleted events groups incidents instances jobs links \
                     logs nodes operations runs services sessions state status version versions what-if why";
const ACTING_OPTIONS: &str =
    "--empty --erase-volume --finish-upgrade --keep --now --restore --use-copy --use-database";
/// Commands that are typed with `--dry-run`.
const CHANGES: &str =
    "cordon delete drain hold migrate rebalance restart rollback scale silence start state stop";
/// With these, a command would not end, or would reach something else than the test's cluster.
const UNTYPED_OPTIONS: &str =
    "--context --data-dir --endpoint --follow --replay --secret-file --test --watch -f -w";
/// What is asked about every service, job and group.
const QUESTIONS: [&str; 16] = [
    "why NAME",
    "versions NAME",
    "versions NAME --show",
    "versions NAME --show 1",
    "versions NAME --diff 1",
    "state NAME",
    "state NAME/0",
    "backups NAME",
    "catalogue NAME",
    "runs NAME",
    "restart NAME --dry-run",
    "rollback NAME --dry-run",
    "stop NAME --dry-run",
    "delete NAME --dry-run",
    "hold NAME --for 1h --dry-run",
    "scale NAME 0 --dry-run",
];

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

fn run_git(arguments: &[&str]) -> String {
    let output =
        Command::new("git").current_dir(env!("CARGO_MANIFEST_DIR")).args(arguments).output().unwrap();
    assert!(output.status.success(), "git {arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Tries every word that today's sources have in a constant as a name, because any of them may have become reserved.
pub fn list_name_probes() -> Vec<String> {
    let constant = r#"const [A-Z_]+: &str = "[a-z][a-z0-9._-]*";"#;
    let found =
        run_git(&["grep", "-hoE", constant, "--", "core/model", "core/state", "core/view", "src/api"]);
    let words = BTreeSet::from_iter(found.lines().filter_map(|line| line.split('"').nth(1)));
    let build_probes = |word: &str| {
        let name = if word.ends_with(['.', '-']) { format!("{word}shop") } else { word.to_owned() };
        let put = format!(
            "trap 'quorate config delete {name} || true' EXIT; echo A=b | quorate config put {name} -f -"
        );
        [
            format!("{put}; [[ $(quorate configs) = *{name}* ]]"),
            format!("{put} --secret"),
            format!("quorate plan -f - <<<'{{name: {name}, group: {name}, spec: {{command: [sleep, 1]}}}}'"),
        ]
    };
    words.into_iter().flat_map(build_probes).collect()
}

/// Asks about every name that the cluster lists.
pub fn list_subject_probes(cluster: &Cluster) -> Vec<String> {
    let mut names = BTreeSet::new();
    for list in ["services", "jobs", "groups"] {
        let rows = cluster.json_by(&cluster.members[0].program, 0, &[list]).unwrap();
        names.extend(
            rows["items"].as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap().to_owned()),
        );
    }
    let questions = names.iter().flat_map(|name| QUESTIONS.map(|question| question.replace("NAME", name)));
    let lists = READS.split(' ').map(str::to_owned);
    questions.chain(lists).map(|question| format!("quorate -o json {question}")).collect()
}

/// Splits the beginning of this text as a shell would, up to the end of the command.
fn split_command(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = text;
    loop {
        let mut word = String::new();
        while let Some(next) = rest.chars().next().filter(|next| !" |<>&;#`)".contains(*next)) {
            rest = &rest[next.len_utf8()..];
            if !"'\"".contains(next) {
                word.push(next);
            } else if let Some((quoted, after)) =
                rest.split_once(next).filter(|(quoted, _)| !quoted.starts_with(' '))
            {
                word.push_str(quoted);
                rest = after;
            } else {
                // This quote ends the argument of ssh.
                rest = "";
            }
        }
        if word.is_empty() {
            return words;
        }
        words.push(word);
        rest = rest.strip_prefix(' ').unwrap_or_default();
    }
}

/// The commands that a manual gives rise to.
#[derive(Default)]
pub struct ManualProbes {
    /// Their answers do not depend on a cluster.
    pub offline: BTreeSet<String>,
    pub online: BTreeSet<String>,
}

/// Every command is parsed, which `--help` shows without running it. Those that are harmless are also typed.
fn add_command_probes(probes: &mut ManualProbes, words: &[String]) {
    let own =
        Vec::from_iter(words.iter().take_while(|word| *word != "--").filter(|word| *word != "--dry-run"));
    let Some(verb) = own.first() else { return };
    let quoted =
        Vec::from_iter(own.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")))).join(" ");
    let has_option = |list| own.iter().any(|word| is_among(word.split('=').next().unwrap_or_default(), list));
    // If the manual only names an option, that may take the first as its value.
    probes.offline.insert(format!("quorate {quoted} --help --help"));
    // The released dry run accepts any time and any volume, although the restore itself refuses those that do not exist.
    let names_missing_data = has_option("--restore") && (has_option("--volume") || !has_option("latest"));
    if has_option(UNTYPED_OPTIONS) || names_missing_data {
        return;
    }
    if is_among(verb, READS) && !has_option(ACTING_OPTIONS) {
        probes.online.insert(format!("quorate -o json {quoted}"));
    } else if is_among(verb, CHANGES) {
        probes.online.insert(format!("quorate -o json --dry-run {quoted}"));
    }
}

/// Saves an example file, which is then checked, translated and planned. The plan of a container would ask a registry.
fn add_file_probes(probes: &mut ManualProbes, folder: &Path, text: &str) {
    let path = folder.join("example/file.yaml");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    let name = path.display();
    probes.offline.extend([format!("quorate -o json check {name}"), format!("quorate import {name}")]);
    if !text.contains("image") && !text.contains("build") {
        probes.online.insert(format!("quorate -o json plan -f {name}"));
    }
}

/// Takes the command lines and the example files from the manuals of these commits. The files are saved in `folder`.
pub fn list_manual_probes(folder: &Path, commits: &[String]) -> ManualProbes {
    let mut probes = ManualProbes::default();
    let mut examples = BTreeSet::new();
    for commit in commits {
        for path in run_git(&["ls-tree", "-r", "--name-only", commit, "README.md", "docs", "configs"]).lines()
        {
            let read = || run_git(&["show", &format!("{commit}:{path}")]);
            let mut files = Vec::new();
            if path.ends_with(".yaml") {
                files.push(read());
            } else if path.ends_with(".md") {
                let page = read();
                for command in page.lines().flat_map(|line| line.split("quorate ").skip(1)) {
                    add_command_probes(&mut probes, &split_command(command));
                }
                let blocks = page.split("```yaml\n").skip(1).filter_map(|block| block.split("```").next());
                files.extend(blocks.map(str::to_owned));
            }
            for (number, text) in files.into_iter().enumerate() {
                if examples.insert(text.clone()) {
                    add_file_probes(&mut probes, &folder.join(format!("{commit:.7}/{path}.{number}")), &text);
                }
            }
        }
    }
    probes
}

#[test]
fn a_command_ends_where_a_shell_would_end_it() {
    for (text, words) in [
        ("logs web -n 100   # a remark", "logs,web,-n,100"),
        ("recipe caddy | sudo ", "recipe,caddy"),
        ("deploy -f - --wait' <db.yaml", "deploy,-f,-,--wait"),
        ("attest n1 --reason 'it burnt'\"", "attest,n1,--reason,it burnt"),
        ("why web` says why", "why,web"),
    ] {
        assert_eq!(split_command(text).join(","), words);
    }
}

//! Cockpits that attach to and detach from a running demo.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::screen::Screen;

const SOON: Duration = Duration::from_secs(60);
/// The Esc key in the unambiguous encoding of newer terminals, which cannot merge with the next key.
pub(super) const ESC: &str = "\x1b[27u";

pub(super) struct HeadlessDemo {
    child: Child,
    pub(super) dir: String,
    home: tempfile::TempDir,
}

impl HeadlessDemo {
    pub(super) fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("demo").to_str().unwrap().to_owned();
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["demo", "--headless", "--direct", "--profile", "default", "--dir", &dir]);
        let mut demo =
            Self { child: command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(), dir, home };
        assert!(BufReader::new(demo.child.stdout.as_mut().unwrap()).lines().next().is_some());
        demo
    }

    pub(super) fn run(&self, arguments: &[&str]) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .env("QUORATE_DATA_DIR", &self.dir)
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn await_plain_text(&self, words: &str) {
        await_some(words, || {
            let text = self.run(&["--plain"]);
            if text.contains(words) { Ok(()) } else { Err(text) }
        });
    }

    pub(super) fn attach(&self, before: &[&str], arguments: &[&str]) -> Screen {
        let screen =
            Screen::through(before, &[&["--data-dir", &self.dir], arguments].concat(), self.home.path());
        screen.shows("quorum");
        screen
    }
}

impl Drop for HeadlessDemo {
    fn drop(&mut self) {
        // `wait` closes the demo's standard input, which makes the demo exit.
        drop(self.child.wait());
    }
}

#[test]
fn wording_home_foretells_a_death_and_the_log_follows_the_instance_through_it() {
    let demo = HeadlessDemo::start();
    let mut screen = demo.attach(&[], &[]);
    screen.shows("Any one node may die");
    screen.press(":drain n2\r");
    screen.shows("moves from n2 to");
    screen.press(ESC);
    // Until the first standby copy exists, the forecast may name another node.
    let foretold = await_some("home foretells a start on the standby copy", || {
        let text = screen.text().split_whitespace().collect::<Vec<_>>().join(" ");
        match text.split_once("If n1 dies, db/0 starts on ") {
            Some((_, rest)) if rest.contains("on its standby copy") => Ok(rest[..2].to_owned()),
            _ => Err(screen.text()),
        }
    });
    let forecast = format!("If n1 died now: db/0 starts on {foretold} in about");
    demo.await_plain_text(&forecast);

    // The cockpit is attached to n1 too, so the log has to survive the switch to another node.
    screen.press("l");
    screen.shows("with the counter");
    // The first standby copy may have been taken before db wrote anything.
    let has_written_by = quorate_host::system::wall_now().0 + 1_000;
    await_some("a standby copy has the counter", || {
        let data: serde_json::Value =
            serde_json::from_str(&demo.run(&["state", "db/0", "-o", "json"])).unwrap();
        let mut copies = data["items"][0]["copies"].as_array().unwrap().iter();
        let is_new = copies
            .any(|copy| copy["kind"] == "standby" && copy["written_at"].as_u64() > Some(has_written_by));
        if is_new { Ok(()) } else { Err(data.to_string()) }
    });
    demo.run(&["demo", "ctl", "kill", "n1"]);
    screen.shows("n1 does not answer; this is");
    screen.until("the next run is in the same log", SOON, |text| {
        text.matches("started with the counter").count() == 2
    });
    assert_eq!(screen.text().matches("started with the counter at 0").count(), 1, "db lost its data");
    screen.press("1");
    for text in ["db continued without its newest data", "n1 DEAD"] {
        screen.shows(text);
    }
    demo.await_plain_text("n1 was lost, fenced");
    screen.press("V");
    screen.shows("WHICH DATA");
    screen.press("1");
    screen.shows("db/0 gives up the data that it left on n1");
    screen.confirm();
    for text in [&format!("db/0 runs on {foretold}"), "quorum is lost"] {
        screen.shows(text);
    }
}

#[test]
fn wording_the_log_is_searched_and_scrolled_back_to_a_node_that_the_instance_has_left() {
    let demo = HeadlessDemo::start();
    let file = demo.home.path().join("talker.yaml");
    for (node, script) in
        [("n2", "echo deadlock found; seq -f 'early %g.' 30000"), ("n3", "seq -f 'late %g.' 30000")]
    {
        let spec = serde_json::json!({"name": "talker", "placement": {"constraints": [format!("node == {node}")]},
            "exclusive": true, "spec": {"command": ["sh", "-c", format!("{script}; echo done on {node}; exec sleep 600")]}});
        std::fs::write(&file, spec.to_string()).unwrap();
        demo.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]);
        await_some("the instance has written everything", || {
            let last = demo.run(&["logs", "talker", "--tail", "1"]);
            if last.contains(&format!("done on {node}")) { Ok(()) } else { Err(last) }
        });
    }
    let mut screen = demo.attach(&[], &[]);
    for (keys, text) in [
        (":logs talker\r", "done on n3"),
        ("/deadlock\r", "early 2."),
        ("n", "no older line"),
        ("G", "done on n3"),
        ("/late 1\\.\r", "early 30000."),
        ("g", "deadlock found"),
        ("&0000\\.\r", "late 20000."),
    ] {
        screen.press(keys);
        screen.shows(text);
    }
}

#[test]
fn places_list_and_change_the_cluster_and_other_nodes_and_logins_can_be_attached() {
    let demo = HeadlessDemo::start();
    let home = demo.home.path();
    let config = demo.home.path().join("config");
    let token = demo.run(&["token", "create", "visitor", "--role", "viewer"]);
    let file = home.join("text");
    let path = file.to_str().unwrap();
    std::fs::write(&file, "colour: blue\nword: hello\n").unwrap();
    demo.run(&["config", "put", "palette", "-f", path]);
    demo.run(&["publish", "--name", "toolbox", path]);
    demo.run(&["kv", "put", "greeting", "hello there"]);
    std::fs::write(&file, token).unwrap();
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let endpoint =
        &quorate_host::local_discovery::DemoFile::read(demo.dir.as_ref()).unwrap().unwrap().endpoints[2];
    let mut login = Command::new(env!("CARGO_BIN_EXE_quorate"));
    login.env("XDG_CONFIG_HOME", &config).args(["login", endpoint, "--name", "guest", "--token-file", path]);
    assert!(login.output().unwrap().status.success());
    let own =
        "[commands.ask]\nrun = 'echo say something; read word; echo $word > said'\ninteractive = true\n";
    std::fs::write(config.join("quorate/cockpit.toml"), own).unwrap();

    let mut screen = demo.attach(&["VISUAL=sed -i s/hello/edited/"], &[]);
    for (place, text) in [
        ("artifacts", "toolbox"),
        ("catalogue", "db/0"),
        ("tokens", "visitor"),
        ("keys", "hello there"),
        ("audit", "config put palette"),
        ("settings", "fencing.auto"),
        ("receivers", "nobody is notified"),
        ("configs", "show the content"),
    ] {
        screen.press(&format!(":{place}\r"));
        screen.shows(text);
    }
    screen.press("\r1");
    screen.shows("colour: blue");
    screen.press(&format!("{ESC}:settings set fencing.delay=7m\ry"));
    screen.shows("settings changed");
    assert!(demo.run(&["settings", "get"]).contains("7m"));
    screen.press("\r6");
    screen.shows("+word: edited");
    screen.confirm();
    screen.shows("put palette: revision");
    screen.press(&format!("{ESC}:configs\r"));
    assert_eq!(demo.run(&["config", "get", "palette"]), "colour: blue\nword: edited\n");

    screen.press("d\x0f");
    screen.shows("name: edited");
    screen.press(&format!("{ESC}{ESC}:ask\r"));
    screen.shows("say something");
    screen.press("thanks\r");
    screen.shows("CONFIGS");
    assert_eq!(std::fs::read_to_string(home.join("said")).unwrap(), "thanks\n");

    screen.press(":attach n2\r");
    screen.shows("on n2");
    screen.press(":context guest\r");
    screen.until("the viewer's login is attached", SOON, |text| {
        text.contains("on n3") && text.contains("viewer")
    });
}

#[test]
fn it_adapts_to_the_terminal_reads_its_file_again_and_remembers_the_place() {
    let demo = HeadlessDemo::start();
    let mut screen = demo.attach(&[], &["--read-only"]);
    let has_mouse =
        |screen: &Screen| screen.inspect(|it| it.mouse_protocol_mode() != vt100::MouseProtocolMode::None);
    let ground = |screen: &Screen| screen.inspect(|it| it.cell(2, 0).unwrap().bgcolor());
    let dark = ground(&screen);
    screen.press("\x1b]11;rgb:fdfd/cccc/dddd\x1b\\");
    screen.until("it turns light", SOON, |_| ground(&screen) != dark);
    screen.press("D");
    screen.shows("cannot drain: this cockpit is read-only");
    screen.press("\x1b[<0;25;2M\x1b[<65;20;9M");
    screen.shows("› ✓ healthy   web");
    assert!(has_mouse(&screen));

    let config = demo.home.path().join("config/quorate");
    std::fs::create_dir_all(&config).unwrap();
    std::fs::write(config.join("cockpit.toml"), "mouse = false\ntheme = dark\n").unwrap();
    screen.shows("cockpit.toml, line 2");
    std::fs::write(config.join("cockpit.toml"), "mouse = false\ntheme = 'dark'\n").unwrap();
    screen.until("the file holds", SOON, |_| ground(&screen) == dark && !has_mouse(&screen));
    screen.press(":q\r");
    assert_eq!(screen.ended(SOON), 0);
    demo.attach(&[], &[]).shows("› ✓ healthy   web");

    let mut shell = Screen::shell(demo.home.path());
    shell.press(&format!("quorate --data-dir '{}'\r", demo.dir));
    shell.shows("worker");
    shell.press("\x1a");
    shell.until("the shell has the terminal", SOON, |text| !shell.taken() && text.contains("Stopped"));
    shell.press("fg\r");
    shell.until("the cockpit is painted again", SOON, |text| shell.taken() && text.contains("worker"));
    shell.press("q");
    shell.until("the cockpit has ended", SOON, |_| !shell.taken());

    let mut dumb = Screen::through(&["TERM=dumb"], &["--data-dir", &demo.dir], demo.home.path());
    dumb.shows("change the cluster was created");
    assert_eq!(dumb.ended(SOON), 0);
}

#[test]
fn a_copy_arrives_in_a_tmux_with_default_settings() {
    let demo = HeadlessDemo::start();
    let socket = format!("{}.tmux", demo.dir);
    let mut screen = demo.attach(
        &["tmux", "-S", &socket, "-f", "/dev/null", "set", "-g", "exit-unattached", "on", ";", "new-session"],
        &[],
    );
    screen.press("y");
    screen.until("tmux has it", SOON, |_| {
        Command::new("tmux")
            .args(["-S", &socket, "show-buffer"])
            .output()
            .unwrap()
            .stdout
            .windows(7)
            .any(|word| word == b"sees it")
    });
}

/// Presses every key except those that confirm, quit, or act without a dialog. `QUORATE_SECONDS` sets the duration.
#[test]
fn drawn_keys_pastes_and_sizes_change_nothing_on_any_terminal() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let seed = number("QUORATE_SEED", 1);
    let seconds = number("QUORATE_SECONDS", 12);
    println!("seed {seed}");
    let demo = HeadlessDemo::start();
    let mut random = StdRng::seed_from_u64(seed);
    let config = demo.home.path().join("config/quorate");
    std::fs::create_dir_all(&config).unwrap();
    std::fs::write(config.join("cockpit.toml"), "[keys]\nleave = []\npalette = []\nhelp = []\n").unwrap();
    let count_acts = || demo.run(&["events", "-o", "json"]).matches("cockpit@").count();
    let letters = "1123456789jjkgGhLwplmmdeSRrsaXDFAxoOUfnK!/YzzzzWMTQPZCB]v é{#\r\r\t\x7f\x13\x01\x1a\x0c"
        .chars()
        .map(String::from);
    let sequences = [
        "\x1b[A",
        "\x1b[B",
        "\x1b[C",
        "\x1b[D",
        "\x1b[Z",
        "\x1b[200~y\r\x18cy\x1b[201~",
        "\x1b]11;rgb:cccc/cccc/cccc\x07",
    ];
    let keys: Vec<String> = letters.chain(sequences.into_iter().chain([ESC; 9]).map(String::from)).collect();
    let terminals =
        ["TERM=xterm-256color", "TERM=linux", "TERM=vt100", "TERM=xterm-direct", "NO_COLOR=1", "LANG=C"];
    let mut sent = 0;
    for terminal in terminals {
        let mut screen = demo.attach(&[terminal], &[]);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(seconds) / terminals.len() as u32 {
            let most = *[(6, 6), (40, 20), (140, 50), (140, 50), (500, 200)].choose(&mut random).unwrap();
            let x = random.random_range(1..=most.0);
            let y = random.random_range(1..=most.1);
            match random.random_range(0..40) {
                0 => screen.resize(x, y),
                1..4 => screen.press(&format!("\x1b[<{};{x};{y}M", [0, 64, 65].choose(&mut random).unwrap())),
                _ => screen.press(keys.choose(&mut random).unwrap()),
            }
            sent += 1;
            // A long run types at human speed.
            std::thread::sleep(Duration::from_millis(if seconds > 60 { 80 } else { 5 }));
        }
        screen.resize(80, 24);
        screen.press(&ESC.repeat(6));
        // A late reply to a step through the history clears the notice, possibly before the notice is drawn.
        await_some("the cockpit answers a key", || {
            screen.press("%");
            let text = screen.text();
            if text.contains("% does nothing here") { Ok(()) } else { Err(text) }
        });
        assert_eq!(count_acts(), 0, "seed {seed}, {terminal}");
    }
    println!("{sent} keys, clicks, pastes and sizes");
    std::fs::remove_dir_all(demo.home.path().join("state")).unwrap();
    let mut screen = demo.attach(&[], &[]);
    screen.press("2c");
    screen.confirm();
    screen.until("an act would have been counted", SOON, |_| count_acts() == 1);
}

#[test]
fn the_past_is_gone_through_by_keys_at_the_cluster_and_in_a_bundle() {
    let demo = HeadlessDemo::start();
    let file = demo.home.path().join("bundle").to_str().unwrap().to_owned();
    let mut live = demo.attach(&[], &[]);
    live.press("{");
    live.shows("this is the first that n1 has recorded");
    live.press("}v");
    live.shows("on n2");
    live.press("z");
    live.until("the present is back", SOON, |text| text.contains("on n1") && !text.contains("PAST"));
    demo.run(&["bundle", &file]);
    let mut replay = Screen::of(&["--replay", &file, "--seen-by", "n3"], demo.home.path());
    replay.shows("PAST");
    replay.press("{");
    replay.shows("this is the first that n3 has recorded");
    replay.press("q");
    assert_eq!(replay.ended(SOON), 0);
}

#[test]
fn a_job_is_made_run_paused_and_read() {
    let demo = HeadlessDemo::start();
    let mut screen = demo.attach(&[], &[]);
    screen.press("0");
    screen.shows("no job is deployed");
    screen.press("d");
    screen.shows("greet runs next at");
    for (keys, question, outcome) in [
        ("\x13", "deploy greet", "scheduled"),
        ("r", "run greet now", "run 1 succeeded"),
        ("Z", "quorate job pause greet", "paused"),
    ] {
        screen.press(keys);
        screen.shows(question);
        screen.confirm();
        screen.shows(outcome);
        // The job may be listed while the box of its deploy still takes the keys.
        screen.until("the box closes", Duration::from_secs(60), |drawn| !drawn.contains("IN PROGRESS: "));
    }
    screen.press("l");
    screen.shows("good morning");
}

//! Tests the lists that open by name, their actions, other nodes and clusters, custom commands, and logs.

use quorate_model::units::WallMs;
use quorate_tui::{
    CockpitRequest, CockpitSettings, LogLine, LogRequest, Msg, OwnCommand, Place, PlaceRow, PlaceValue,
    Preferences, Program,
};

use crate::fixtures::{self, AT};
use crate::keys::Keys;

fn typed<'a>(cockpit: &'a mut Keys, line: &str) -> &'a mut Keys {
    cockpit.all(&[":", &format!("type:{line}"), "enter"])
}

fn with_settings(settings: CockpitSettings) -> Keys {
    let mut cockpit = Keys::new(100, 30, settings);
    cockpit.take(Msg::View(fixtures::healthy().into()));
    cockpit
}

fn open_keys(cockpit: &mut Keys) {
    assert!(typed(cockpit, "kv").app.take_queries().contains(&CockpitRequest::List(Place::Keys)));
    let row = |key: &str, bytes| {
        PlaceRow::new([key.into(), PlaceValue::Bytes(bytes), PlaceValue::Number(7), "\u{1b}[2Jblue".into()])
    };
    cockpit.take(Msg::Listed {
        place: Place::Keys,
        rows: Ok(vec![row("--prefix", 900), row("colour", 2_048)]),
        is_cut: true,
    });
}

#[test]
fn every_list_of_the_command_line_has_a_place() {
    let places = "artifacts configs:CONFIGS secrets catalogue sessions elections:SESSIONS members gossip:MEMBERS keyring agents \
    cells:AGENTS groups backups tokens audit settings keys kv:KEYS silences incidents instances pods:INSTANCES";
    for place in places.split(' ') {
        let (word, title) = place.split_once(':').unwrap_or((place, place));
        let screen = typed(&mut Keys::over(fixtures::healthy(), 80, 24), word).screen();
        assert!(screen.contains(&format!("── {}", title.to_uppercase())), "{word}:\n{screen}");
    }
    for line in [
        "doctor",
        "bundle",
        "raft transfer",
        "raft recover",
        "leave n2",
        "event",
        "query",
        "token create x",
        "publish",
        "ctx",
        "why cluster",
    ] {
        let screen = Keys::over(fixtures::healthy(), 80, 24).all(&[":", &format!("type:{line}")]).screen();
        assert!(
            !screen.contains("no such command")
                && screen
                    .matches(line.split(' ').next().unwrap_or(line).replace("ctx", "context").as_str())
                    .count()
                    >= 1,
            "{line}:\n{screen}"
        );
    }
}

#[test]
fn a_place_is_sorted_by_value_filtered_and_says_that_it_has_more() {
    let mut cockpit = Keys::over(fixtures::healthy(), 80, 24);
    open_keys(&mut cockpit);
    insta::assert_snapshot!("keys_80x24", cockpit.screen());
    let screen = cockpit.all(&["o", "2"]).screen();
    assert!(screen.find("2.0K") < screen.find("900B") && !screen.contains('\u{1b}'), "{screen}");
    assert!(!cockpit.all(&["/", "type:col", "enter"]).screen().contains("prefix"));
}

#[test]
fn the_content_of_the_selected_configuration_is_fetched_once_and_that_of_a_secret_never() {
    let take_runs = |cockpit: &mut Keys| -> Vec<(u64, Program)> {
        let runs = cockpit.app.take_queries().into_iter().filter_map(|query| match query {
            CockpitRequest::Run { id, program } => Some((id, program)),
            _ => None,
        });
        runs.collect()
    };
    let mut cockpit = Keys::over(fixtures::healthy(), 80, 24);
    let rows = vec![PlaceRow::new(["palette".into()]).with_content(), PlaceRow::new(["password".into()])];
    typed(&mut cockpit, "configs").take(Msg::Listed { place: Place::Configs, rows: Ok(rows), is_cut: false });
    let (id, program) = take_runs(&mut cockpit).pop().unwrap();
    assert_eq!(program, Program::Quorate(["config", "get", "palette"].map(String::from).into()));
    cockpit.take(Msg::CommandResult { id, outcome: Ok("colour: blue\n".to_owned()) });
    assert!(take_runs(&mut cockpit).is_empty() && cockpit.screen().contains("colour: blue"));
    assert!(take_runs(cockpit.press("j")).is_empty() && !cockpit.screen().contains("colour: blue"));
}

#[test]
fn describe_is_another_name_for_why() {
    let screen_after = |line| typed(&mut Keys::over(fixtures::healthy(), 80, 24), line).screen();
    assert_eq!(screen_after("describe web"), screen_after("why web"));
}

#[test]
fn a_final_action_needs_the_name_and_a_value_is_never_an_option() {
    let mut cockpit = Keys::over(fixtures::healthy(), 100, 30);
    open_keys(&mut cockpit);
    cockpit.all(&["enter", "3", "ctrl-x"]);
    assert_eq!(cockpit.outs, []);
    cockpit.all(&["type:--prefix", "ctrl-x"]);
    let [CockpitRequest::Run { program: Program::Quorate(words), .. }] = &cockpit.outs[..] else {
        panic!("{:?}", cockpit.outs)
    };
    assert_eq!(words, &["kv", "delete", "--", "--prefix"]);
}

#[test]
fn the_value_of_a_variable_is_never_drawn_and_reaches_the_command_whole() {
    let mut cockpit = Keys::over(fixtures::healthy(), 100, 30);
    assert!(typed(&mut cockpit, "config set-var shop KEY=hush").screen().contains("asks for the value"));
    assert!(!cockpit.all(&[":", "up"]).screen().contains("hush"));
    cockpit.press("esc");
    typed(&mut cockpit, "config set-var shop KEY").all(&["type:hushx", "backspace"]);
    let pasted = format!("-{}\rsecond line\r", "long".repeat(200));
    cockpit.take(Msg::Paste(pasted.clone()));
    assert!(cockpit.screen().contains("value of KEY") && !cockpit.screen().contains("hush"));
    cockpit.all(&["enter", "y"]);
    assert!(!cockpit.screen().contains("hush") && !format!("{:?}", cockpit.outs).contains("hush"));
    let Some(CockpitRequest::Run { program: Program::QuorateWithInput(words, input), .. }) =
        cockpit.outs.last()
    else {
        panic!("{:?}", cockpit.outs)
    };
    assert!(words.join(" ").ends_with("config set-var shop KEY"), "{words:?}");
    assert_eq!(input.expose(), format!("hush{}", pasted.trim_end().replace('\r', "\n")));
}

#[test]
fn a_read_only_cockpit_runs_no_change_and_no_own_command() {
    let commands = vec![OwnCommand { name: "hello".into(), run: "true".into(), ..OwnCommand::default() }];
    let preferences = Preferences { commands, ..Preferences::default() };
    let mut cockpit =
        with_settings(CockpitSettings { is_read_only: true, preferences, ..CockpitSettings::default() });
    for line in ["kv put a b", "settings set fencing.auto=off", "leave n2", "hello"] {
        assert!(typed(&mut cockpit, line).screen().contains("this cockpit is read-only"), "{line}");
    }
    assert_eq!(cockpit.outs, []);
}

#[test]
fn a_typed_option_neither_turns_a_read_into_a_change_nor_replaces_a_name() {
    for (line, refusal) in [
        ("version --finish-upgrade", "run this in a shell"),
        ("kv delete --prefix app", "put the name before any option"),
    ] {
        let mut cockpit = Keys::over(fixtures::healthy(), 120, 30);
        let screen = typed(&mut cockpit, line).screen();
        assert!(screen.contains(refusal), "{line}:\n{screen}");
        assert_eq!(cockpit.outs, []);
    }
}

#[test]
fn an_own_command_gets_the_selection_in_its_environment() {
    let command = OwnCommand {
        name: "top".into(),
        run: "top -p $SELECTED_PID".into(),
        key: "ctrl-t".into(),
        ..OwnCommand::default()
    };
    let preferences = Preferences { commands: vec![command], ..Preferences::default() };
    let mut cockpit = with_settings(CockpitSettings { preferences, ..CockpitSettings::default() });
    let Some(CockpitRequest::Run { id, program: Program::Shell { variables, .. } }) =
        cockpit.press("ctrl-t").outs.pop()
    else {
        panic!("{}", cockpit.screen())
    };
    assert!(variables.contains(&("SELECTED_INSTANCE".into(), "orders-db/0".into())));
    cockpit.take(Msg::CommandResult { id, outcome: Ok("load  0.3".into()) });
    assert!(cockpit.screen().contains("load  0.3"));
    assert!(cockpit.all(&["esc", "2", "ctrl-t"]).screen().contains("top needs $SELECTED_PID"));
}

#[test]
fn nothing_of_one_cluster_carries_over_to_another() {
    let mut cockpit =
        with_settings(CockpitSettings { contexts: vec!["staging".into()], ..CockpitSettings::default() });
    assert_eq!(
        typed(&mut cockpit, "attach n2").outs.pop(),
        Some(CockpitRequest::Attach(fixtures::node_id("n2")))
    );
    assert_eq!(
        typed(&mut cockpit, "context st").outs.pop(),
        Some(CockpitRequest::SwitchCluster("staging".into()))
    );
    cockpit.all(&["2", "D"]).take(Msg::OtherCluster("staging".into()));
    cockpit.take(Msg::View(fixtures::healthy().into()));
    assert!(cockpit.press("y").outs.iter().all(|out| matches!(out, CockpitRequest::Copy(_))));
    assert!(cockpit.press("Q").screen().contains("this is another cluster"));
}

#[test]
fn a_time_can_be_typed_and_an_incident_jumped_to() {
    let asked = |cockpit: &mut Keys| match cockpit.outs.pop() {
        Some(CockpitRequest::Past { at, .. }) => Some(AT - at.0),
        _ => None,
    };
    let new = || Keys::over(fixtures::split(), 80, 24);
    assert_eq!(asked(typed(&mut new(), "at 02:11")), Some(112_000));
    assert_eq!(asked(typed(&mut new(), "at 02:13")), Some(86_392_000));
    assert_eq!(asked(typed(&mut new(), "at -10m")), Some(600_000));
    assert_eq!(asked(typed(&mut new(), "at 25:00")), None);
    assert_eq!(asked(new().press("<")), Some(5_400));
}

#[test]
fn logs_are_merged_by_time_filtered_and_saved() {
    let mut cockpit = Keys::over(fixtures::healthy(), 100, 24);
    let Some(CockpitRequest::Logs(LogRequest::Open { stream, .. })) =
        typed(&mut cockpit, "logs web").outs.pop()
    else {
        panic!("no log was opened")
    };
    let json = r#"{"msg":"third","level":"error","user":7}"#;
    for (slot, lines) in [("web/1", [(2, "second"), (4, "fourth")]), ("web/0", [(1, "first"), (3, json)])] {
        let line = |(at, text): (u64, &str)| LogLine {
            slot: slot.into(),
            stderr: false,
            position: None,
            at: Some(WallMs(AT + at * 1_000)),
            text: text.into(),
        };
        cockpit.take(Msg::LogLines { stream, lines: lines.map(line).into(), ended: None });
    }
    let screen = cockpit.screen();
    let shown: Vec<&str> =
        screen.lines().filter_map(|line| line.strip_prefix([' ', '✗'])?.strip_prefix(" 02:12:5")).collect();
    assert_eq!(
        shown,
        ["3Z web/0 first", "4Z web/1 second", "5Z web/0 ERROR third user=7", "6Z web/1 fourth"]
    );
    let Some(CockpitRequest::SaveFile { text, .. }) =
        cockpit.all(&["&", "type:web/0 !first", "enter", "s"]).outs.pop()
    else {
        panic!("nothing was saved")
    };
    assert_eq!(text, format!("2026-03-01 02:12:55Z web/0 {json}\n"));
    assert!(cockpit.press("esc").screen().contains("fourth"));
}

#[test]
fn a_long_log_line_takes_a_bounded_number_of_rows_or_scrolls_sideways() {
    let mut cockpit = Keys::over(fixtures::healthy(), 80, 24);
    let Some(CockpitRequest::Logs(LogRequest::Open { stream, .. })) =
        typed(&mut cockpit, "logs web").outs.pop()
    else {
        panic!("no log was opened")
    };
    let texts = [
        r#"{"msg":"crashed\n  at inner\n  at outer"}"#.to_owned(),
        (0..700).map(|number| format!("w{number:03}")).collect::<Vec<_>>().join(" "),
    ];
    let lines =
        texts.map(|text| LogLine { slot: "web/0".into(), stderr: false, position: None, at: None, text });
    cockpit.take(Msg::LogLines { stream, lines: lines.into(), ended: None });
    let screen = cockpit.screen();
    assert!(screen.lines().any(|line| line.trim() == "at inner"), "{screen}");
    assert!(screen.contains("more rows") && !screen.contains("w699"), "{screen}");

    let screen = cockpit.all(&["W", "right"]).screen();
    assert!(screen.contains("web/0 w004 w005") && !screen.contains("w030"), "{screen}");
    assert!(cockpit.press("W").screen().contains("web/0 w000 w001"));
}

#[test]
fn a_cockpit_on_a_cut_off_host_does_not_advise_attaching_across_the_cut() {
    for (context, advice) in [(None, "or act from n2"), (Some("prod".to_owned()), "type :attach n2")] {
        let mut view = fixtures::split();
        view.cluster.kind = quorate_view::ClusterKind::Real;
        let mut cockpit = Keys::new(120, 40, CockpitSettings { context, ..CockpitSettings::default() });
        cockpit.take(Msg::View(view.into()));
        assert!(cockpit.screen().contains(advice), "{}", cockpit.screen());
    }
}

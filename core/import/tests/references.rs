//! The values of variables stay out of the services, and the nodes get exactly what Compose would give.

use quorate_model::env_file::EnvSyntax;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{SecretValues, ServiceSpec};

use super::{assert_has, default_options, describe, try_import};
use crate::{ImportOptions, Imported};

const ENV: &str = r#"A=hush-a
WORDS='hush-b "hush c"'
ODD='hush $$ ${A} \ it"s'
EMPTY=
PAIR=NAMED=hush-d
"#;

fn translate(keys: &str, env: &str, deployed: Vec<ServiceSpec>) -> Result<Imported, String> {
    let text = format!("services:\n  web:\n    image: a\n    {keys}\n");
    let options = ImportOptions { level: Some(FeatureLevel::V0_14), deployed, ..default_options() };
    try_import(&[("compose.yaml", &text), (".env", env)], &options)
}

fn translate_plainly(keys: &str) -> Vec<ServiceSpec> {
    let text = format!("services:\n  web:\n    image: a\n    {keys}\n");
    let options = ImportOptions { level: Some(FeatureLevel::V0_13), ..default_options() };
    try_import(&[("compose.yaml", &text), (".env", ENV)], &options).unwrap().services
}

#[test]
fn a_node_makes_of_the_references_what_compose_makes_of_the_file() {
    for (keys, written) in [
        ("environment: {K: 'a:${A}@$$HOME', L: $ODD, M: '$$$A$'}", "a:${A}@$$HOME"),
        ("environment: ['K=${NONE:-${A:+x$A}}', ODD, 'L=${EMPTY:-y}']", "x${A}"),
        ("environment: {A: , K: '$${A}'}", "$${A}"),
        ("environment: ['${PAIR}']", "${NAMED.value}"),
        ("labels: {k: '${ODD?}', n: 1}", "${ODD}"),
        ("command: run -p$A \"$$B\"", "-p${A}"),
        ("command: run $WORDS $EMPTY", "$split run ${WORDS} ${EMPTY}"),
        ("command: [run, $WORDS, $EMPTY]\n    entrypoint: ''", "${WORDS}"),
        ("entrypoint: [$A]\n    command: echo $$A", "$$A"),
        ("healthcheck: {test: 'check $ODD'}", "check ${ODD}"),
        ("healthcheck: {test: [CMD, check, $A]}", "${A}"),
        ("healthcheck: {test: [CMD-SHELL, 'check $A']}", "check ${A}"),
    ] {
        let imported = translate(keys, ENV, Vec::new()).unwrap();
        assert_has(&imported.text, &[written]);
        assert!(!imported.text.contains("hush") && imported.configs[0].is_secret, "{}", imported.text);
        let mut values = SecretValues::default();
        values.extend(EnvSyntax::Dotenv.parse(&imported.configs[0].bytes).unwrap());
        let mut started = imported.services[0].clone().insert_values(&values).unwrap();
        started.assets.configs.clear();
        assert_eq!(started, translate_plainly(keys)[0], "{keys}");
    }
}

#[test]
fn a_container_of_an_earlier_release_is_not_replaced_until_something_changes() {
    let keys = "command: [run, $A]";
    let deployed = translate_plainly(keys);
    assert_eq!(translate(keys, ENV, deployed.clone()).unwrap().services, deployed);
    assert!(translate(keys, "A=other", deployed).unwrap().services[0].has_inserted_values());
}

#[test]
fn a_key_that_keeps_no_secret_is_named_and_a_refusal_quotes_no_value() {
    let imported = translate("hostname: $A", ENV, Vec::new()).unwrap();
    assert_has(&describe(&imported.notes), &["hostname", "not kept secret: A"]);
    assert_eq!(Vec::from_iter(imported.shown_variables), ["A"]);
    for key in ["mem_limit", "ports", "user", "env_file", "restart", "stop_signal", "network_mode", "cap_add"]
    {
        let refusal =
            translate(&format!("{key}: $A"), &format!("A='hush, {}'", "and more ".repeat(30)), Vec::new());
        assert!(!refusal.as_ref().unwrap_err().contains("hush"), "{refusal:?}");
    }
}

//! What a deploy that is restricted to one project may change.

use super::archives::import_archive;
use super::{assert_has, default_options, import};
use crate::{DeployRestriction, ImportOptions};

const PROJECT: &str = "services:
  web:
    image: example.com/shop:1
    restart: always
    ports: ['8080:80']
    volumes: ['rows:/rows', '/srv/shop/files:/files']
    #web
  agent:
    image: agent:1
    restart: always
    privileged: true
    volumes: ['tools:/tools', './html:/html:ro']
    #agent
  #service
volumes: {rows: {}, tools: {}, more: {}, outer: {external: true}, named: {name: blog_rows}, moved: {x-quorate: {was: old}}}
secrets: {outer: {external: true}, fresh: {environment: A}, taken: {environment: A}, admin-a: {environment: A}, b.env: {environment: A}}
x-quorate: {backup: {repository: /mnt/backups, keep: 9}}
";
const NEIGHBOUR: &str = "name: shop-admin\nservices: {web: {image: example.com/admin}}";

fn judge_with(old: &str, new: &str, adjust: impl Fn(&mut DeployRestriction)) -> Result<(), String> {
    assert!(PROJECT.contains(old), "{old}");
    let mut deployed = import_archive(PROJECT, default_options()).unwrap().services;
    deployed.extend(import(&[("compose.yaml", NEIGHBOUR)]).services);
    let mut restriction = DeployRestriction {
        project: "shop".into(),
        allowed_images: vec!["example.com/tools".into()],
        deployed: deployed.clone(),
        deleted: ["shop-gone".parse().unwrap()].into(),
        foreign_configs: ["shop-taken".to_owned()].into(),
        unchanged_configs: ["shop-html".to_owned()].into(),
        local_images: ["blog".to_owned()].into(),
        ..DeployRestriction::default()
    };
    adjust(&mut restriction);
    let variables = [("A".to_owned(), "a".to_owned())].into();
    let options = ImportOptions { deployed, variables, restriction: Some(restriction), ..default_options() };
    import_archive(&PROJECT.replace(old, new), options).map(drop)
}

fn judge(old: &str, new: &str) -> Result<(), String> {
    judge_with(old, new, |_| {})
}

#[test]
fn code_and_harmless_services_may_change() {
    for (old, new) in [
        ("#web", ""),
        ("shop:1", "shop:2"),
        ("#web", "command: [run]"),
        ("#web", "environment: {B: b}"),
        ("#web", "healthcheck: {test: [CMD, check]}"),
        ("#web", "secrets: [fresh]"),
        ("#web", "build: ."),
        ("'rows:/rows'", "'rows:/rows', 'more:/more', './data:/data'"),
        ("#service", "cache: {image: 'redis:7', expose: [6379], depends_on: [web]}"),
        ("#service", "report: {image: example.com/tools/a, x-quorate: {schedule: '0 3 * * *'}}"),
    ] {
        assert_eq!(judge(old, new), Ok(()), "{new}");
    }
}

#[test]
fn a_key_that_reaches_beyond_the_project_is_refused_with_its_line() {
    for (keys, named) in [
        ("privileged: true", "remove privileged of"),
        ("volumes: ['/srv/shop/files:/files']", "mounted paths"),
        ("volumes: ['outer:/a']", "mounted paths"),
        ("volumes: ['tools:/a']", "remove volumes of"),
        ("devices: [/dev/fuse]", "remove devices of"),
        ("cap_add: [SYS_ADMIN]", "remove cap_add of"),
        ("security_opt: ['seccomp=unconfined']", "remove security_opt of"),
        ("pid: host", "remove pid of"),
        ("network_mode: host", "network_mode"),
        ("ports: ['81:80']", "remove ports of"),
        ("labels: {a: b}", "remove labels of"),
        ("mem_reservation: 1g", "reservations"),
        ("scale: 17", "replicas"),
        ("secrets: [outer]", "name outer"),
        ("secrets: [taken]", "name shop-taken"),
        ("secrets: [admin-a]", "name shop-admin-a"),
        ("secrets: [b.env]", "name shop-b.env"),
        ("x-quorate: {host: blog.example, port: 80}", "`host` or `empty`"),
        ("x-quorate: {empty: [/a]}", "`host` or `empty`"),
        ("x-quorate: {after: shop-admin-web}", "after"),
        ("deploy: {placement: {constraints: ['node.labels.a == b']}}", "placement"),
        ("build: {network: host}", "network"),
        ("build: {args: {BUILDKIT_SYNTAX: a}}", "BUILDKIT_SYNTAX"),
    ] {
        let refusal = judge("#service", &format!("new: {{image: redis, {keys}}}")).expect_err(keys);
        assert_has(&refusal, &["line 14:", "restricted", named]);
    }
}

#[test]
fn data_names_and_images_stay_with_their_owners() {
    for (old, new, named) in [
        ("keep: 9", "keep: 1", "backup under x-quorate"),
        ("keep: 9", "keep: 9, secret: other", "backup under x-quorate"),
        ("/mnt/backups", "/mnt/other", "backup under x-quorate"),
        ("x-quorate: {backup", "x-none: {backup", "backup under x-quorate"),
        ("'rows:/rows', ", "", "the volumes"),
        ("rows: {}", "rows: {x-quorate: {empty: true}}", "the volumes"),
        ("'rows:/rows'", "'rows:/rows', 'named:/a'", "the volumes"),
        ("'rows:/rows'", "'rows:/rows', 'moved:/a'", "the volumes"),
        ("#service", "admin-web: {image: redis}", "name shop-admin-web"),
        ("#service", "admin-db: {image: redis, profiles: [a]}", "name shop-admin-db"),
        ("#service", "gone: {image: redis}", "name shop-gone"),
        ("example.com/shop:1", "example.com/admin", "image"),
        ("example.com/shop:1", "docker.io/library/blog:1", "image"),
        ("example.com/shop:1", "localhost/quorate-build/blog/web:1", "image"),
        ("example.com/shop:1", "ab12", "image"),
        ("example.com/shop:1", "sha256:ab12", "image"),
        ("agent:1", "agent:2", "what it runs"),
        ("#agent", "environment: {A: b}", "what it runs"),
        ("#agent", "healthcheck: {test: [CMD, check]}", "what it runs"),
        ("#agent", "build: .", "what it runs"),
    ] {
        assert_has(&judge(old, new).expect_err(new), &["restricted", named]);
    }
    let edited = judge_with("#web", "", |facts| facts.unchanged_configs.clear());
    assert_has(&edited.unwrap_err(), &["shop-html"]);
}

#[test]
fn a_dockerfile_reads_no_image_or_cache_of_another_project() {
    for (text, is_allowed) in [
        (
            "# syntax=docker/dockerfile:1\r\nFROM ruby:$$V-slim AS base\r\nCOPY --from=base --chown=1:1 a b",
            true,
        ),
        ("FROM example.com/tools/go\nRUN --mount=type=cache,id=shop/go,target=/go make", true),
        ("FROM blog", false),
        ("\u{feff}from --platform=a bl\\\n# note\nog", false),
        ("FROM $$BASE", false),
        ("FROM example.com:$$REST", false),
        ("FROM oci-archive:a.tar", false),
        ("FROM alpine\nCOPY --from=blog a b", false),
        ("FROM alpine\nCOPY --chown=\"a b\" --from=blog a b", false),
        ("FROM alpine\nRUN <<E\nFROM alpine AS blog\nE\nFROM blog", false),
        ("FROM alpine\nRUN --mount=from=blog,target=/a make", false),
        ("FROM alpine\nRUN --mount=type=cache,target=/go make", false),
        ("FROM alpine\nRUN --mount=type=cache,id=shop/../go,target=/go make", false),
        ("FROM alpine\nRUN --network=host make", false),
        ("FROM alpine\nONBUILD COPY --from=blog a b", false),
        ("FROM alpine\nADD http://example.com/a b", false),
        ("# syntax=example.com/parser\nFROM alpine", false),
        ("//syntax=example.com/parser\nFROM alpine", false),
    ] {
        let quoted = format!("{text:?}").replace("{feff}", "feff");
        match judge("#web", &format!("build: {{dockerfile_inline: {quoted}}}")) {
            Ok(()) => assert!(is_allowed, "{text}"),
            Err(why) => assert!(!is_allowed && why.contains("of its Dockerfile"), "{text}: {why}"),
        }
    }
}

//! Tests how clones, proofs and rehearsals are shown, and that a clone in trouble alarms nobody.

use quorate_model::asset::{ConfigBody, Digest};
use quorate_model::data_backup::BackupId;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::GroupName;
use quorate_model::level::FeatureLevel;
use quorate_model::project_clone::findings::CloneFindings;
use quorate_model::project_clone::rehearsal::Rehearsal;
use quorate_model::project_clone::{ClonePurpose, Proof};
use quorate_model::spec::parse_services;
use quorate_state::command::{AssetChange, CloneAction, CloneResult, DataChange};
use quorate_state::{CloneRequest, Release, ReleaseFate, ReleaseMember};

use super::data::recording_cluster;
use super::*;
use crate::{JsonAnswer, ViewBuilder, find_alerts, list_rehearsals};

const SHOP: &str = "name: shop.stack\ngroup: shop\nstack: {services: [shop-web], volumes: [rows]}\n\
    state: {backup: {repository: /b}}\n---\n\
    name: shop-web\ngroup: shop\nneeds: shop.stack\nplacement: {with: shop.stack}\nlabels: {host: shop.example}\n\
    executor: docker\nspec: {image: a, volumes_in: shop.stack, volumes: ['rows:/rows'], ports: ['8080:80']}";

fn group(name: &str) -> GroupName {
    name.parse().unwrap()
}

fn run_shop() -> Scene {
    let mut s = recording_cluster();
    s.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    let login = ("quorate.clone.shop-pr12.login", "ann:a", Some(Digest([0; 32])));
    for (name, text, sealed_by) in [("backup", "RESTIC_PASSWORD=a", None), login] {
        let body = Arc::new(ConfigBody { bytes: text.into(), sealed_by, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        s.ok(Command::ChangeAsset(name.parse().unwrap(), put));
    }
    let specs = parse_services(SHOP, &SpecDefaults::default()).unwrap().into_iter().map(Arc::new).collect();
    s.ok(Command::DeployServices { specs });
    let members = s.state.services.iter().map(|(name, service)| {
        (name.clone(), ReleaseMember { spec: service.spec.clone(), completed: BTreeMap::new() })
    });
    let release = Release {
        at: WallMs(1),
        by: "alice".to_owned(),
        commit: None,
        restores: None,
        members: members.collect(),
        fate: ReleaseFate::Done,
        failure: None,
        changed: s.state.revision,
    };
    s.state.releases.insert((group("shop"), 1), release);
    s.runs_with_data("shop.stack/0", "n1");
    s.runs("shop-web/0", "n1", InstancePhase::Running, Health::Healthy);
    s
}

fn make_clone(s: &mut Scene, name: &str, purpose: ClonePurpose) {
    let command = s.state.plan_clone(&CloneRequest::new(group(name), group("shop"), purpose), AT).unwrap();
    s.ok(command);
}

#[test]
fn a_clone_tells_its_original_its_data_its_end_and_what_the_seal_has_refused() {
    let mut s = run_shop();
    make_clone(&mut s, "shop-pr12", ClonePurpose::Copy);
    let mut findings = CloneFindings::default();
    (0..2).for_each(|_| findings.count_refusal("smtp.example".to_owned(), None));
    s.observed.nodes.get_mut(&id("n1")).unwrap().report.clones =
        Arc::new([(group("shop-pr12"), findings)].into());
    let view = s.view(None);
    assert_eq!(view.cluster.clones[0].url.as_deref(), Some("https://shop-pr12.shop.example"));
    for subject in ["shop-pr12", "shop-pr12-web"] {
        let text = why_text(&view, subject);
        for fact in ["sealed clone of shop", "expires at", "shop as it was at", "smtp.example (2 times)"] {
            assert_eq!(text.matches(fact).count(), 1, "{fact}: {text}");
        }
        assert!(!text.contains("no current backup"), "{text}");
    }
    assert!(why_text(&view, "shop").contains("its clone shop-pr12 expires in"));
    let json = serde_json::to_value(&view.cluster.clones[0]).unwrap();
    assert_eq!([&json["purpose"], &json["data"], &json["stage"]], ["copy", "present", "open"]);
    let (read, _) = ClusterView::from_json(&view.to_json(FeatureLevel::NEWEST)).unwrap();
    assert_eq!(read.cluster.clones, view.cluster.clones);
}

#[test]
fn a_clone_in_trouble_leaves_the_health_of_the_cluster_as_it_was() {
    let mut s = run_shop();
    let before = s.view(None);
    make_clone(&mut s, "shop-pr12", ClonePurpose::Copy);
    let since = s.state.project_clones.get(&group("shop-pr12")).unwrap().since;
    s.ok(Command::SteerClone(group("shop-pr12"), CloneAction::Fail { since, because: "no room".to_owned() }));
    s.state.candidates.remove(&group("shop-pr12"));
    s.runs("shop-pr12.stack/0", "n1", InstancePhase::Running, Health::Unhealthy);
    s.at = AT + Millis(300_000);
    let view = s.view(None);
    let own = view.services.values().filter(|service| service.spec.is_of_clone());
    assert!(own.map(|service| service.verdict.level).max() >= Some(Severity::Warning));
    assert_eq!((view.verdict.level, &view.verdict.word), (before.verdict.level, &before.verdict.word));
    assert_eq!(find_alerts(&view), []);
    assert!(view.problem_log.find_outage(&slot("shop-pr12-web/0").service).is_none());
    assert_eq!(view.list_data(), before.list_data());
    assert!(why_text(&view, "shop-pr12").contains("has not got its data: no room"));
}

#[test]
fn a_clone_that_lacks_the_data_of_its_original_takes_no_empty_start() {
    let mut s = run_shop();
    make_clone(&mut s, "shop-pr12", ClonePurpose::Copy);
    let command = Command::ChangeData(slot("shop-pr12.stack/0"), DataChange::StartEmpty);
    let actor = Actor::Operator { name: "alice".to_owned(), from: "cli@n1".to_owned() };
    let proposal = Proposal { request_id: None, actor, proposed_at: AT, expected_revision: None, command };
    let answer = s.state.apply(Revision(s.state.revision.0 + 1), &[proposal]).answers.remove(0);
    let refusal = format!("{:?}", answer.result.unwrap_err());
    assert!(refusal.contains("--data-from shop --refresh"), "{refusal}");
}

#[test]
fn a_failed_proof_is_an_alert_until_one_passes() {
    let mut s = run_shop();
    let mut builder = ViewBuilder::default();
    let mut conclude = |failure: Option<&str>, was_tried| {
        let failure = failure.map(str::to_owned);
        let proof = Proof { backup: BackupId(10), at: AT, took: Millis(41_000), failure, was_tried };
        s.ok(Command::RecordCloneResult(group("shop"), CloneResult::ConcludeProof { since: None, proof }));
        let view = builder.next_view(&s.input(None));
        assert_eq!(view.data, s.view(None).data);
        let words = view.data["shop.stack/0"].backups.as_ref().unwrap().proof.describe(AT).unwrap();
        (words, Vec::from_iter(find_alerts(&view).into_iter().map(|alert| alert.key)).join(" "))
    };
    for (failure, was_tried, words, alerts) in [
        (Some("it is privileged"), false, "the proof could not be tried just now: it is privileged", ""),
        (Some("web exits"), true, "the proof failed just now: web exits", "service/shop.stack/proof"),
        (
            Some("it is privileged"),
            false,
            "the proof failed just now: it is privileged",
            "service/shop.stack/proof",
        ),
        (None, true, "proven just now, in 41 s", ""),
    ] {
        assert_eq!(conclude(failure, was_tried), (words.to_owned(), alerts.to_owned()));
    }
}

#[test]
fn a_rehearsal_runs_until_its_result_is_recorded() {
    let mut s = run_shop();
    let list = |s: &Scene| {
        let all = list_rehearsals(&s.state, &group("shop")).into_iter();
        Vec::from_iter(all.map(|it| (it.release, it.is_running, it.rehearsal.failure.is_some())))
    };
    assert_eq!(list(&s), []);
    make_clone(&mut s, "shop-rehearsal", ClonePurpose::Rehearsal);
    assert_eq!(list(&s), [(0, true, false)]);
    let rehearsal =
        Box::new(Rehearsal { at: AT, failure: Some("web exits".to_owned()), ..Rehearsal::default() });
    s.ok(Command::RecordCloneResult(group("shop"), CloneResult::RecordRehearsal { release: 0, rehearsal }));
    assert_eq!(list(&s), [(0, false, true)]);
}

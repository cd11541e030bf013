//! Uses what came with release 0.13: releases of projects, one-off containers, the cluster's repository, counted standby
//! copies, and the ledger of an incident.

#[path = "release_0_12.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::access::Role;
use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::Version;
use quorate_model::session::SessionId;
use quorate_model::spec::{SpecDefaults, parse_services};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::WallMs;
use quorate_state::command::{
    AssetChange, BackupSetting, ClusterBackupStep, Command, DataChange, OneOffOrder, ReleaseOrder,
    ReleaseStep, SessionChange,
};
use quorate_state::event::Severity;
use quorate_state::incident_ledger::{
    AlertAspect, AlertTopic, IncidentLedger, ToldTopic, TopicRole, TrackedIncident,
};
use quorate_state::{ReducedCopy, RestoreStage};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    for name in ["n17", "n18"] {
        writer.accept(Command::AdmitNode(admission(name)));
    }
    write_releases(writer);
    write_one_offs(writer);
    write_repository(writer);
    write_copies(writer);
    write_ledger(writer);
}

/// A release of the project `blog`, with a variable in its environment and in its command.
fn deploy_release(number: u32) -> Command {
    let text = format!(
        "name: blog.stack\ngroup: blog\nstack: {{services: [blog-web], volumes: [{{name: pages}}]}}\n---\n\
         name: blog-web\ngroup: blog\nexecutor: docker\nneeds: blog.stack\nplacement: {{with: blog.stack}}\n\
         spec: {{image: 'web:{number}', command: [serve, key-{number}], environment: {{KEY: key-{number}}},\n  \
         volumes_in: blog.stack, volumes: ['pages:/pages']}}"
    );
    let specs = parse_services(&text, &SpecDefaults::default()).unwrap_or_else(|why| panic!("{why}"));
    let order = ReleaseOrder { commit: Some(format!("abc{number}")), ..ReleaseOrder::new(parse("blog")) };
    Command::DeployRelease { specs: specs.into_iter().map(Arc::new).collect(), order: Box::new(order) }
}

fn write_releases(writer: &mut Writer) {
    let advance = |number, step| Command::AdvanceRelease { project: parse("blog"), number, step };
    // A release that has nothing left to do refuses a step, and the log records either answer.
    let complete = |writer: &mut Writer, number| {
        let through = ReleaseStep::Through(vec![parse("blog.stack"), parse("blog-web")]);
        for step in [ReleaseStep::Prepared, through] {
            let _either = writer.propose(advance(number, step));
        }
    };
    writer.accept(deploy_release(1));
    complete(writer, 1);
    writer.grant("blog.stack/0", "n17");
    let generation = writer.state.current_token();
    writer.accept(Command::ChangeData(parse("blog.stack/0"), DataChange::Confirm { generation, base: None }));
    writer.grant("blog-web/0", "n17");

    writer.accept(deploy_release(2));
    writer.refuse(deploy_release(3));
    writer.accept(advance(2, ReleaseStep::Prepared));
    let because = "it ended with 1".to_owned();
    writer.accept(advance(2, ReleaseStep::Fail { service: parse("blog-web"), because }));
    let _either = writer.propose(advance(2, ReleaseStep::Conclude));
    writer.accept(deploy_release(3));
    complete(writer, 3);
    writer.accept(Command::RollBack { service: parse("blog"), to: Some(Version(1)) });
    complete(writer, 4);
    // This release stays in progress, so that the snapshot holds one.
    writer.accept(deploy_release(5));
}

fn write_one_offs(writer: &mut Writer) {
    let start = |release| {
        let command = vec!["console".to_owned()];
        Command::StartOneOff(Box::new(OneOffOrder {
            service: parse("blog-web"),
            release,
            command,
            session_key: 7,
        }))
    };
    writer.accept(Command::SetExecRole(Some(Role::Admin)));
    writer.refuse(start(Some(9)));
    writer.accept(start(None));
    writer.accept(start(None));
    let session = SessionId { group: parse("blog-web.exec-1"), key: 7 };
    writer.accept(Command::ChangeSession(SessionChange::Expire(session)));
}

fn write_repository(writer: &mut Writer) {
    let settings = Command::SetBackupSettings(vec![
        BackupSetting::Repository(Some("/mnt/all".to_owned())),
        BackupSetting::Schedule("@daily".to_owned()),
        BackupSetting::ReadOnly(false),
    ]);
    writer.refuse(settings.clone());
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    writer.accept(Command::ChangeAsset(parse("backup"), put));
    writer.accept(settings);
    let record = |repository: &str| {
        Command::AdvanceClusterBackup(ClusterBackupStep::RecordSnapshot {
            repository: repository.to_owned(),
            stored_at: Some(WallMs(9_000)),
            failure: None,
            pruning_failure: Some("the repository is locked".to_owned()),
        })
    };
    writer.refuse(record("/mnt/other"));
    writer.accept(record("/mnt/all"));
    writer.accept(Command::AdvanceClusterBackup(ClusterBackupStep::EndHostWait));
}

fn write_copies(writer: &mut Writer) {
    writer.accept(Command::Deploy { spec: spec("name: counted\nstate: {dir: data, copies: 1}") });
    writer.grant("counted/0", "n17");
    let generation = writer.state.current_token();
    let change = |change| Command::ChangeData(parse("counted/0"), change);
    writer.accept(change(DataChange::Confirm { generation, base: None }));
    writer.accept(change(DataChange::AssignStandbys(vec![parse("n18")])));
    writer.accept(change(DataChange::CountCopy { generation, found: 0, number: 1 }));
    writer.refuse(change(DataChange::CountCopy { generation, found: 0, number: 2 }));
    for found in [0, 1] {
        writer.accept(change(DataChange::RecordCopyNumber { generation, expected: 1, found }));
    }
    writer.accept(Command::RecordMissedWrite(parse("n17"), Some("data/rows".to_owned())));
    writer.accept(change(DataChange::RenewCopy { node: parse("n18"), since: writer.state.revision }));

    let copy = ReducedCopy { node: parse("n18"), generation, volumes: [].into() };
    let _either =
        writer.propose(change(DataChange::KeepEmptied { copy, others: Vec::new(), is_routine: false }));
    let scope = RestoreScope::default();
    let _either = writer.propose(change(DataChange::RestoreErasing {
        wanted: WantedBackup::Latest,
        if_latest: false,
        scope,
    }));
    let request = writer.state.current_token();
    let stage = RestoreStage::Downloading { bytes: 512 };
    let _either = writer.propose(change(DataChange::ReportRestore { request, stage, delay: None }));
    let _either = writer.propose(change(DataChange::GiveUpCopy { node: parse("n17"), generation }));
}

fn write_ledger(writer: &mut Writer) {
    let mut incident = quorate_state::incident::Incident::clone(
        writer.state.incident.as_ref().expect("an earlier release has recorded one"),
    );
    incident.step += 1;
    let topic = ToldTopic {
        topic: AlertTopic { aspect: AlertAspect::Outage(parse("blog-web")), key: "service/blog".to_owned() },
        role: TopicRole::Main,
        level: Severity::Critical,
        since: WallMs(9_000),
        told_at: WallMs(10_000),
        messages: 1,
        failed_runs: 0,
    };
    let ledger = IncidentLedger { topics: vec![topic], ..IncidentLedger::default() };
    let track = Command::TrackIncident(Box::new(TrackedIncident { incident, ledger }));
    writer.accept(track.clone());
    writer.refuse(track);
}

//! Uses what came with release 0.5: jobs, sessions, configurations, artifacts, agents and cells.

#[path = "release_0_4.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::access::{NewToken, Role, TokenPurpose};
use quorate_model::asset::{ConfigBody, Digest, Package};
use quorate_model::facts::CellFacts;
use quorate_model::group::GroupRules;
use quorate_model::ids::{ClusterId, Epoch, Revision, Token};
use quorate_model::job::RunKey;
use quorate_model::session::{SessionId, SessionSpec};
use quorate_model::units::Millis;
use quorate_state::CellPromise;
use quorate_state::command::{
    AssetChange, Command, DelegationAction, DelegationStep, JobAction, RunStep, SessionChange,
};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    let token = NewToken { digest: [9; 32], purpose: TokenPurpose::Calls(Role::Program), ends_at: None };
    writer.accept(Command::CreateToken { name: parse("billing"), token });
    store_assets(writer);
    open_sessions(writer);
    run_jobs(writer);
    let mut agent = admission("agent");
    let mut cell = admission("cell");
    agent.facts.is_agent = true;
    let made_at = (Epoch(1), 2, Revision(3));
    cell.facts.is_agent = true;
    cell.facts.cell = Some(CellFacts { promise: Some(CellPromise { stop_time: Millis(9_000), made_at }) });
    writer.accept(Command::AdmitNode(agent));
    writer.accept(Command::AdmitNode(cell));
    delegate(writer);
}

fn store_assets(writer: &mut Writer) {
    let put = |name: &str, text: &str, sealed_by| {
        let body = Arc::new(ConfigBody {
            bytes: text.into(),
            sealed_by,
            env_syntax: quorate_model::env_file::EnvSyntax::Literal,
        });
        Command::ChangeAsset(parse(name), AssetChange::PutConfig { body, replaces: None, is_held: false })
    };
    writer.accept(put("colours", "red", None));
    writer.accept(put("passwords", "sealed", Some(Digest([1; 32]))));
    writer.accept(put("unused", "", None));
    for (version, number) in [("1.0", 2), ("1.1", 3)] {
        let version = version.to_owned();
        let digest = Digest([number; 32]);
        let origin = parse("n1");
        let package = Package { version, digest, bytes: 9, unpacked_bytes: 20, chunks: vec![digest], origin };
        writer.accept(Command::ChangeAsset(parse("app"), AssetChange::Publish(Arc::new(package))));
    }
    let configs = "[{name: colours, version: 1, on_change: rollout}, {name: passwords, version: 1, as: env}]";
    let keys = format!("name: app\nartifact: app@1.1\nconfigs: {configs}\nstop: {{linger: 2s}}");
    writer.accept(Command::Deploy { spec: spec(&keys) });
    writer.grant("app/0", "n3");
    writer.accept(put("colours", "blue", None));
    writer.refuse(Command::ChangeAsset(parse("colours"), AssetChange::DeleteConfig));
    writer.accept(Command::ChangeAsset(parse("unused"), AssetChange::DeleteConfig));
    writer.accept(Command::ChangeAsset(parse("app"), AssetChange::DeleteArtifact(Some("1.0".to_owned()))));
}

fn session(key: u128) -> SessionId {
    SessionId { group: parse("mail"), key }
}

fn open_sessions(writer: &mut Writer) {
    for key in 1..=4 {
        let spec = SessionSpec {
            identifier: format!("worker-{key}"),
            ttl: Millis(3_000),
            host: "10.0.0.7".to_owned(),
            port: 8080,
            metadata: "zone=a".to_owned(),
            tags: vec!["fast".to_owned()],
            campaigns: true,
            max_runs: 2,
        };
        writer.accept(Command::ChangeSession(SessionChange::Open(session(key), spec)));
    }
    writer.accept(Command::ChangeSession(SessionChange::Close(session(1))));
    writer.accept(Command::ChangeSession(SessionChange::Evict(parse("mail"), "worker-2".to_owned())));
    writer.accept(Command::ChangeSession(SessionChange::Expire(session(2))));
}

/// Leaves a cancelled run, one on a node and one at a worker.
fn run_jobs(writer: &mut Writer) {
    let specs = vec![
        spec("job: dump\ngroup: nightly\nschedule: \"30 2 * * *\"\nstate: {dir: data}"),
        spec("job: digest\nafter: dump\nworkers: mail\nretries: 2"),
    ];
    writer.accept(Command::DeployServices { specs });
    writer.accept(Command::SetGroupLimits(parse("nightly"), GroupRules::default(), Some(1)));
    use JobAction::{Cancel, Pause, Resume, Rewind, Run};
    for action in [Pause, Resume, Rewind, Run, Cancel(None), Run] {
        writer.accept(Command::SteerJob(parse("dump"), action));
    }
    writer.accept(Command::AdvanceRun(RunStep::Begin(RunKey { job: parse("dump"), number: 2 })));
    writer.grant("dump/0", "n2");
    writer.accept(Command::SteerJob(parse("digest"), Run));
    let run = RunKey { job: parse("digest"), number: 1 };
    writer.accept(Command::AdvanceRun(RunStep::Begin(run.clone())));
    writer.accept(Command::AdvanceRun(RunStep::Assign(run, 0, session(3))));
}

/// The cluster is a cell too: it ends slots of its parent in every way, and keeps one.
fn delegate(writer: &mut Writer) {
    use DelegationAction::{Forget, GiveBack, Start, Stop, Withdraw};
    let token = |revision| Token { epoch: Epoch(1), revision: Revision(revision) };
    let start = |revision| Start { token: token(revision), restart: 0, spec: spec("name: far") };
    for action in [start(5), Stop(token(6)), start(7), Withdraw, start(8), GiveBack, Forget, start(9)] {
        let step = DelegationStep { parent: ClusterId("parent".to_owned()), slot: parse("far/0"), action };
        writer.accept(Command::ChangeDelegation(step));
    }
}

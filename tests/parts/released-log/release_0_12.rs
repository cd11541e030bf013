//! Uses what came with release 0.12: patience, the names of services, and stacks.

#[path = "release_0_11.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::InstanceId;
use quorate_model::names::USUAL_RANGES;
use quorate_model::patience::{IsolationDefault, KeepReason, Patience};
use quorate_model::spec::{SpecDefaults, parse_services};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::Millis;
use quorate_state::PatienceChange;
use quorate_state::command::{Command, DataChange};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    writer.accept(Command::AdmitNode(admission("n16")));
    writer.accept(Command::SetAddressRange(Some(USUAL_RANGES[0])));
    write_patience(writer);
    write_stack(writer);
}

fn write_patience(writer: &mut Writer) {
    writer.accept(Command::SetIsolationDefault(IsolationDefault::Auto));
    writer.accept(Command::Deploy { spec: spec("name: patient") });
    writer.grant("patient/0", "n16");
    let instance = InstanceId { slot: parse("patient/0"), token: writer.state.current_token() };
    let change = |change| Command::ChangePatience(vec![(instance.clone(), change)]);
    for patience in [Patience::Unlimited(KeepReason::OnlyData), Patience::For(Millis(15_000))] {
        writer.accept(change(PatienceChange::Set(patience)));
        writer.accept(change(PatienceChange::Confirm(writer.state.revision)));
    }
}

fn deploy_stack(member: &str, image: &str, volume: &str) -> Command {
    let text = format!(
        "name: notes.stack\nstack: {{services: [{member}], volumes: [{{name: {volume}}}]}}\n\
         state: {{backup: {{repository: /mnt/backup, secret: passwords}}}}\n---\n\
         name: {member}\ngroup: notes\nexecutor: docker\nneeds: notes.stack\nplacement: {{with: notes.stack}}\n\
         spec: {{image: {image}, volumes_in: notes.stack, volumes: ['{volume}:/rows']}}"
    );
    let specs = parse_services(&text, &SpecDefaults::default()).unwrap_or_else(|why| panic!("{why}"));
    Command::DeployServices { specs: specs.into_iter().map(Arc::new).collect() }
}

fn write_stack(writer: &mut Writer) {
    let change = |change| Command::ChangeData(parse("notes.stack/0"), change);
    writer.accept(deploy_stack("notes-db", "db16", "rows"));
    writer.grant("notes.stack/0", "n16");
    let generation = writer.state.current_token();
    writer.accept(change(DataChange::Confirm { generation, base: None }));
    writer
        .accept(change(DataChange::RecordVolumes { generation, found: [("rows".to_owned(), true)].into() }));
    writer.refuse(deploy_stack("notes-db", "db16", "other"));
    writer.refuse(change(DataChange::EraseVolume("rows".to_owned())));
    writer.accept(deploy_stack("notes-db", "db17", "rows"));
    writer.accept(Command::RollBack { service: parse("notes.stack"), to: None });

    // Later levels refuse to start a member that has left its stack, so the log has to show what this one did.
    writer.accept(deploy_stack("notes-postgres", "db16", "rows"));
    if writer.propose(Command::Restart { service: parse("notes-db") }).is_ok() {
        writer.grant("notes-db/0", "n16");
    }

    writer.accept(change(DataChange::RequestBackup));
    let scope = RestoreScope { volumes: ["rows".to_owned()].into(), ..RestoreScope::default() };
    let restore = change(DataChange::RestoreStack { wanted: WantedBackup::Latest, if_latest: false, scope });
    writer.accept(restore.clone());
    let request = writer.state.current_token();
    writer.accept(change(DataChange::AnswerRestore { request, found: Err("there is none".to_owned()) }));
    // This request stays open, so that the snapshot holds one.
    writer.accept(restore);
}

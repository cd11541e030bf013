//! Uses what came with release 0.4: staged rollouts, groups, backups, notifications and silences.

#[path = "release_0_3.rs"]
mod earlier;

use quorate_model::backup::{BackupError, BackupStatus, SavedBackup};
use quorate_model::group::GroupRules;
use quorate_model::spec::OnFailure;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, RolloutAction};
use quorate_state::event::Severity;
use quorate_state::incident::{Delivery, Incident, IncidentStatus, Notification};

use crate::writer::{Writer, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    writer.accept(Command::SetOnFailure(OnFailure::RollBack));
    roll_out(writer);
    let mut rules = GroupRules::default();
    for (rule, value) in [("cpu", "4"), ("memory", "2g"), ("instances", "3"), ("windows", "sat 02:00-04:00")]
    {
        rules.set_rule(rule, value).expect("the rule is valid");
    }
    writer.accept(Command::SetGroupRules { group: parse("shop"), rules });
    writer.refuse(Command::Scale { service: parse("web"), replicas: 4 });

    let at = WallMs(5_000);
    let revision = writer.state.revision;
    let newest = Some(SavedBackup { at, revision, file: "backups/first".to_owned() });
    let error = Some(BackupError::Failed("the disk is full".to_owned()));
    let status = Some(BackupStatus { every: Millis(3_600_000), tried_at: WallMs(9_000), error, newest });
    writer.accept(Command::RecordBackup { node: parse("n1"), status });
    writer.accept(Command::RecordIncident(Box::new(incident())));
    writer.refuse(Command::RecordIncident(Box::new(incident())));
    let reason = "its disk is replaced".to_owned();
    writer.accept(Command::Silence { key: "n2".to_owned(), span: Millis(3_600_000), reason });
}

/// Steers one rollout in every way, goes back, and leaves another rollout in progress.
fn roll_out(writer: &mut Writer) {
    let deploy = |grace: u32| Command::Deploy {
        spec: spec(&format!(
            "name: web\nreplicas: 2\ngroup: shop\nupdate: {{canary: 1, approve: by_hand}}\nstop: {{grace: {grace}s}}"
        )),
    };
    writer.accept(deploy(1));
    writer.grant("web/0", "n1");
    writer.grant("web/1", "n2");
    writer.accept(deploy(2));
    for action in RolloutAction::ALL {
        writer.accept(Command::SteerRollout { service: parse("web"), action });
    }
    writer.accept(deploy(3));
    writer.accept(Command::RollBack { service: parse("web"), to: None });
    writer.accept(deploy(4));
}

fn incident() -> Incident {
    let key = "backup/n1".to_owned();
    let at = WallMs(9_000);
    Incident {
        number: 1,
        step: 1,
        began_at: at,
        cause: key.clone(),
        told: [(key.clone(), Severity::Warning)].into(),
        added: [key].into(),
        notification: Notification {
            status: IncidentStatus::Firing,
            sequence: 1,
            level: Severity::Warning,
            at,
            summary: "the backup of n1 failed".to_owned(),
            details: "the disk is full".to_owned(),
        },
        delivery: Delivery {
            sender: Some(parse("n2")),
            reached: ["chat".to_owned()].into(),
            failures: 1,
            errors: [("mail".to_owned(), "no answer".to_owned())].into(),
        },
    }
}

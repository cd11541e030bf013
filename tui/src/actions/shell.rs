//! The dialog that opens a shell inside of an instance. The shell is `quorate exec` as a child process, which borrows
//! the terminal.

use quorate_paint::chord::Chord;
use quorate_paint::theme::TextRole;
use quorate_view::{InstanceState, InstanceView, Severity};

use crate::actions::confirm::ask_confirmation;
use crate::app::App;
use crate::commands::Confirmation;
use crate::popup_state::dialog::{ConfirmedAction, Dialog};

/// For a service, takes the primary, as `quorate exec` does, or else a running instance on a node that allows a shell.
pub(crate) fn ask_shell(app: &mut App, by: Chord) {
    let is_refused = |instance: &InstanceView| {
        instance.node.as_ref().and_then(|node| app.find_node(node)).is_some_and(|node| node.refuses_exec)
    };
    let instances = app.instances_under(&app.current_subject()).into_iter();
    let service = app.service_under(&app.current_subject());
    let primary = service.and_then(|service| service.primary.as_ref()?.instance.as_ref());
    let running = instances
        .filter(|it| it.state == InstanceState::Running)
        .min_by_key(|it| (Some(&it.slot) != primary, is_refused(it)));
    let Some(InstanceView { slot, node: Some(node), .. }) = running else {
        return app.show_notice(Severity::Notice, "a shell needs a running instance");
    };
    if running.is_some_and(is_refused) {
        let text = format!("exec is off on {node}; to allow it: quorate settings set exec.allow=admin");
        return app.show_notice(Severity::Warning, text);
    }
    let is_machine = service.is_some_and(|service| service.spec.is_machine());
    let (title, how, way_back) = if is_machine {
        (
            "CONSOLE OF",
            format!("this is its serial console on {node}"),
            "ctrl-] returns here; the guest's login stays open",
        )
    } else {
        (
            "SHELL IN",
            format!("it runs on {node} with the instance's rights"),
            "exit or ctrl-d returns here; changes made in the shell stay",
        )
    };
    let notes = [
        format!("{how}, if exec.allow permits it"),
        "the audit trail records that you opened it; it ends with the instance".to_owned(),
    ];
    let about = [slot.to_string()];
    let dialog = Dialog::new(
        format!("{title} {slot}"),
        Confirmation::PressY,
        by,
        vec![ConfirmedAction::Shell(slot.to_string())],
    );
    let dialog = dialog.with_section("HOW", notes.map(|note| (note, TextRole::Base)).into());
    ask_confirmation(app, dialog, &about, way_back);
}

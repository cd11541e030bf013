//! Takes the patience of instances from the node. [`quorate_model::patience`] explains the rules.

use quorate_host::ports::ExecutorError;
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::patience::PatienceTable;
use quorate_model::units::BootMs;

use crate::protocol::GuardReply;
use crate::records::HeldLease;
use crate::supervisor::{ReplyTo, Supervisor};

impl Supervisor {
    pub(super) fn hold_patience(&mut self, to: ReplyTo, table: PatienceTable) {
        if let Err(error) = self.runs.save_patience(&table) {
            return self.replies.push((to, GuardReply::Refused(ExecutorError::Failed(format!("{error:#}")))));
        }
        self.patience = table;
        // Before the answer, because an address may have had no lifetime so far.
        self.renew_addresses();
        let request = self.twin.request_patience_reload(boot_now());
        self.patience_replies.push((request, to));
    }

    /// Answers once the twin holds the table too, because the leader then relies on either of them alone. Without a twin
    /// the node is not armed, and the next twin reads the table when it connects.
    pub(super) fn answer_patience(&mut self, now: BootMs) {
        for (request, to) in std::mem::take(&mut self.patience_replies) {
            if self.twin.has_confirmed(request) {
                self.replies.push((to, GuardReply::Done));
            } else if self.twin.will_not_confirm(request, now) {
                let error = ExecutorError::Failed("the guard's twin does not answer".to_owned());
                self.replies.push((to, GuardReply::Refused(error)));
            } else {
                self.patience_replies.push((request, to));
            }
        }
    }

    /// The lease from which this instance's deadline counts. An unknown lease counts as expired.
    pub(super) fn lease_of(&self, start: &StartInstance) -> HeldLease {
        self.lease.unwrap_or_default().extended_for(&start.id, &self.patience)
    }
}

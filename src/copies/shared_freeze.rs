//! Lets a backup and a standby copy read their changes in one freeze, so that the instance does not stand still twice.
//!
//! The backup waits briefly for a copy that is due, then freezes, and thaws when both have read. The copy joins before the
//! freeze begins, so it shows a moment after its standby asked for it, on which the measure of a failover's loss relies.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_host::lock::lock;
use quorate_model::units::BootMs;

use crate::standby_sender::Freezer;

/// Where the copies of one instance find a backup that waits for them.
#[derive(Default)]
pub struct FreezeMeeting(Mutex<Option<Sender<Guest>>>);

/// A copy, as the backup sees it. If either side fails, its channels close, so the other never waits in vain.
struct Guest {
    frozen: Sender<(Option<BootMs>, Vec<u32>)>,
    /// Arrives once the copy has read. It takes the answer whether the freeze has lasted.
    done: Receiver<Sender<bool>>,
}

/// The backup's side.
pub struct HostFreezer<'a> {
    own: &'a mut dyn Freezer,
    meeting: &'a FreezeMeeting,
    /// How long to wait for a copy.
    patience: &'a dyn Fn() -> Duration,
    guest: Option<Guest>,
}

/// The copy's side. It uses its own freezer unless a backup waits.
pub struct GuestFreezer<'a> {
    own: &'a mut dyn Freezer,
    meeting: &'a FreezeMeeting,
    joined: Option<(Sender<Sender<bool>>, Vec<u32>)>,
}

impl FreezeMeeting {
    pub fn host<'a>(
        &'a self,
        own: &'a mut dyn Freezer,
        patience: &'a dyn Fn() -> Duration,
    ) -> HostFreezer<'a> {
        HostFreezer { own, meeting: self, patience, guest: None }
    }

    pub fn guest<'a>(&'a self, own: &'a mut dyn Freezer) -> GuestFreezer<'a> {
        GuestFreezer { own, meeting: self, joined: None }
    }
}

impl Freezer for HostFreezer<'_> {
    /// With traced files, two freezes are shorter than one that has to read all that was written during the wait.
    fn is_ready(&mut self) -> bool {
        self.patience = &|| Duration::ZERO;
        self.own.is_ready()
    }

    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
        let (invitation, arrivals) = channel();
        *lock(&self.meeting.0) = Some(invitation);
        let guest = arrivals.recv_timeout((self.patience)()).ok();
        drop(arrivals);
        let thaw_at = self.own.freeze()?;
        self.guest =
            guest.filter(|guest| guest.frozen.send((thaw_at, self.own.frozen_processes().to_vec())).is_ok());
        Ok(thaw_at)
    }

    fn frozen_processes(&self) -> &[u32] {
        self.own.frozen_processes()
    }

    fn thaw(&mut self) -> anyhow::Result<()> {
        let answer = self.guest.take().and_then(|guest| guest.done.recv().ok());
        let thawed = self.own.thaw();
        if let Some(answer) = answer {
            let _the_copy_may_have_failed = answer.send(thawed.is_ok());
        }
        thawed
    }
}

impl Freezer for GuestFreezer<'_> {
    fn is_ready(&mut self) -> bool {
        self.own.is_ready()
    }

    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
        let invitation = lock(&self.meeting.0).take();
        let (frozen, news) = channel();
        let (finish, done) = channel();
        let is_awaited = invitation.is_some_and(|host| host.send(Guest { frozen, done }).is_ok());
        if is_awaited && let Ok((thaw_at, processes)) = news.recv() {
            self.joined = Some((finish, processes));
            return Ok(thaw_at);
        }
        self.own.freeze()
    }

    fn frozen_processes(&self) -> &[u32] {
        match &self.joined {
            Some((_, processes)) => processes,
            None => self.own.frozen_processes(),
        }
    }

    fn thaw(&mut self) -> anyhow::Result<()> {
        let Some((finish, _)) = self.joined.take() else { return self.own.thaw() };
        let (answer, has_lasted) = channel();
        finish.send(answer).ok().context("the backup whose freeze it shared has failed")?;
        ensure!(has_lasted.recv() == Ok(true), "the freeze that it shared with a backup ended early");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct LoggedFreezer<'a> {
        log: &'a Mutex<Vec<&'static str>>,
        lasts: bool,
    }

    impl Freezer for LoggedFreezer<'_> {
        fn freeze(&mut self) -> anyhow::Result<Option<BootMs>> {
            lock(self.log).push("freeze");
            Ok(None)
        }

        fn frozen_processes(&self) -> &[u32] {
            &[7]
        }

        fn thaw(&mut self) -> anyhow::Result<()> {
            lock(self.log).push("thaw");
            ensure!(self.lasts, "it ran");
            Ok(())
        }
    }

    fn read_frozen(mut freezer: impl Freezer, log: &Mutex<Vec<&'static str>>) -> bool {
        freezer.freeze().unwrap();
        assert_eq!(freezer.frozen_processes(), [7]);
        lock(log).push("read");
        freezer.thaw().is_ok()
    }

    #[test]
    fn a_copy_reads_within_the_freeze_of_a_waiting_backup_and_counts_only_if_that_has_lasted() {
        for lasts in [true, false] {
            let (meeting, log) = (&FreezeMeeting::default(), &Mutex::default());
            std::thread::scope(|scope| {
                let start_copy = || {
                    scope.spawn(move || {
                        assert_eq!(
                            read_frozen(meeting.guest(&mut LoggedFreezer { log, lasts: true }), log),
                            lasts
                        );
                    });
                    Duration::from_secs(60)
                };
                assert_eq!(
                    read_frozen(meeting.host(&mut LoggedFreezer { log, lasts }, &start_copy), log),
                    lasts
                );
            });
            assert_eq!(*lock(log), ["freeze", "read", "read", "thaw"]);
        }
    }

    #[test]
    fn a_copy_that_comes_too_late_has_a_freeze_of_its_own() {
        let (meeting, log) = (FreezeMeeting::default(), &Mutex::default());
        let mut own = LoggedFreezer { log, lasts: true };
        assert!(read_frozen(meeting.host(&mut own, &|| Duration::ZERO), log));
        assert!(read_frozen(meeting.guest(&mut own), log));
        assert_eq!(*lock(log), ["freeze", "read", "thaw"].repeat(2));
    }
}

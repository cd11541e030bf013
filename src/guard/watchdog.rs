//! The host's watchdog, a device that resets the host unless it is pinged in time. It enforces the deadlines when guard
//! and twin are both dead, and runs only while some instance has a deadline. This file handles the differences between
//! drivers; [`quorate_model::watchdog`] has the rule for timeouts and the argument why it is safe.

use std::io;

use quorate_model::units::{BootMs, Millis};
use quorate_model::watchdog::{WatchdogPing, plan_watchdog, reset_delay};

use crate::watchdog_device::WatchdogDevice;

/// A driver's flags: the timeout can be set; a plain close leaves the device running; the device has a pretimeout.
const CAN_SET_TIMEOUT: u32 = 0x80;
const OUTLIVES_CLOSE: u32 = 0x100;
const HAS_PRETIMEOUT: u32 = 0x200;

/// The name of Linux's IPMI driver, which has all three features but reports no flags.
const IPMI: &str = "IPMI";

/// A device is refused if its shortest timeout is above this, because every failover would wait for twice as long.
const MAX_SHORTEST_S: u64 = 60;

/// The interval between attempts to open a device that could not be used.
const RETRY_INTERVAL: Millis = Millis(1_000);

/// A limit so distant that it is never reached.
const NO_LIMIT: Millis = Millis(3_600_000);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeviceState {
    Closed,
    Stopped,
    /// With the last ping; `None` if the device was only just opened or started.
    Running(Option<WatchdogPing>),
}

/// One device, which this process alone has open.
#[derive(Debug)]
pub struct Watchdog<D> {
    device: D,
    state: DeviceState,
    /// The device's shortest timeout in seconds; 0 until the device has been opened.
    shortest_s: u64,
    next_attempt: BootMs,
    problem: Option<String>,
}

impl<D: WatchdogDevice> Watchdog<D> {
    pub fn new(device: D) -> Self {
        Self { device, state: DeviceState::Closed, shortest_s: 0, next_attempt: BootMs(0), problem: None }
    }

    /// Returns why the device does not hold the deadlines, if it does not.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns how long after its limit the device may take to reset the host.
    pub fn reset_delay(&self) -> Millis {
        reset_delay(self.shortest_s)
    }

    /// Keeps the host alive until `limit`, or stops the device for `None`. Returns the latest time to call this again.
    pub fn hold_limit(&mut self, limit: Option<BootMs>, now: BootMs) -> Option<BootMs> {
        if self.problem.is_some() && now < self.next_attempt {
            return Some(self.next_attempt);
        }
        let held = self.set_for(limit, now);
        self.problem = held.as_ref().err().map(|error| format!("{}: {error}", self.device.path().display()));
        held.unwrap_or_else(|_| {
            // A running device that cannot be pinged would reset a healthy host, so stop it.
            self.release();
            self.next_attempt = now + RETRY_INTERVAL;
            Some(self.next_attempt)
        })
    }

    /// Stops the device and closes it, so that other programs can use it.
    pub fn release(&mut self) {
        self.state = DeviceState::Closed;
        self.device.close();
    }

    fn set_for(&mut self, limit: Option<BootMs>, now: BootMs) -> io::Result<Option<BootMs>> {
        if self.state == DeviceState::Closed {
            self.open_device()?;
        }
        if limit.is_none() && (self.state == DeviceState::Stopped || self.device.set_running(false).is_ok()) {
            self.state = DeviceState::Stopped;
            return Ok(None);
        }
        // A device that cannot be stopped must be pinged again and again.
        let limit = limit.unwrap_or(now + NO_LIMIT);
        let mut last = if let DeviceState::Running(last) = self.state { last } else { None };
        if let Some(wanted_s) = plan_watchdog(now, limit, last, self.shortest_s) {
            let timeout_s = match last {
                Some(last) if last.timeout_s == wanted_s => wanted_s,
                _ => self.set_timeout_at_most(wanted_s)?,
            };
            if self.state == DeviceState::Stopped {
                self.device.set_running(true)?;
            }
            // Setting the timeout is not enough: IPMI's timer starts only with the first ping.
            self.device.ping()?;
            last = Some(WatchdogPing { at: now, timeout_s });
            self.state = DeviceState::Running(last);
        }
        Ok(last.map(|last| last.next_due()).filter(|due| now < *due))
    }

    /// Opens the device, checks that it has the required features, and finds its shortest timeout.
    fn open_device(&mut self) -> io::Result<()> {
        let flags = match self.device.open()? {
            (driver, 0) if driver == IPMI => CAN_SET_TIMEOUT | OUTLIVES_CLOSE | HAS_PRETIMEOUT,
            (driver, 0) => {
                return Err(io::Error::other(format!(
                    "its driver {driver:?} reports no features, so it may stop when the program that set it is killed"
                )));
            }
            (_, flags) => flags,
        };
        // Opening starts the device. A twin that was killed may also have left it running.
        self.state = DeviceState::Running(None);
        if flags & CAN_SET_TIMEOUT == 0 {
            return Err(io::Error::other("its driver has one fixed time"));
        }
        if flags & OUTLIVES_CLOSE == 0 {
            return Err(io::Error::other("its driver stops it when the program that set it is killed"));
        }
        // A pretimeout panics the kernel some seconds before the timeout, and may stop the device as it does so. The
        // kernel can also emulate one for a driver without the flag.
        if let Err(error) = self.device.clear_pretimeout()
            && self.device.read_pretimeout().map_or(flags & HAS_PRETIMEOUT != 0, |seconds| seconds > 0)
        {
            return Err(io::Error::other(format!("its pretimeout cannot be switched off: {error}")));
        }
        self.shortest_s = self.find_shortest_timeout()?;
        Ok(())
    }

    /// No request returns a device's shortest timeout. Drivers either refuse a shorter one or round it up.
    fn find_shortest_timeout(&mut self) -> io::Result<u64> {
        for seconds in 1..=MAX_SHORTEST_S {
            if let Some(set) = self.try_timeout(seconds)?.filter(|set| *set <= MAX_SHORTEST_S) {
                return Ok(set);
            }
        }
        Err(io::Error::other(format!("its shortest timeout is above {MAX_SHORTEST_S} s")))
    }

    /// Sets the longest timeout up to `most_s` that the device has, and returns it.
    fn set_timeout_at_most(&mut self, most_s: u64) -> io::Result<u64> {
        for seconds in (1..=most_s).rev() {
            if let Some(set) = self.try_timeout(seconds)?.filter(|set| *set <= most_s) {
                return Ok(set);
            }
        }
        Err(io::Error::other(format!("its driver refuses a timeout of {most_s} s")))
    }

    /// Returns the timeout that the device uses, or `None` if the value is outside of its range.
    fn try_timeout(&mut self, seconds: u64) -> io::Result<Option<u64>> {
        match self.device.set_timeout(seconds) {
            Ok(set) => Ok(Some(set).filter(|set| *set > 0)),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const START: BootMs = BootMs(100_000);

    /// A model of a Linux driver with its device.
    struct Driver {
        name: &'static str,
        flags: u32,
        /// The timeout that the driver makes of a requested one; `None` if it refuses the value.
        accept: fn(u64) -> Option<u64>,
        starts_on_open: bool,
        can_clear_pretimeout: bool,
        pretimeout_s: u64,
        timeout_s: u64,
        now: BootMs,
        /// The last ping; `None` while the device does not run.
        pinged: Option<BootMs>,
    }

    const SOFTDOG: Driver = Driver {
        name: "Software Watchdog",
        flags: CAN_SET_TIMEOUT | OUTLIVES_CLOSE,
        accept: Some,
        starts_on_open: true,
        can_clear_pretimeout: false,
        pretimeout_s: 0,
        timeout_s: 60,
        now: START,
        pinged: None,
    };
    const HPE: Driver = Driver {
        name: "HPE iLO2+ HW Watchdog Timer",
        flags: SOFTDOG.flags | HAS_PRETIMEOUT,
        can_clear_pretimeout: true,
        pretimeout_s: 9,
        ..SOFTDOG
    };
    const BMC: Driver = Driver { name: IPMI, flags: 0, starts_on_open: false, pretimeout_s: 5, ..HPE };
    const INTEL: Driver = Driver { name: "iTCO_wdt", accept: |s| (s >= 3).then_some(s), ..SOFTDOG };
    const COARSE: Driver =
        Driver { name: "coarse", accept: |s| Some(s.next_power_of_two().max(2)), ..SOFTDOG };
    const SHORT: Driver = Driver { name: "short", accept: |s| (s <= 4).then_some(s), ..SOFTDOG };

    impl Driver {
        /// When the host is reset or panics, unless the device is pinged.
        fn fires_at(&self) -> Option<BootMs> {
            Some(self.pinged? + Millis(self.timeout_s.saturating_sub(self.pretimeout_s) * 1_000))
        }

        /// When the host is reset if the holder is killed at `at`. The close pings a running device.
        fn reset_after_kill(&self, at: BootMs) -> BootMs {
            assert!(self.pinged.is_some(), "{} does not run", self.name);
            at + Millis(self.timeout_s * 1_000)
        }
    }

    impl WatchdogDevice for Driver {
        fn path(&self) -> &Path {
            Path::new("/dev/watchdog")
        }

        fn open(&mut self) -> io::Result<(String, u32)> {
            self.pinged = self.starts_on_open.then_some(self.now);
            Ok((self.name.to_owned(), self.flags))
        }

        fn close(&mut self) {
            self.pinged = None;
        }

        fn set_running(&mut self, is_running: bool) -> io::Result<()> {
            self.pinged = is_running.then_some(self.now);
            Ok(())
        }

        fn set_timeout(&mut self, seconds: u64) -> io::Result<u64> {
            self.timeout_s = (self.accept)(seconds).ok_or(io::ErrorKind::InvalidInput)?;
            self.pinged = self.pinged.map(|_| self.now);
            Ok(self.timeout_s)
        }

        fn clear_pretimeout(&mut self) -> io::Result<()> {
            if !self.can_clear_pretimeout {
                return Err(io::ErrorKind::Unsupported.into());
            }
            self.pretimeout_s = 0;
            Ok(())
        }

        fn read_pretimeout(&mut self) -> io::Result<u64> {
            Ok(self.pretimeout_s)
        }

        fn ping(&mut self) -> io::Result<()> {
            self.pinged = Some(self.now);
            Ok(())
        }
    }

    #[test]
    fn every_driver_keeps_a_healthy_host_alive_and_resets_it_within_the_delay_after_a_kill() {
        for (driver, delay_s) in [(SOFTDOG, 2), (HPE, 2), (BMC, 2), (INTEL, 6), (COARSE, 4), (SHORT, 2)] {
            let name = driver.name;
            let limit = START + Millis(25_100);
            let mut watchdog = Watchdog::new(driver);
            let mut next = Some(START);
            while let Some(now) = next {
                watchdog.device.now = now;
                next = watchdog.hold_limit(Some(limit), now);
                assert_eq!(
                    (watchdog.problem(), watchdog.reset_delay()),
                    (None, Millis(delay_s * 1_000)),
                    "{name}"
                );
                let fires_at = watchdog.device.fires_at().unwrap();
                assert!(next.unwrap_or(limit) < fires_at, "{name} fires at {fires_at:?} on a healthy host");
                let reset = watchdog.device.reset_after_kill(fires_at);
                assert!(reset <= limit + watchdog.reset_delay(), "{name} may reset as late as {reset:?}");
            }
            assert_eq!(watchdog.hold_limit(None, limit), None);
            assert_eq!(watchdog.device.fires_at(), None, "{name} runs without a deadline");
            watchdog.hold_limit(Some(limit + Millis(5_000)), limit);
            assert!(watchdog.device.fires_at().is_some(), "{name} was not started again");
        }
    }

    #[test]
    fn the_delay_is_known_before_anything_has_a_deadline() {
        let mut watchdog = Watchdog::new(INTEL);
        assert_eq!(watchdog.hold_limit(None, START), None);
        assert_eq!((watchdog.reset_delay(), watchdog.device.fires_at()), (Millis(6_000), None));
    }

    #[test]
    fn a_device_that_cannot_keep_the_promise_is_stopped_and_the_reason_is_named() {
        for (driver, why) in [
            (Driver { can_clear_pretimeout: false, ..HPE }, "pretimeout cannot be switched off"),
            (Driver { flags: 0, ..SOFTDOG }, "\"Software Watchdog\" reports no features"),
            (Driver { flags: OUTLIVES_CLOSE, ..SOFTDOG }, "one fixed time"),
            (Driver { flags: CAN_SET_TIMEOUT, ..SOFTDOG }, "stops it when the program"),
            (Driver { accept: |s| Some(s.max(120)), ..SOFTDOG }, "shortest timeout is above 60 s"),
        ] {
            let mut watchdog = Watchdog::new(driver);
            watchdog.hold_limit(Some(START + Millis(5_000)), START);
            assert!(watchdog.problem().is_some_and(|it| it.contains(why)), "{:?}", watchdog.problem());
            assert_eq!(watchdog.device.fires_at(), None, "{why}");
        }
    }
}

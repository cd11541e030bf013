//! The requests of Linux's watchdog interface, and the driver settings that must be checked before a device is opened.
//! Does not decide on timeouts.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::ioctl::{Getter, Opcode, Setter, Updater, ioctl, opcode};

/// The ioctl group of watchdog requests.
const WATCHDOG_REQUESTS: u8 = b'W';
const GET_SUPPORT: Opcode = opcode::read::<WatchdogInfo>(WATCHDOG_REQUESTS, 0);
const SET_OPTIONS: Opcode = opcode::read::<i32>(WATCHDOG_REQUESTS, 4);
const SET_TIMEOUT: Opcode = opcode::read_write::<i32>(WATCHDOG_REQUESTS, 6);
const SET_PRETIMEOUT: Opcode = opcode::read_write::<i32>(WATCHDOG_REQUESTS, 8);
const GET_PRETIMEOUT: Opcode = opcode::read::<i32>(WATCHDOG_REQUESTS, 9);

/// Options of [`SET_OPTIONS`].
const DISABLE: i32 = 1;
const ENABLE: i32 = 2;

/// Writing this before the close stops the device. Writing anything else only pings it.
const MAGIC_CLOSE: &[u8] = b"V";

/// The kernel's `struct watchdog_info`.
#[repr(C)]
struct WatchdogInfo {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

/// What the twin asks of a watchdog. Tests implement it with models of real drivers.
pub trait WatchdogDevice {
    /// The name of the device in messages.
    fn path(&self) -> &Path;
    /// Opens the device, which starts most devices. Returns the driver's name and its `WDIOF_` flags.
    fn open(&mut self) -> io::Result<(String, u32)>;
    /// Stops and closes the device, if it is open.
    fn close(&mut self);
    fn set_running(&mut self, is_running: bool) -> io::Result<()>;
    /// Sets the timeout, and returns the value that the device actually uses.
    fn set_timeout(&mut self, seconds: u64) -> io::Result<u64>;
    fn clear_pretimeout(&mut self) -> io::Result<()>;
    fn read_pretimeout(&mut self) -> io::Result<u64>;
    fn ping(&mut self) -> io::Result<()>;
}

/// A device such as `/dev/watchdog`. Dropping it closes the file and leaves the device running.
#[derive(Debug)]
pub struct DeviceFile {
    path: PathBuf,
    file: Option<File>,
}

impl DeviceFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, file: None }
    }

    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| io::Error::other("the device is not open"))
    }

    /// Sends a request whose argument is a number of seconds, and returns the number that the kernel writes back.
    #[expect(unsafe_code, reason = "devices are reached by requests whose types only their headers know")]
    fn exchange_seconds<const REQUEST: Opcode>(&self, seconds: u64) -> io::Result<u64> {
        let mut value = i32::try_from(seconds).unwrap_or(i32::MAX);
        // SAFETY: for each request that is passed here, the kernel reads or writes at most one integer.
        unsafe { ioctl(self.file()?, Updater::<REQUEST, i32>::new(&mut value)) }?;
        Ok(u64::try_from(value).unwrap_or_default())
    }
}

impl WatchdogDevice for DeviceFile {
    fn path(&self) -> &Path {
        &self.path
    }

    #[expect(unsafe_code, reason = "devices are reached by requests whose types only their headers know")]
    fn open(&mut self) -> io::Result<(String, u32)> {
        let real_path = self.path.canonicalize()?;
        let name = real_path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(why) = explain_unfit_settings(Path::new("/sys"), &name) {
            return Err(io::Error::other(why));
        }
        let file =
            OpenOptions::new().write(true).open(&self.path).map_err(|error| match error.raw_os_error() {
                Some(libc::EBUSY) => {
                    io::Error::other("another program uses it, such as systemd by RuntimeWatchdogSec")
                }
                _ => error,
            })?;
        // SAFETY: the kernel fills in a struct with exactly this layout.
        let info = unsafe { ioctl(&file, Getter::<GET_SUPPORT, WatchdogInfo>::new()) }
            .map_err(|error| io::Error::other(format!("it is not a watchdog device: {error}")))?;
        self.file = Some(file);
        let identity = info.identity.split(|byte| *byte == 0).next().unwrap_or_default();
        Ok((String::from_utf8_lossy(identity).into_owned(), info.options))
    }

    fn close(&mut self) {
        if let Some(mut file) = self.file.take() {
            let _ = file.write_all(MAGIC_CLOSE);
        }
    }

    #[expect(unsafe_code, reason = "devices are reached by requests whose types only their headers know")]
    fn set_running(&mut self, is_running: bool) -> io::Result<()> {
        let option = if is_running { ENABLE } else { DISABLE };
        // SAFETY: the kernel reads an integer.
        Ok(unsafe { ioctl(self.file()?, Setter::<SET_OPTIONS, i32>::new(option)) }?)
    }

    fn set_timeout(&mut self, seconds: u64) -> io::Result<u64> {
        self.exchange_seconds::<SET_TIMEOUT>(seconds)
    }

    fn clear_pretimeout(&mut self) -> io::Result<()> {
        self.exchange_seconds::<SET_PRETIMEOUT>(0).map(drop)
    }

    fn read_pretimeout(&mut self) -> io::Result<u64> {
        self.exchange_seconds::<GET_PRETIMEOUT>(0)
    }

    fn ping(&mut self) -> io::Result<()> {
        // Every driver takes a write as a ping, while the request for a ping is optional.
        self.file()?.write_all(b"\0")
    }
}

/// Returns the reason if the settings of its driver rule out the device with this file name.
fn explain_unfit_settings(sysfs: &Path, device: &str) -> Option<&'static str> {
    let is_set = |file: &str, values: &[&str]| {
        fs::read_to_string(sysfs.join(file)).is_ok_and(|value| values.contains(&value.trim()))
    };
    // IPMI's driver is not listed in the class of watchdogs. If it is loaded, it owns `/dev/watchdog`; otherwise that
    // name is an alias of `watchdog0`.
    let is_ipmi = device == "watchdog" && sysfs.join("module/ipmi_watchdog").exists();
    let settings = match device {
        _ if is_ipmi => "module/ipmi_watchdog/parameters".to_owned(),
        "watchdog" => "class/watchdog/watchdog0".to_owned(),
        other => format!("class/watchdog/{other}"),
    };
    // With `nowayout` the device could never be stopped, and every exit of the guard would reset the host.
    if is_set(&format!("{settings}/nowayout"), &["1", "Y"]) {
        return Some("its driver was loaded with nowayout, so it could not be stopped any more");
    }
    (is_ipmi && is_set(&format!("{settings}/action"), &["none"]))
        .then_some("its driver was loaded with action=none, so it would not reset the host")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_cannot_be_stopped_or_resets_nothing_is_refused_before_it_is_opened() {
        let sysfs = tempfile::tempdir().unwrap();
        let set = |file: &str, value: &str| {
            let path = sysfs.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        };
        let why = |device| explain_unfit_settings(sysfs.path(), device).unwrap_or("fit");
        set("class/watchdog/watchdog0/nowayout", "1");
        assert!(why("watchdog").contains("nowayout") && why("watchdog0").contains("nowayout"));
        assert_eq!(why("watchdog1"), "fit");
        set("module/ipmi_watchdog/parameters/action", "reset");
        assert_eq!(why("watchdog"), "fit");
        set("module/ipmi_watchdog/parameters/action", "none");
        assert!(why("watchdog").contains("action=none"));
        set("module/ipmi_watchdog/parameters/nowayout", "Y");
        assert!(why("watchdog").contains("nowayout"));
    }

    #[test]
    fn nothing_is_written_to_a_file_that_is_not_a_watchdog() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut device = DeviceFile::new(file.path().to_owned());
        assert!(device.open().unwrap_err().to_string().contains("not a watchdog device"));
        device.close();
        assert_eq!(fs::read(file.path()).unwrap(), b"");
    }
}

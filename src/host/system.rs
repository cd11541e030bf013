//! Small shared helpers for the host: clocks, boot id, processes and accounts.

use std::ffi::{CStr, CString};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use quorate_model::ids::BootId;
use quorate_model::units::{BootMs, CpuMillis, Millis, WallMs};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns the time on the boot clock, which includes time in suspend.
pub fn boot_now() -> BootMs {
    let now = clock_gettime(ClockId::Boottime);
    BootMs(now.tv_sec as u64 * 1_000 + now.tv_nsec as u64 / 1_000_000)
}

/// Returns this host's wall-clock time. It is read through the C library, where tests can shift it.
pub fn wall_now() -> WallMs {
    WallMs(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64))
}

/// Reads a system file as text, replacing invalid UTF-8. Names of programs, mounts and accounts may contain any bytes,
/// and the kernel may truncate one in the middle of a character. That must not make the rest unreadable.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

pub fn name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Sends a state change to the service manager, if `NOTIFY_SOCKET` is set.
pub fn notify_service_manager(state: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

pub fn boot_id() -> io::Result<BootId> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(BootId(text.trim().to_owned()))
}

/// From ioprio_set(2): the calls are about one thread, and a priority has its class above 13 bits for the level.
const IOPRIO_WHO_PROCESS: libc::c_long = 1;
/// The lowest level of the real-time class. mq-deadline tells only classes apart, so a better level of the ordinary
/// class would have no effect there.
const URGENT_DISK_PRIORITY: libc::c_long = (1 << 13) | 7;

/// Raises the processor and disk priority of this thread and the threads it starts, if permitted. On a busy host, a
/// delayed vote, heartbeat or log write can cause a needless election.
pub fn raise_priority() {
    let _ = rustix::process::setpriority_process(None, -10);
    set_disk_priority(URGENT_DISK_PRIORITY);
}

/// Undoes [`raise_priority`], for what is started on behalf of a service. It may be called between fork and exec.
pub fn reset_priority() {
    if rustix::process::getpriority_process(None).is_ok_and(|nice| nice < 0) {
        let _ = rustix::process::setpriority_process(None, 0);
    }
    if has_raised_disk_priority(0) {
        set_disk_priority(0);
    }
}

/// True if the thread has the disk priority of [`raise_priority`]. The id 0 means this thread.
#[expect(unsafe_code, reason = "no library wraps this system call")]
pub fn has_raised_disk_priority(thread: u32) -> bool {
    // SAFETY: the call takes only numbers.
    unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, thread) == URGENT_DISK_PRIORITY }
}

#[expect(unsafe_code, reason = "no library wraps this system call")]
fn set_disk_priority(priority: libc::c_long) {
    // SAFETY: the call takes only numbers.
    unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, priority) };
}

/// The most malloc arenas. With the default of eight per processor, each of a node's threads retains its own free
/// memory.
#[cfg(target_env = "gnu")]
const MAX_HEAPS: libc::c_int = 2;
/// Allocations of at least this size are mapped separately, and returned to the kernel when freed. By default glibc
/// raises the threshold to the largest size freed so far, up to 32 MiB, and retains everything smaller.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD: libc::c_int = 256 * 1024;

/// Configures the allocator to retain little freed memory. Must be called before any thread is started.
pub fn limit_allocator_memory() {
    #[cfg(target_env = "gnu")]
    for (setting, value) in [(libc::M_ARENA_MAX, MAX_HEAPS), (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD)] {
        #[expect(unsafe_code, reason = "the C library has no other way to be told")]
        // SAFETY: `mallopt` takes two numbers and rejects unknown settings.
        unsafe {
            libc::mallopt(setting, value);
        }
    }
}

/// Returns freed heap memory to the kernel. Takes a few milliseconds.
pub fn release_memory() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "the C library has no other way to be told")]
    // SAFETY: it takes the allocator's own locks and touches nothing that is in use.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// The variable that passes the descriptor limit from before [`raise_descriptor_limit`] to a child.
pub const DESCRIPTORS_VARIABLE: &str = "QUORATE_DESCRIPTORS";
/// The highest descriptor limit that this process asks for.
const MAX_DESCRIPTORS: u64 = 65_536;
static DESCRIPTORS_BEFORE: OnceLock<u64> = OnceLock::new();

/// Raises the limit on open descriptors as far as allowed, and returns the new limit. Each connection needs a
/// descriptor, and the default limit is too low for a node.
pub fn raise_descriptor_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let soft = limit.current.unwrap_or(u64::MAX);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    DESCRIPTORS_BEFORE.get_or_init(|| soft);
    let wanted = hard.min(MAX_DESCRIPTORS).max(soft);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum });
    usize::try_from(if raised.is_ok() { wanted } else { soft }).unwrap_or(usize::MAX)
}

/// The value of [`DESCRIPTORS_VARIABLE`] for a child, if this process raised its limit.
pub fn original_descriptor_limit() -> Option<String> {
    DESCRIPTORS_BEFORE.get().map(ToString::to_string)
}

/// Undoes a parent's [`raise_descriptor_limit`]: services get the limit that the node was started with.
pub fn restore_descriptor_limit() {
    let before = std::env::var(DESCRIPTORS_VARIABLE).ok().and_then(|text| text.parse().ok());
    limit_descriptors(before);
}

/// Undoes this process's own [`raise_descriptor_limit`].
pub fn lower_descriptor_limit() {
    limit_descriptors(DESCRIPTORS_BEFORE.get().copied());
}

fn limit_descriptors(before: Option<u64>) {
    let Some(before) = before.filter(|before| *before > 0) else { return };
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.map_or(before, |now| now.min(before));
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(current), maximum: limit.maximum });
}

/// The umask that leaves permissions to the owner alone.
const PRIVATE_UMASK: u32 = 0o077;
static UMASK_BEFORE: OnceLock<u32> = OnceLock::new();

/// Makes this process, including its libraries, create files and folders that only its account can access. Must be
/// called before any other thread creates files.
pub fn set_private_umask() {
    let before = rustix::process::umask(Mode::from_raw_mode(PRIVATE_UMASK)).as_raw_mode();
    UMASK_BEFORE.get_or_init(|| before);
}

/// Makes a child use the umask that this process was started with, so that the node's private umask does not affect
/// services.
pub fn with_original_umask(command: &mut Command) -> &mut Command {
    let Some(before) = UMASK_BEFORE.get().copied() else { return command };
    #[expect(unsafe_code, reason = "a child's umask is set between fork and exec")]
    // SAFETY: the hook makes one system call, and neither locks nor allocates.
    unsafe {
        command.pre_exec(move || {
            rustix::process::umask(Mode::from_raw_mode(before));
            Ok(())
        })
    }
}

/// One process as described by /proc/PID/stat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessStat {
    /// Its state's letter; `Z` and `X` are dead.
    pub state: u8,
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    /// The kernel's `PF_*` flags.
    flags: u64,
    /// Processor time, user and system, in clock ticks.
    pub cpu_ticks: u64,
    pub threads: u32,
    /// The start time in clock ticks since boot. Together with the process id and boot id, it identifies a process.
    pub start_time: u64,
}

impl ProcessStat {
    /// Reads one process; `None` if there is none, or if it cannot be read.
    pub fn read(pid: u32) -> Option<Self> {
        Self::try_read(pid).ok().flatten()
    }

    /// Reads one process. Returns `None` only if the process certainly does not exist.
    fn try_read(pid: u32) -> io::Result<Option<Self>> {
        match read_text(format!("/proc/{pid}/stat")) {
            Ok(text) => Self::parse(&text).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into()),
            // `ESRCH` means that the process exited during the read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The name may hold spaces and parentheses, so fields count from the last closing one.
    fn parse(text: &str) -> Option<Self> {
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let number = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
        Some(Self {
            state: *fields.first()?.as_bytes().first()?,
            parent: number(1)? as u32,
            group: number(2)? as u32,
            session: number(3)? as u32,
            flags: number(6)?,
            cpu_ticks: number(11)? + number(12)?,
            threads: number(17)? as u32,
            start_time: number(19)?,
        })
    }

    /// Returns the start time. A clock tick is 10 ms on every Linux target that Rust's standard library supports.
    pub fn started_at(&self) -> BootMs {
        BootMs(self.start_time * 10)
    }

    /// Its processor time so far, in microseconds.
    pub fn cpu_time_us(&self) -> u64 {
        self.cpu_ticks * 10_000
    }

    /// A zombie counts as dead.
    pub fn is_dead(&self) -> bool {
        matches!(self.state, b'Z' | b'X' | b'x')
    }

    /// True if the process is exiting or dead. A process leaves its control group before it becomes a zombie. For a
    /// container's first process that can take long, because it waits for all the others.
    pub fn is_exiting(&self) -> bool {
        self.is_dead() || self.flags & libc::PF_EXITING as u64 != 0
    }
}

/// True if a process with this id and start time is alive. The start time guards against reuse of the id. A process
/// that cannot be read, for example when descriptors run out, counts as alive, so that no second instance starts in its
/// place.
pub fn is_process_alive(pid: u32, start_time: u64) -> bool {
    match ProcessStat::try_read(pid) {
        Ok(stat) => stat.is_some_and(|stat| stat.start_time == start_time && !stat.is_dead()),
        Err(_) => true,
    }
}

/// Returns the real, effective, saved and filesystem user ids of a process, or `None` if there is no such process.
pub fn process_users(pid: u32) -> Option<Vec<u32>> {
    let text = read_text(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    line.split_ascii_whitespace().map(|user| user.parse().ok()).collect()
}

/// Resident memory of a process, in KiB.
pub fn resident_kib(pid: u32) -> Option<u64> {
    let text = read_text(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

/// The unenforced limit that is reported when an instance's memory limit does not cover swap.
pub const SWAP_NOT_LIMITED: &str = "memory_limit, as far as swap goes";

/// True if this host has swap. Without swap, a missing swap limit does not matter.
pub fn has_swap() -> bool {
    // The first line is the header.
    read_text("/proc/swaps").is_ok_and(|text| text.lines().count() > 1)
}

/// Reads a counter from a control group file of `KEY VALUE` lines. Returns 0 if the file or key is missing.
pub fn read_counter(folder: &Path, name: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(folder.join(name)).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(name, _)| *name == key)
        .and_then(|(_, value)| value.trim().parse().ok())
        .unwrap_or(0)
}

/// All process ids of the host that this process sees.
pub fn process_ids() -> Vec<u32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Returns the disk that holds a path, as `MAJOR:MINOR`; `None` for a file system in memory or on several disks.
pub fn disk_of(path: &Path) -> Option<String> {
    // The folder itself may not be there yet.
    let found = path.ancestors().find_map(|path| rustix::fs::stat(path).ok())?;
    let number = |device: u64| format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let device = std::path::PathBuf::from("/sys/dev/block").join(number(found.st_dev)).canonicalize().ok()?;
    // Limits are set on whole disks.
    let disk = if device.join("partition").exists() { device.parent()?.to_path_buf() } else { device };
    Some(std::fs::read_to_string(disk.join("dev")).ok()?.trim().to_owned())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Its name, or its number where it has none.
    pub name: String,
    pub uid: u32,
    /// Its own group.
    pub gid: u32,
    /// All its groups.
    pub groups: Vec<u32>,
    pub home: String,
}

impl Account {
    pub fn current() -> io::Result<Self> {
        let uid = rustix::process::getuid().as_raw();
        Ok(find_account(AccountQuery::Uid(uid))?.unwrap_or_else(|| Self::from_uid(uid)))
    }

    /// The account of that name or number.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        if let Ok(uid) = name.parse() {
            return Ok(Some(find_account(AccountQuery::Uid(uid))?.unwrap_or_else(|| Self::from_uid(uid))));
        }
        let Ok(name) = CString::new(name) else { return Ok(None) };
        find_account(AccountQuery::Name(&name))
    }

    fn from_uid(uid: u32) -> Self {
        Self { name: uid.to_string(), uid, gid: uid, groups: vec![uid], home: "/".to_owned() }
    }
}

enum AccountQuery<'a> {
    Name(&'a CStr),
    Uid(u32),
}

#[expect(unsafe_code, reason = "the account database is reached only through the C library")]
fn find_account(query: AccountQuery<'_>) -> io::Result<Option<Account>> {
    let mut buffer = vec![0 as libc::c_char; 16 * 1024];
    let mut entry = std::mem::MaybeUninit::<libc::passwd>::uninit();
    let mut found: *mut libc::passwd = std::ptr::null_mut();
    // SAFETY: every pointer is to memory that lives through the call, with its true length.
    let status = unsafe {
        let entry = entry.as_mut_ptr();
        let text = buffer.as_mut_ptr();
        let length = buffer.len();
        match query {
            AccountQuery::Name(name) => libc::getpwnam_r(name.as_ptr(), entry, text, length, &mut found),
            AccountQuery::Uid(uid) => libc::getpwuid_r(uid, entry, text, length, &mut found),
        }
    };
    if found.is_null() {
        // "Not found" is reported as 0 or as one of a few codes, depending on the system.
        let absent = matches!(status, 0 | libc::ENOENT | libc::ESRCH);
        return if absent { Ok(None) } else { Err(io::Error::from_raw_os_error(status)) };
    }
    // SAFETY: found is not null, so the call filled `entry`, whose pointers are into `buffer`.
    let account = unsafe {
        let entry = entry.assume_init();
        let mut groups = vec![0 as libc::gid_t; 1_024];
        let mut count = groups.len() as libc::c_int;
        if libc::getgrouplist(entry.pw_name, entry.pw_gid, groups.as_mut_ptr(), &mut count) < 0 {
            return Err(io::Error::other("the account is in more than 1,024 groups"));
        }
        groups.truncate(usize::try_from(count).unwrap_or(0));
        Account {
            name: CStr::from_ptr(entry.pw_name).to_string_lossy().into_owned(),
            uid: entry.pw_uid,
            gid: entry.pw_gid,
            groups,
            home: CStr::from_ptr(entry.pw_dir).to_string_lossy().into_owned(),
        }
    };
    Ok(Some(account))
}

/// The shortest interval over which processor use is measured. The kernel counts in ticks of 10 ms, so one tick between
/// two close readings would look like several cores.
pub const MIN_CPU_INTERVAL: Millis = Millis(500);

/// Returns the mean processor use, given `used_us` microseconds of processor time during `passed`.
pub fn mean_cpu_use(used_us: u64, passed: Millis) -> CpuMillis {
    // Microseconds of use in a millisecond are thousandths of one core.
    CpuMillis(u32::try_from(used_us / passed.0.max(1)).unwrap_or(u32::MAX))
}

/// Parses an address from /proc/net/tcp or udp, which prints it as 32-bit words in host byte order. On a little-endian
/// machine, `0100007F:1F90` is 127.0.0.1:8080.
pub fn parse_proc_address(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let word =
        |at: usize| u32::from_str_radix(address.get(at * 8..at * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let address = if address.len() == 8 {
        IpAddr::from(Ipv4Addr::from(word(0)?))
    } else {
        let words = [word(0)?, word(1)?, word(2)?, word(3)?];
        IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(words.concat()).ok()?)).to_canonical()
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_whose_name_looks_like_fields_is_read_right() {
        let text = "42 (a) R 7) S 1 42 43 0 -1 4194560 1 2 3 4 50 60 7 8 20 0 3 0 987 1000 250 5 6 7";
        let stat = ProcessStat::parse(text).unwrap();
        assert_eq!((stat.parent, stat.group, stat.session), (1, 42, 43));
        assert_eq!((stat.cpu_ticks, stat.threads, stat.start_time), (110, 3, 987));
    }

    #[test]
    fn a_process_that_sleeps_in_its_exit_is_exiting_and_not_dead_yet() {
        let with_flags = |flags: u32| {
            ProcessStat::parse(&format!("42 (a) S 1 42 43 0 -1 {flags} 1 2 3 4 50 60 7 8 20 0 3 0 987"))
                .unwrap()
        };
        assert!(!with_flags(0x40_0100).is_exiting());
        assert!(with_flags(0x40_0104).is_exiting() && !with_flags(0x40_0104).is_dead());
    }

    #[test]
    fn a_process_is_read_whatever_bytes_its_name_has() {
        use std::ffi::OsStr;
        use std::os::unix::ffi::OsStrExt;
        let folder = tempfile::tempdir().unwrap();
        // The kernel keeps 15 bytes of a name: the eighth letter of the first is cut in two. The second is no text.
        for name in ["сервисный".as_bytes(), b"a) R 1 (\xff\xfe", b" ) ( "] {
            let program = folder.path().join(OsStr::from_bytes(name));
            std::fs::copy("/bin/sleep", &program).unwrap();
            let mut child = Command::new(&program).arg("100").spawn().unwrap();
            let pid = child.id();
            let stat = ProcessStat::read(pid).unwrap();
            assert_eq!((stat.parent, stat.threads), (std::process::id(), 1), "{name:?}");
            assert!(is_process_alive(pid, stat.start_time) && !is_process_alive(pid, stat.start_time + 1));
            assert_eq!(process_users(pid), process_users(std::process::id()));
            assert!(resident_kib(pid).is_some());
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(!is_process_alive(pid, stat.start_time), "{name:?}");
        }
    }

    #[test]
    fn hurrying_is_given_up_again() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        // A thread of its own: a test must not change the priority of others.
        let after = std::thread::spawn(move || {
            raise_priority();
            reset_priority();
            nice()
        });
        assert!(after.join().unwrap() >= 0);
    }

    #[test]
    fn this_process_has_a_start_time_and_its_account_a_group() {
        assert!(ProcessStat::read(std::process::id()).is_some_and(|stat| !stat.is_dead()));
        assert!(!Account::current().unwrap().groups.is_empty());
        assert_eq!(Account::find("no-such-account-here").unwrap(), None);
        assert!(boot_now().0 > 0 && !boot_id().unwrap().0.is_empty());
    }
}

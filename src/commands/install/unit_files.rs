//! The text of the node's unit and of its drop-ins. The unit belongs to the administrator once it is written. What a
//! later release may have to change is in the drop-ins, which an upgrade can replace without losing anybody's edits.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The drop-ins, from the folder of units. Their names sort first, so that an administrator's own take precedence.
/// The unit that begins the handover is written and removed with them.
pub(super) const DROP_INS: [&str; 5] = [
    HANDOVER_UNIT,
    "quorate.service.d/00-quorate.conf",
    "quorate.slice.d/00-quorate.conf",
    "quorate-.slice.d/00-quorate.conf",
    "user@.service.d/00-quorate.conf",
];

const HANDOVER_UNIT: &str = "quorate-handover.service";

const DROP_IN_HEAD: &str =
    "# An upgrade of Quorate replaces this file. Put your own settings into another one beside it.";

/// Five times the share of another unit, or of a container that Quorate did not start. Instances run outside of the
/// unit, and do not get it. It is no higher because the unit also copies data and makes backups.
const WEIGHTS: &str = "\n[Service]\nCPUWeight=500\nIOWeight=500\n";

/// Returns the unit file for the node with this configuration file. Stopping the unit kills only the node process: the
/// guard keeps the instances running while the lease lasts, and the next node process adopts them. Without
/// `StartLimitIntervalSec=0`, systemd would give up after five quick failures, such as while an address is late at boot.
pub(super) fn unit_text(program: &Path, file: &Path) -> String {
    format!(
        "[Unit]
Description=Quorate node
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={} node --config {}
KillMode=process
Delegate=yes
Restart=always
RestartSec=1
TimeoutStartSec=infinity
TasksMax=infinity

[Install]
WantedBy=multi-user.target
",
        quote(program),
        quote(file)
    )
}

/// Quotes and escapes a path for a command line in a unit file, as systemd.syntax(7) describes. The result is ASCII.
fn quote(path: &Path) -> String {
    let escape = |byte: &u8| match char::from(*byte) {
        special @ ('\\' | '"') => format!("\\{special}"),
        doubled @ ('%' | '$') => format!("{doubled}{doubled}"),
        plain @ ' '..='~' => plain.to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", path.as_os_str().as_bytes().iter().map(escape).collect::<String>())
}

/// Returns the texts of [`DROP_INS`], for a node that needs these folders.
pub(super) fn drop_in_texts(folders: &[PathBuf]) -> [String; 5] {
    [handover_text(), order_text(folders) + WEIGHTS, slice_text(), slice_text(), user_manager_text()]
}

/// systemd stops units in the reverse of their order, so the node hands over while all of these still work. `After=`
/// starts nothing, and ignores a unit that the host lacks.
///
/// `time-sync.target` is left out, because it can wait for ever on a host that reaches no time server. libvirt orders
/// each machine's scope before `virt-guest-shutdown.target`, which delays the scope's stop only if the target is active.
fn order_text(folders: &[PathBuf]) -> String {
    let mut mounts: Vec<String> = folders.iter().filter_map(|folder| require_mounts(folder)).collect();
    mounts.dedup();
    format!(
        "{DROP_IN_HEAD}
[Unit]
After=network.target network-online.target nss-lookup.target remote-fs.target
After=time-set.target chrony.service chronyd.service
After=dbus.socket dbus.service
After=containerd.service docker.socket docker.service podman.socket podman.service
After=libvirtd.service virtqemud.service libvirt-guests.service virt-guest-shutdown.target
Wants=virt-guest-shutdown.target {HANDOVER_UNIT}
{}",
        mounts.concat()
    )
}

/// The handover needs whatever carries the node's traffic: a tunnel, a routing daemon, or an administrator's script. No list
/// could name them all, and ordering the node itself after all services would let any of them delay its start. So this unit
/// starts after all that are enabled, and therefore stops before them. It then stops the node out of turn, after the
/// services that are ordered to use the node. Their own timeouts bound the wait.
fn handover_text() -> String {
    format!(
        r#"{DROP_IN_HEAD}
[Unit]
Description=Quorate's handover at shutdown
After=multi-user.target graphical.target
StopWhenUnneeded=yes

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStopSec=infinity
ExecStop=-/bin/sh -c '[ "$$(systemctl is-system-running)" = stopping ] || exit 0; \
  for unit in $$(systemctl show --property=Before --value quorate.service) quorate.service; do \
    case $$unit in *.service) systemctl stop --job-mode=ignore-dependencies -- "$$unit";; esac; \
  done'
"#
    )
}

/// A rootless engine and its containers end with the manager of their account, so that has to outlast the hand-over.
fn user_manager_text() -> String {
    format!("{DROP_IN_HEAD}\n[Unit]\nBefore=quorate.service\n")
}

/// By default, systemd stops a slice as soon as a shutdown begins, and with it the containers and machines inside.
/// Ordering the slice would not help, because its contents stop before it does.
fn slice_text() -> String {
    format!("{DROP_IN_HEAD}\n[Unit]\nDefaultDependencies=no\n")
}

/// Returns the line that makes the unit depend on a folder's file systems. That setting knows no escapes such as
/// `\x0a`, so the nearest parent stands in for a folder whose name would need one.
fn require_mounts(folder: &Path) -> Option<String> {
    let is_plain = |path: &&str| !path.contains(|c: char| c.is_control() || "\"\\".contains(c));
    let path = folder.ancestors().filter_map(Path::to_str).find(is_plain)?;
    path.starts_with('/').then(|| format!("RequiresMountsFor=\"{}\"\n", path.replace('%', "%%")))
}

/// Returns the configuration file with which a unit starts the node. `unit` may include its drop-ins, where the last
/// command is the one that counts.
pub(super) fn find_config_file(unit: &str) -> Option<PathBuf> {
    let command = unit.lines().rev().find_map(|line| line.trim_start().strip_prefix("ExecStart="))?;
    let (_, rest) = command.split_once(" --config ")?;
    unquote(rest.trim_start()).filter(|file| file.is_absolute())
}

/// True if the unit names this configuration file: in its command, or else anywhere but in a comment.
pub(super) fn names_config_file(unit: &str, file: &Path) -> bool {
    let Some(named) = find_config_file(unit) else {
        let path = file.to_string_lossy();
        return file.is_absolute()
            && unit.lines().any(|line| !line.trim_start().starts_with(['#', ';']) && line.contains(&*path));
    };
    named == file
        || named.canonicalize().is_ok_and(|named| file.canonicalize().is_ok_and(|file| file == named))
}

/// True if the unit starts the node of this configuration file, or a node whose file cannot be told from its text.
pub(super) fn may_start_node(unit: &str, file: &Path) -> bool {
    let starts_node = |line: &str| {
        let plain = line.trim_start().replace('"', "");
        plain.starts_with("ExecStart")
            && ["node", "init", "join"].iter().any(|command| plain.contains(&format!("quorate {command}")))
    };
    unit.lines().any(starts_node) && (find_config_file(unit).is_none() || names_config_file(unit, file))
}

/// Reads the first word of `text`, which [`quote`] wrote or which has no quotes. Returns `None` for a word that
/// only systemd can expand.
fn unquote(text: &str) -> Option<PathBuf> {
    let (mut bytes, end) = match text.strip_prefix('"') {
        Some(quoted) => (quoted.bytes(), b'"'),
        None => (text.bytes(), b' '),
    };
    let mut path = Vec::new();
    while let Some(byte) = bytes.next().filter(|byte| *byte != end) {
        path.push(match byte {
            b'%' | b'$' => bytes.next().filter(|second| *second == byte)?,
            b'\\' => match bytes.next()? {
                b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                special @ (b'\\' | b'"') => special,
                _ => return None,
            },
            plain => plain,
        });
    }
    Some(OsString::from_vec(path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_one_word_of_the_unit() {
        let text = unit_text(Path::new("/opt/a b/quorate"), Path::new("/data/100%/$x/\"q\".yaml"));
        assert!(
            text.contains(r#"ExecStart="/opt/a b/quorate" node --config "/data/100%%/$$x/\"q\".yaml""#),
            "{text}"
        );
        let odd = Path::new(std::ffi::OsStr::from_bytes(b"/a\nExecStartPre=/b\r\t\xff\\"));
        assert_eq!(quote(odd), r#""/a\x0aExecStartPre=/b\x0d\x09\xff\\""#);
    }

    #[test]
    fn the_configuration_file_is_found_in_a_written_unit_and_in_an_edited_one() {
        let odd = Path::new(std::ffi::OsStr::from_bytes(b"/a\nb %n $HOME \"c\" 'd' \\ \xff/node.yaml"));
        let unit = unit_text(Path::new("/usr/bin/quorate"), odd);
        assert_eq!(find_config_file(&unit).as_deref(), Some(odd));
        let edited =
            |command: &str| find_config_file(&format!("{unit}[Service]\nExecStart=\nExecStart={command}\n"));
        assert_eq!(edited("quorate node --config /etc/q.yaml --log-json"), Some("/etc/q.yaml".into()));
        for command in ["quorate node --config ${FILE}", "quorate node --config /etc/%H.yaml", "/opt/wrapper"]
        {
            assert_eq!(edited(command), None, "{command}");
        }
    }

    #[test]
    fn a_unit_written_by_hand_is_recognized() {
        let file = Path::new("/srv/node.yaml");
        for (line, names_file, may_start) in [
            ("ExecStart=/usr/bin/quorate node --config /srv/node.yaml", true, true),
            ("ExecStart=\"/opt/quorate/bin/quorate\" node -c /srv/node.yaml", true, true),
            ("ExecStart=quorate node --config ${FILE}", false, true),
            ("ExecStart=quorate node --config /srv/other.yaml", false, false),
            ("ExecStart=quorate snapshot save /var/lib/quorate/node/saved", false, false),
            ("# ExecStart=quorate node -c /srv/node.yaml", false, false),
        ] {
            assert_eq!(
                (names_config_file(line, file), may_start_node(line, file)),
                (names_file, may_start),
                "{line}"
            );
        }
        assert!(!names_config_file("After=network-online.target", Path::new("-")));
    }

    #[test]
    fn a_folder_cannot_add_a_line_to_the_drop_in() {
        let text = order_text(&["/data/100% full".into(), "/srv/a\nWants=b/node".into()]);
        assert!(
            text.ends_with("RequiresMountsFor=\"/data/100%% full\"\nRequiresMountsFor=\"/srv\"\n"),
            "{text}"
        );
    }
}

//! Builds the domain XML for a run from its spec. Does no IO.

use std::fmt::Write;
use std::path::Path;

use quorate_host::layout::run_name;
use quorate_host::ports::RunId;
use quorate_model::spec::{MachineGraphics, MachineNetwork, MachineWorkload};

use crate::libvirt::DomainType;
use crate::libvirt::identity::MachineIdentity;

/// The name space of the metadata that a domain carries.
const INSTANCE_NAMESPACE: &str = "https://quorate.dev/libvirt/instance";

pub(super) struct DomainSpec<'a> {
    pub(super) owner: &'a str,
    pub(super) run: &'a RunId,
    /// The machine in the service's spec.
    pub(super) machine: &'a MachineWorkload,
    /// Whether it runs on hardware or is emulated.
    pub(super) domain_type: DomainType,
    /// The requirements of the host's architecture.
    pub(super) platform: &'a MachinePlatform,
    pub(super) identity: MachineIdentity,
    pub(super) disk: &'a Path,
    pub(super) disk_format: DiskFormat,
    /// The volume for cloud-init.
    pub(super) seed: Option<&'a Path>,
    /// Where an operator can connect to its serial console.
    pub(super) console_socket: Option<&'a Path>,
    /// The file that its serial console is written to.
    pub(super) console: &'a Path,
    /// The resource partition that libvirt puts it in.
    pub(super) partition: Option<&'a str>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum DiskFormat {
    Raw,
    Overlay,
}

impl DiskFormat {
    pub(super) fn driver_xml(self) -> &'static str {
        match self {
            // Without `discard`, a live migration would fill the holes of the file.
            DiskFormat::Raw => "<driver name='qemu' type='raw' discard='unmap'/>",
            DiskFormat::Overlay => "<driver name='qemu' type='qcow2'/>",
        }
    }
}

/// How machines of an architecture are described.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MachinePlatform {
    /// The architecture, as libvirt names it.
    pub(super) arch: &'static str,
    /// True if the host has UEFI firmware for this architecture.
    pub(super) has_uefi: bool,
    /// True if KVM supports the `host-model` CPU mode. Otherwise `host-passthrough` is used.
    pub(super) has_host_model: bool,
}

/// The host's architecture, as libvirt names it.
pub(super) fn host_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86" => "i686",
        "arm" => "armv7l",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        "powerpc64" => "ppc64",
        same => same,
    }
}

impl MachinePlatform {
    /// True if this machine needs UEFI firmware to boot from its disk.
    pub(super) fn needs_uefi(&self, machine: &MachineWorkload) -> bool {
        self.arch == ARM64 && machine.boot.is_none()
    }

    /// True if the machine gets ACPI. PCs always do. On 64-bit Arm, libvirt refuses ACPI without UEFI firmware, and a
    /// directly booted kernel has no firmware and reads the device tree instead. Other architectures do not use ACPI.
    fn has_acpi(&self, machine: &MachineWorkload) -> bool {
        self.is_pc() || self.needs_uefi(machine)
    }

    fn is_pc(&self) -> bool {
        matches!(self.arch, "x86_64" | "i686")
    }

    /// On a PC without a video device, the GRUB of Debian's cloud images never starts the kernel. libvirt adds one by
    /// itself only to a machine with graphics.
    fn video_xml(&self, machine: &MachineWorkload) -> &'static str {
        let is_needed = self.is_pc() && machine.boot.is_none() && machine.graphics == MachineGraphics::None;
        if is_needed { "<video><model type='vga'/></video>" } else { "" }
    }

    /// With KVM, the guest sees the host's CPU. Emulation uses the default model, except on 64-bit Arm, where the
    /// default is a 32-bit CPU.
    fn processor_xml(&self, domain_type: DomainType) -> &'static str {
        match domain_type {
            DomainType::Kvm if self.has_host_model => "<cpu mode='host-model'/>",
            DomainType::Kvm => "<cpu mode='host-passthrough'/>",
            DomainType::Qemu if self.arch == ARM64 => "<cpu mode='custom'><model>cortex-a57</model></cpu>",
            DomainType::Qemu => "",
        }
    }
}

const ARM64: &str = "aarch64";

pub(super) fn escape_xml(text: &str) -> String {
    let mut all = String::with_capacity(text.len());
    for one in text.chars() {
        match one {
            '&' => all.push_str("&amp;"),
            '<' => all.push_str("&lt;"),
            '>' => all.push_str("&gt;"),
            '"' => all.push_str("&quot;"),
            '\'' => all.push_str("&apos;"),
            '\t' | '\n' | '\r' => {
                let _ = write!(all, "&#{};", one as u32);
            }
            one => all.push(one),
        }
    }
    all
}

fn escape_path(path: &Path) -> String {
    escape_xml(&path.display().to_string())
}

/// The whole domain.
pub(super) fn build_domain_xml(spec: &DomainSpec<'_>) -> String {
    let DomainSpec { owner, run, machine, .. } = spec;
    let name = run_name(owner, run);
    let kind = spec.domain_type.as_str();
    let partition = spec.partition.map_or_else(String::new, |partition| {
        format!("<resource><partition>{}</partition></resource>", escape_xml(partition))
    });
    let platform = spec.platform;
    let firmware = if platform.needs_uefi(machine) { " firmware='efi'" } else { "" };
    let features = if platform.has_acpi(machine) { "<features><acpi/></features>" } else { "" };
    format!(
        "<domain type='{kind}'>\
         <name>{name}</name><uuid>{uuid}</uuid><title>Quorate instance {title}</title>\
         <metadata><quorate:instance xmlns:quorate='{INSTANCE_NAMESPACE}' owner='{owner}' slot='{slot}' \
         token='{token}' restart='{restart}'/></metadata>\
         <memory unit='MiB'>{memory}</memory><vcpu>{cpus}</vcpu>{partition}\
         <os{firmware}><type arch='{arch}'>hvm</type>{boot}</os>\
         {features}{processor}\
         <on_poweroff>destroy</on_poweroff><on_reboot>restart</on_reboot><on_crash>destroy</on_crash>\
         <devices>\
         <disk type='file' device='disk'>{driver}<source file='{disk}'/>\
         <target dev='vda' bus='virtio'/></disk>{seed}\
         <controller type='usb' model='none'/><memballoon model='none'/>\
         {serial}{network}{graphics}{video}</devices></domain>",
        name = escape_xml(&name),
        uuid = spec.identity.format_uuid(),
        title = escape_xml(&run.instance.to_string()),
        owner = escape_xml(owner),
        slot = escape_xml(&run.instance.slot.to_string()),
        token = run.instance.token,
        restart = run.restart,
        memory = machine.memory.0,
        cpus = machine.cpus,
        arch = platform.arch,
        processor = platform.processor_xml(spec.domain_type),
        boot = boot_xml(machine),
        driver = spec.disk_format.driver_xml(),
        disk = escape_path(spec.disk),
        seed = spec.seed.map_or_else(String::new, seed_xml),
        serial = serial_xml(spec),
        network = network_xml(machine, &spec.identity.format_mac()),
        video = platform.video_xml(machine),
        graphics = graphics_xml(machine),
    )
}

fn seed_xml(path: &Path) -> String {
    format!(
        "<disk type='file' device='disk'><driver name='qemu' type='raw'/><source file='{}'/>\
         <target dev='vdb' bus='virtio'/><readonly/></disk>",
        escape_path(path)
    )
}

fn serial_xml(spec: &DomainSpec<'_>) -> String {
    let log = escape_path(spec.console);
    match spec.console_socket.map(escape_path) {
        Some(socket) => format!(
            "<serial type='unix'><source mode='bind' path='{socket}'/><log file='{log}' append='on'/>\
             <target port='0'/></serial>"
        ),
        None => format!("<serial type='file'><source path='{log}' append='on'/><target port='0'/></serial>"),
    }
}

fn boot_xml(machine: &MachineWorkload) -> String {
    let Some(boot) = &machine.boot else { return "<boot dev='hd'/>".to_owned() };
    let initrd = boot
        .initrd
        .as_ref()
        .map_or_else(String::new, |initrd| format!("<initrd>{}</initrd>", escape_xml(initrd)));
    let arguments = match boot.arguments.as_str() {
        "" => String::new(),
        text => format!("<cmdline>{}</cmdline>", escape_xml(text)),
    };
    format!("<kernel>{}</kernel>{initrd}{arguments}", escape_xml(&boot.kernel))
}

fn network_xml(machine: &MachineWorkload, card: &str) -> String {
    let (kind, source) = match &machine.network {
        MachineNetwork::None => return String::new(),
        MachineNetwork::User => ("user", String::new()),
        MachineNetwork::Network(name) => ("network", format!("<source network='{}'/>", escape_xml(name))),
        MachineNetwork::Bridge(name) => ("bridge", format!("<source bridge='{}'/>", escape_xml(name))),
    };
    format!("<interface type='{kind}'><mac address='{card}'/>{source}<model type='virtio'/></interface>")
}

fn graphics_xml(machine: &MachineWorkload) -> String {
    let kind = match machine.graphics {
        MachineGraphics::None => return String::new(),
        MachineGraphics::Vnc => "vnc",
        MachineGraphics::Spice => "spice",
    };
    format!("<graphics type='{kind}' autoport='yes' listen='127.0.0.1'/>")
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::MachineBoot;
    use quorate_model::units::MemoryMib;

    use super::*;

    const PC: MachinePlatform = MachinePlatform { arch: "x86_64", has_uefi: false, has_host_model: true };

    /// The domain of a machine on this platform, started from its disk or by a kernel.
    fn describe(platform: &MachinePlatform, domain_type: DomainType, boot: Option<MachineBoot>) -> String {
        let run = RunId { instance: "web/0@1.5".parse().unwrap(), restart: 0 };
        let machine = MachineWorkload {
            image: "/a.img".to_owned(),
            memory: MemoryMib(96),
            cpus: 1,
            network: MachineNetwork::None,
            graphics: MachineGraphics::None,
            boot,
        };
        build_domain_xml(&DomainSpec {
            owner: "0a",
            run: &run,
            machine: &machine,
            domain_type,
            platform,
            identity: MachineIdentity::derive("0a", &run.instance.slot),
            disk_format: DiskFormat::Overlay,
            seed: None,
            console_socket: None,
            disk: Path::new("/a.qcow2"),
            console: Path::new("/console"),
            partition: None,
        })
    }

    #[test]
    fn arm_machines_have_acpi_only_with_a_uefi_firmware() {
        let arm = MachinePlatform { arch: "aarch64", has_uefi: true, has_host_model: false };
        let kernel = MachineBoot { kernel: "/vmlinuz".to_owned(), initrd: None, arguments: String::new() };
        let disk = describe(&arm, DomainType::Kvm, None);
        assert!(
            disk.contains("<os firmware='efi'><type arch='aarch64'>") && disk.contains("<acpi/>"),
            "{disk}"
        );
        assert!(disk.contains("<cpu mode='host-passthrough'/>"), "{disk}");
        let direct = describe(&arm, DomainType::Qemu, Some(kernel.clone()));
        assert!(!direct.contains("firmware=") && !direct.contains("acpi"), "{direct}");
        assert!(direct.contains("cortex-a57"), "{direct}");
        for boot in [None, Some(kernel)] {
            let pc = describe(&PC, DomainType::Kvm, boot);
            assert!(pc.contains("<os><type") && pc.contains("<features><acpi/></features>"), "{pc}");
            assert!(pc.contains("<cpu mode='host-model'/>"), "{pc}");
        }
    }

    #[test]
    fn a_pc_that_boots_from_its_disk_has_a_video_device_without_graphics() {
        let pc = describe(&PC, DomainType::Qemu, None);
        assert!(pc.contains("<video>") && !pc.contains("<graphics"), "{pc}");
        assert!(
            !describe(&MachinePlatform { arch: ARM64, ..PC }, DomainType::Qemu, None).contains("<video>")
        );
    }

    #[test]
    fn whatever_stands_in_a_description_stays_text() {
        let run = RunId { instance: "we-b/0@1.5".parse().unwrap(), restart: 2 };
        let nasty = "/a'/><b>&\"\n.img";
        let machine = MachineWorkload {
            image: nasty.to_owned(),
            memory: MemoryMib(96),
            cpus: 2,
            network: MachineNetwork::Network("it's".to_owned()),
            graphics: MachineGraphics::Vnc,
            boot: Some(MachineBoot {
                kernel: nasty.to_owned(),
                initrd: Some(nasty.to_owned()),
                arguments: "a=\"<&>\"".to_owned(),
            }),
        };
        let text = build_domain_xml(&DomainSpec {
            owner: "0a",
            run: &run,
            machine: &machine,
            domain_type: DomainType::Kvm,
            platform: &PC,
            identity: MachineIdentity::derive("0a", &run.instance.slot),
            disk_format: DiskFormat::Overlay,
            seed: None,
            console_socket: None,
            disk: Path::new(nasty),
            console: Path::new(nasty),
            partition: Some("/quorate.slice/a\\x2db.slice"),
        });
        let read = roxmltree::Document::parse(&text).unwrap();
        let text_of = |name: &str| {
            let node = read.descendants().find(|node| node.has_tag_name(name)).unwrap();
            node.text().unwrap_or_default().to_owned()
        };
        assert_eq!((text_of("kernel"), text_of("initrd")), (nasty.to_owned(), nasty.to_owned()));
        assert_eq!(text_of("cmdline"), "a=\"<&>\"");
        assert_eq!(text_of("partition"), "/quorate.slice/a\\x2db.slice");
        assert_eq!(text_of("name"), "quorate-0a-we-b.0-1.5-2");
        let attributes: Vec<&str> = read
            .descendants()
            .flat_map(|node| node.attributes().filter(|one| one.value() == nasty).map(|one| one.name()))
            .collect();
        assert_eq!(attributes, ["file", "path"]);
    }
}

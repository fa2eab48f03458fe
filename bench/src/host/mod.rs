//! Describes the machine that runs a benchmark, from /proc and /sys.
//!
//! Invariant: describing never fails. What cannot be read is `None`.

mod disk;
mod stolen;
mod storage;

use std::path::Path;

use procfs::process::Process;
use procfs::{CpuInfo, Current, Meminfo};
use serde::{Deserialize, Serialize};

pub(crate) use self::disk::{Disk, DiskCounters};
pub(crate) use self::stolen::Stolen;
pub use self::stolen::{STOLEN_SHARE_MAX, is_stolen};
pub use self::storage::Storage;
pub(crate) use self::storage::{free_bytes, mounts};
use crate::affinity::Cores;

/// The processor, memory and kernel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The processor's model name.
    pub cpu_model: Option<String>,
    /// The number of CPUs that this process may use.
    pub cpus: usize,
    /// Installed memory.
    pub memory_bytes: Option<u64>,
    /// The kernel's release.
    pub kernel: String,
    /// For example `x86_64`.
    pub architecture: String,
    /// The virtual machine or container, or `None` if there is no sign of either.
    pub virtualization: Option<String>,
    /// The frequency governor of the first CPU that this process may use.
    pub governor: Option<String>,
}

impl Host {
    /// Describes this machine.
    pub fn describe() -> Host {
        let cpus = Cores::allowed().map_or(vec![0], |cores| cores.of_member(0).to_vec());
        let cpuinfo = CpuInfo::current().ok();
        let system = rustix::system::uname();
        let governor = format!("/sys/devices/system/cpu/cpu{}/cpufreq/scaling_governor", cpus[0]);
        Host {
            cpu_model: cpuinfo.as_ref().and_then(cpu_model),
            cpus: cpus.len(),
            memory_bytes: Meminfo::current().ok().map(|memory| memory.mem_total),
            kernel: system.release().to_string_lossy().into_owned(),
            architecture: system.machine().to_string_lossy().into_owned(),
            virtualization: virtualization(cpuinfo.as_ref()),
            governor: read(governor),
        }
    }
}

fn cpu_model(cpuinfo: &CpuInfo) -> Option<String> {
    let field = |name| cpuinfo.get_field(0, name);
    // Arm kernels give numbers instead of a name.
    let numbers = || {
        let (maker, part) = (field("CPU implementer")?, field("CPU part")?);
        Some(format!("Arm, implementer {maker}, part {part}"))
    };
    field("model name").map(str::to_owned).or_else(numbers)
}

fn virtualization(cpuinfo: Option<&CpuInfo>) -> Option<String> {
    let flags = cpuinfo.and_then(|it| it.flags(0)).unwrap_or_default();
    let is_guest = flags.contains(&"hypervisor") || read("/sys/hypervisor/type").is_some();
    let machine = is_guest.then(|| match read("/sys/class/dmi/id/sys_vendor") {
        Some(vendor) => format!("virtual machine ({vendor})"),
        None => "virtual machine".to_owned(),
    });
    let markers = ["/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io"];
    match (markers.iter().any(|marker| Path::new(marker).exists()), machine) {
        (true, Some(machine)) => Some(format!("container in a {machine}")),
        (true, None) => Some("container".to_owned()),
        (false, machine) => machine,
    }
}

/// The trimmed text of a file, unless it is unreadable or empty.
pub(crate) fn read(path: impl AsRef<Path>) -> Option<String> {
    let text = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&text).trim().to_owned()).filter(|text| !text.is_empty())
}

/// The files of a process in /proc, while it exists.
pub(crate) fn process(id: u32) -> Option<Process> {
    Process::new(id.cast_signed()).ok()
}

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    #[test]
    fn a_processor_has_a_name_or_numbers() {
        let model = |text: &str| cpu_model(&CpuInfo::from_read(text.as_bytes()).unwrap()).unwrap();
        assert_eq!(model("processor: 0\nmodel\t\t: 17\nmodel name\t: Fast CPU 9"), "Fast CPU 9");
        let arm = "processor: 0\nCPU implementer\t: 0x41\nCPU part\t: 0xd0c";
        assert_eq!(model(arm), "Arm, implementer 0x41, part 0xd0c");
    }
}

//! Describes the machine that runs a benchmark, from /proc and /sys.
//!
//! Invariant: describing never fails. What cannot be read is `None`.

mod disk;
mod stolen;
mod storage;

use std::path::Path;

use serde::{Deserialize, Serialize};

pub(crate) use self::disk::{Disk, DiskCounters};
pub(crate) use self::stolen::Stolen;
pub use self::stolen::{STOLEN_SHARE_MAX, is_stolen};
pub use self::storage::Storage;
pub(crate) use self::storage::free_bytes;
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
        let cpuinfo = read("/proc/cpuinfo").unwrap_or_default();
        let system = rustix::system::uname();
        let governor = format!("/sys/devices/system/cpu/cpu{}/cpufreq/scaling_governor", cpus[0]);
        Host {
            cpu_model: cpu_model(&cpuinfo),
            cpus: cpus.len(),
            memory_bytes: read("/proc/meminfo").and_then(|text| size_field(&text, "MemTotal")),
            kernel: system.release().to_string_lossy().into_owned(),
            architecture: system.machine().to_string_lossy().into_owned(),
            virtualization: virtualization(&cpuinfo),
            governor: read(governor),
        }
    }
}

fn cpu_model(cpuinfo: &str) -> Option<String> {
    // Arm kernels give numbers instead of a name.
    let numbers = || {
        let (maker, part) = (field(cpuinfo, "CPU implementer")?, field(cpuinfo, "CPU part")?);
        Some(format!("Arm, implementer {maker}, part {part}"))
    };
    field(cpuinfo, "model name").map(str::to_owned).or_else(numbers)
}

fn virtualization(cpuinfo: &str) -> Option<String> {
    let mut flags = field(cpuinfo, "flags").unwrap_or_default().split(' ');
    let is_guest = flags.any(|flag| flag == "hypervisor") || read("/sys/hypervisor/type").is_some();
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

/// The value of the first `name: value` line of a file in /proc.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(key, _)| key.trim_end() == name).map(|(_, value)| value.trim())
}

/// The bytes in a `name: 123 kB` line of a file in /proc.
pub(crate) fn size_field(text: &str, name: &str) -> Option<u64> {
    Some(field(text, name)?.strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_matched_by_their_whole_name() {
        let x86 = "model\t\t: 17\nmodel name\t: Fast CPU: 9\nMemTotal:   2 kB";
        assert_eq!(cpu_model(x86).unwrap(), "Fast CPU: 9");
        assert_eq!((size_field(x86, "MemTotal"), size_field(x86, "Mem")), (Some(2048), None));
        let arm = "CPU implementer\t: 0x41\nCPU part\t: 0xd0c";
        assert_eq!(cpu_model(arm).unwrap(), "Arm, implementer 0x41, part 0xd0c");
    }
}

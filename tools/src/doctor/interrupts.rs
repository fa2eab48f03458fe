//! Checks where the interrupts of the disks and network cards arrive, compared with the CPUs of a
//! member's cores.
//!
//! Two placements cost a member time: all of a device's interrupts on the CPU of a core while other
//! CPUs are free, and a device on another NUMA node than all cores. A device with a queue per CPU
//! interrupts the CPU that made the request, which is the best case.
//!
//! Source: proc_interrupts(5), and the kernel's documentation of IRQ affinity and PCI in sysfs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::cpu::Placement;
use super::disk::Disk;
use super::finding::{Check, Finding};
use super::host::{Host, entries, name_of, text_of};
use super::units::{cpu_list, named_cpus, parse_cpus};

/// A disk or network card.
#[derive(Debug)]
pub(super) struct Device {
    name: String,
    /// The CPUs that receive its interrupts; empty if they are not known.
    cpus: BTreeSet<usize>,
    /// The CPUs of its NUMA node; empty if they are not known.
    local_cpus: BTreeSet<usize>,
}

/// Reads the member's disks, and the network interfaces that are up and have hardware.
pub(super) fn read(host: &Host, disks: &[&Disk]) -> Vec<Device> {
    let table = host.read("/proc/interrupts").unwrap_or_default();
    let counts: BTreeMap<_, _> = table.lines().filter_map(parse_row).collect();
    let mut cards = entries(&host.path("/sys/class/net"));
    cards.retain(|card| {
        card.join("device").exists() && text_of(&card.join("operstate")).as_deref() != Some("down")
    });
    let directories = disks.iter().map(|disk| &disk.directory).chain(&cards);
    directories.map(|directory| Device::read(host, directory, &counts)).collect()
}

/// Returns an interrupt's number and how often it has occurred.
fn parse_row(row: &str) -> Option<(&str, u64)> {
    let (number, columns) = row.split_once(':')?;
    Some((number.trim(), columns.split_whitespace().map_while(|it| it.parse::<u64>().ok()).sum()))
}

impl Device {
    fn read(host: &Host, directory: &Path, counts: &BTreeMap<&str, u64>) -> Device {
        let (controller, numbers) = controller_of(directory).unwrap_or_default();
        let count = |number: &String| counts.get(number.as_str()).copied().unwrap_or(0);
        let total: u64 = numbers.iter().map(count).sum();
        // Leave out the interrupts that only manage the device. With many queues, the idle ones
        // count too, because the member's requests will use them.
        let is_used = |number: &&String| QUEUES_FEW < numbers.len() || total <= 100 * count(number);
        let cpus_of = |number: &String| {
            let read = |file| host.read(&format!("/proc/irq/{number}/{file}_affinity_list"));
            let effective = read("effective").filter(|list| !list.is_empty());
            parse_cpus(&effective.or_else(|| read("smp")).unwrap_or_default())
        };
        Device {
            name: name_of(directory),
            cpus: numbers.iter().filter(is_used).flat_map(cpus_of).collect(),
            local_cpus: parse_cpus(&text_of(&controller.join("local_cpulist")).unwrap_or_default()),
        }
    }

    /// `is_split` means that the devices are on different NUMA nodes, so no node suits them all.
    fn judge(&self, placement: &Placement, is_pinned: bool, is_split: bool) -> Finding {
        let check = Check::Interrupts;
        if self.cpus.is_empty() || placement.cpus.is_empty() {
            return check.unknown("its interrupts are not visible");
        }
        let verb = if placement.is_running { "runs" } else { "may run" };
        let found = format!(
            "interrupts on {}; the member {verb} on {}",
            named_cpus(&self.cpus),
            named_cpus(&placement.cpus)
        );
        let move_to = |cpus: &BTreeSet<usize>| {
            let (named, list) = (named_cpus(cpus), cpu_list(cpus));
            format!(
                "Run the member on {named}: CPUAffinity={list} in its unit, or taskset -c {list}."
            )
        };
        let suffice = |cpus: &BTreeSet<usize>| usize::from(placement.cores) <= cpus.len();
        if !is_split && suffice(&self.local_cpus) && self.local_cpus.is_disjoint(&placement.cpus) {
            let why =
                "The device is on another NUMA node, so its data crosses between the sockets.";
            return check.warning(found, why, move_to(&self.local_cpus));
        }
        if 1 < self.cpus.len() || self.cpus.is_disjoint(&placement.cpus) || !is_pinned {
            return check.pass(found);
        }
        let nearby = if self.local_cpus.is_empty() { &placement.online } else { &self.local_cpus };
        let others = nearby - &self.cpus;
        if !suffice(&others) {
            return check.pass(format!("{found}; no CPU is spare"));
        }
        let why = "A core that is pinned to that CPU is interrupted for all of the device's work.";
        check.warning(found, why, move_to(&others))
    }
}

/// Finds the nearest device above `directory` that has interrupts, and returns it with their
/// numbers.
fn controller_of(directory: &Path) -> Option<(PathBuf, Vec<String>)> {
    let with_numbers = |device: &Path| {
        let messages = entries(&device.join("msi_irqs"));
        let numbers = match messages.is_empty() {
            true => vec![text_of(&device.join("irq")).filter(|number| number != "0")?],
            false => messages.iter().map(|file| name_of(file)).collect(),
        };
        Some((device.to_path_buf(), numbers))
    };
    // A multipath NVMe namespace belongs to a subsystem, which links to its controllers.
    let mut controllers = entries(&directory.join("device"));
    controllers.retain(|path| name_of(path).starts_with("nvme"));
    let starts = [directory.to_path_buf()].into_iter().chain(controllers);
    starts
        .filter_map(|it| it.canonicalize().ok())
        .find_map(|it| it.ancestors().find_map(with_numbers))
}

pub(super) fn judge(devices: &[Device], placement: &Placement, is_pinned: bool) -> Vec<Finding> {
    if devices.is_empty() {
        return vec![Check::Interrupts.unknown("no disk or network card is visible")];
    }
    let nodes = devices.iter().map(|device| &device.local_cpus).filter(|cpus| !cpus.is_empty());
    let is_split = 1 < nodes.collect::<BTreeSet<_>>().len();
    let judge = |device: &Device| device.judge(placement, is_pinned, is_split).about(&device.name);
    devices.iter().map(judge).collect()
}

/// A device with more interrupts than this has several queues.
const QUEUES_FEW: usize = 3;

#[cfg(test)]
mod tests {
    use super::super::finding::Status::*;
    use super::super::host::FakeHost;
    use super::*;

    /// A host with a network card whose interrupts have these CPUs and counts.
    fn card(interrupts: &[(&str, u64)], local_cpus: &str) -> Vec<Device> {
        let fake = FakeHost::new(&[
            ("/sys/devices/pci/local_cpulist", local_cpus),
            ("/sys/devices/pci/virtio2/net/eth0/device", "->/sys/devices/pci/virtio2"),
            ("/sys/class/net/eth0", "->/sys/devices/pci/virtio2/net/eth0"),
            ("/sys/class/net/lo/operstate", "unknown"),
        ]);
        let mut table = "   CPU0  CPU1\n".to_owned();
        for (number, (cpus, count)) in (30..).zip(interrupts) {
            fake.write(&format!("/sys/devices/pci/msi_irqs/{number}"), "msix");
            fake.write(&format!("/proc/irq/{number}/effective_affinity_list"), cpus);
            table += &format!(" {number}:  {count}  0  PCI-MSIX 1-edge  virtio2\n");
        }
        fake.write("/proc/interrupts", &table);
        read(&fake.host, &[])
    }

    fn on(cpus: &str, cores: u16, devices: &[Device]) -> Finding {
        let (cpus, online) = (parse_cpus(cpus), parse_cpus("0-7"));
        let findings = judge(devices, &Placement { cores, cpus, online, is_running: true }, true);
        assert_eq!(findings.len(), 1);
        findings[0].clone()
    }

    #[test]
    fn a_single_queue_should_not_share_a_cpu_with_a_core_if_others_are_free() {
        let single = card(&[("5", 1), ("0", 9_000), ("0", 7_000)], "0-7");
        on("0-3", 4, &single).assert(Warning, "taskset -c 1-7");
        on("1-4", 4, &single).assert(Pass, "interrupts on CPU 0;");
        on("0-7", 8, &single).assert(Pass, "no CPU is spare");
        let queues = card(&[("0", 1), ("0", 9_000), ("1", 0), ("2", 0), ("3", 0)], "0-7");
        on("0-3", 4, &queues).assert(Pass, "CPUs 0-3");
    }

    #[test]
    fn the_cores_should_be_on_the_devices_node() {
        let far = card(&[("4", 9), ("5", 9)], "4-7");
        on("0-1", 2, &far).assert(Warning, "CPUAffinity=4-7");
        on("6-7", 2, &far).assert(Pass, "eth0");
        let split: Vec<_> = far.into_iter().chain(card(&[("2", 9), ("3", 9)], "0-3")).collect();
        let (cpus, online) = (parse_cpus("0-1"), parse_cpus("0-7"));
        let placement = Placement { cores: 2, cpus, online, is_running: true };
        judge(&split, &placement, true).iter().for_each(|finding| finding.assert(Pass, "eth0"));
    }

    #[test]
    fn hidden_interrupts_are_unknown() {
        on("0", 1, &card(&[], "")).assert(Unknown, "not visible");
        on("0", 1, &[]).assert(Unknown, "no disk");
    }

    #[test]
    fn a_multipath_namespace_leads_to_its_controller() {
        let fake = FakeHost::new(&[
            ("/pci/msi_irqs/40", "msix"),
            ("/pci/nvme/nvme0/model", "any"),
            ("/subsystem/nvme0", "->/pci/nvme/nvme0"),
            ("/subsystem/nvme0n1/device", "->/subsystem"),
        ]);
        assert_eq!(controller_of(&fake.host.path("/subsystem/nvme0n1")).unwrap().1, ["40"]);
    }
}

//! Renders the process's resource usage (CPU time, memory, file descriptors, traffic) as metrics,
//! under the names that Prometheus client libraries use.
//!
//! This crate makes no system calls, so the `member` crate obtains the values from the operating
//! system.

use std::fmt::Write;

use super::begin_family;

/// The resources that the process uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUsage {
    /// User and system CPU time, in seconds.
    pub cpu_s: f64,
    /// The number of open file descriptors.
    pub open_files: u64,
    /// The limit on open file descriptors.
    pub files_max: u64,
    /// The size of the address space.
    pub virtual_bytes: u64,
    /// The limit on the size of the address space.
    pub virtual_bytes_max: u64,
    /// The IP traffic that the process's network namespace has received.
    pub received_bytes: u64,
    /// The IP traffic that the process's network namespace has sent.
    pub sent_bytes: u64,
    /// The resident set size.
    pub resident_bytes: u64,
    /// When the process started, in seconds since the Unix epoch.
    pub start_time_s: f64,
}

impl ProcessUsage {
    /// Renders the values in the Prometheus text format.
    pub fn render(&self) -> String {
        let (open_files, files_max) = (self.open_files as f64, self.files_max as f64);
        let mut text = String::new();
        for (name, kind, help, value) in [
            ("process_cpu_seconds_total", "counter", "User and system CPU time used.", self.cpu_s),
            ("process_open_fds", "gauge", "Open file descriptors.", open_files),
            ("process_max_fds", "gauge", "The limit on open file descriptors.", files_max),
            ("os_fd_used", "gauge", "Open file descriptors, under etcd's name.", open_files),
            (
                "os_fd_limit",
                "gauge",
                "The limit on open file descriptors, under etcd's name.",
                files_max,
            ),
            (
                "process_virtual_memory_bytes",
                "gauge",
                "The size of the address space.",
                self.virtual_bytes as f64,
            ),
            (
                "process_virtual_memory_max_bytes",
                "gauge",
                "The limit on the size of the address space.",
                self.virtual_bytes_max as f64,
            ),
            (
                "process_network_receive_bytes_total",
                "counter",
                "IPv4 bytes received by all processes in this process's network namespace.",
                self.received_bytes as f64,
            ),
            (
                "process_network_transmit_bytes_total",
                "counter",
                "IPv4 bytes sent by all processes in this process's network namespace.",
                self.sent_bytes as f64,
            ),
            (
                "process_resident_memory_bytes",
                "gauge",
                "The resident set size.",
                self.resident_bytes as f64,
            ),
            (
                "process_start_time_seconds",
                "gauge",
                "When the process started, in seconds since the Unix epoch.",
                self.start_time_s,
            ),
        ] {
            begin_family(&mut text, name, kind, help);
            let _ = writeln!(text, "{name} {value}");
        }
        text
    }
}

/// Renders the number of lines that the audit log has dropped.
pub fn render_audit_drops(dropped: u64) -> String {
    let name = "corestone_audit_lines_dropped_total";
    let help = "Audit log lines that were dropped because the queue was full or a write failed.";
    let mut text = String::new();
    begin_family(&mut text, name, "counter", help);
    text + &format!("{name} {dropped}\n")
}

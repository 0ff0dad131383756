//! The metrics that Prometheus's libraries give for every process.

use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, fs};

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::metrics::MetricType::{Counter, Gauge};

use super::Page;

pub(super) fn write(page: &mut Page, started: SystemTime) -> fmt::Result {
    if let Ok(since) = started.duration_since(UNIX_EPOCH) {
        page.single(("process_start_time_seconds", Gauge), since.as_secs_f64(), "The start time")?;
    }
    if let Ok(used) = getrusage(UsageWho::RUSAGE_SELF) {
        let seconds = (used.user_time() + used.system_time()).num_microseconds() as f64 / 1e6;
        page.single(("process_cpu_seconds_total", Counter), seconds, "User and system time")?;
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |name| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.trim_end_matches("kB").trim().parse::<u64>().ok().map(|kib| kib << 10)
    };
    // The listing itself has one.
    let open = fs::read_dir("/proc/self/fd").ok().map(|all| all.skip(1).count() as u64);
    let most = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft);
    for (name, value, help) in [
        ("process_resident_memory_bytes", bytes("VmRSS:"), "Memory in use"),
        ("process_virtual_memory_bytes", bytes("VmSize:"), "Mapped memory"),
        ("process_open_fds", open, "Open file descriptors"),
        ("process_max_fds", most, "The limit of file descriptors"),
        ("os_fd_used", open, "Open file descriptors"),
        ("os_fd_limit", most, "The limit of file descriptors"),
    ] {
        value.into_iter().try_for_each(|value| page.gauge(name, value, help))?;
    }
    Ok(())
}

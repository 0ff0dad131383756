//! The seccomp filter of a sandboxed guest: an allowlist of system calls and their arguments (W2).
//!
//! The *guest* is the process of a server that an attacker may control, and this filter is what
//! keeps it from its trusted host. No allowed call takes a path, an address or another process, so
//! the guest can use only the descriptors that its guard hands it. Never add `sendmsg` or
//! `connect`, which take an address, `statx`, which takes a path, or `ftruncate`, which could cut a
//! file that the host has mapped.
//!
//! Any other call fails with EPERM. A kill would stop all guests at once when a new C library tries
//! a new call (W6). Only a call for another architecture kills the process.
//!
//! `docs/internals/protocol` has the rules that labels such as W2 name, and a glossary.

use std::collections::BTreeMap;
use std::io;

use nix::libc;
use seccompiler::SeccompCmpArgLen::{Dword, Qword};
use seccompiler::SeccompCmpOp::{Eq, Ge, MaskedEq};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch,
};

/// In place of a call's number: the processor has no such call, or this build does not need it.
const ABSENT: i64 = -1;

/// Each allowed call with its numbers on x86-64 and on arm64. The constants in [`forms`] are the
/// same on both. A guest needs the calls for these purposes:
///
/// * To manage its memory: `brk`, `madvise`, `mmap`, `mprotect`, `mremap` and `munmap`.
/// * To serve connections on the sockets that it was handed: `accept4`, `ioctl`, `recvfrom`,
///   `sendto` and `setsockopt`.
/// * To receive descriptors from its guard, and to copy and close them: `recvmsg`, `fcntl`,
///   `close`.
/// * To use its snapshot disk, its other files and its log: the forms of `read` and `write`,
///   `fdatasync` and `fallocate`.
/// * To wait for events, for the time and for its other threads: the `epoll` and `poll` calls,
///   `clock_gettime`, `clock_nanosleep`, `futex` and `sched_yield`.
/// * To draw nonces and seeds: `getrandom`.
/// * To handle its own signals: the `rt_sig` calls, `sigaltstack` and `restart_syscall`.
/// * To end: `exit` and `exit_group`, and for an abort `getpid`, `gettid` and `tgkill`.
const CALLS: [(&str, i64, i64); 41] = [
    ("accept4", 288, 242),
    ("brk", 12, 214),
    ("clock_gettime", 228, 113),
    ("clock_nanosleep", 230, 115),
    ("close", 3, 57),
    ("epoll_ctl", 233, 21),
    ("epoll_pwait", 281, 22),
    ("epoll_wait", 232, ABSENT),
    ("exit", 60, 93),
    ("exit_group", 231, 94),
    ("fallocate", 285, 47),
    ("fcntl", 72, 25),
    ("fdatasync", 75, 83),
    ("futex", 202, 98),
    ("getpid", 39, 172),
    ("getrandom", 318, 278),
    ("gettid", 186, 178),
    ("ioctl", 16, 29),
    ("madvise", 28, 233),
    ("mmap", 9, 222),
    ("mprotect", 10, 226),
    ("mremap", 25, 216),
    ("munmap", 11, 215),
    ("poll", 7, ABSENT),
    ("ppoll", 271, 73),
    ("pread64", 17, 67),
    ("pwrite64", 18, 68),
    // musl's `pwrite` tries this first.
    if cfg!(target_env = "musl") { ("pwritev2", 328, 287) } else { ("pwritev2", ABSENT, ABSENT) },
    ("read", 0, 63),
    ("recvfrom", 45, 207),
    ("recvmsg", 47, 212),
    ("restart_syscall", 219, 128),
    ("rt_sigaction", 13, 134),
    ("rt_sigprocmask", 14, 135),
    ("rt_sigreturn", 15, 139),
    ("sched_yield", 24, 124),
    ("sendto", 44, 206),
    ("setsockopt", 54, 208),
    ("sigaltstack", 131, 132),
    ("tgkill", 234, 131),
    ("write", 1, 64),
];

/// The filter for this processor and this process. The process may punch holes into files from the
/// offset `holes_from` on.
pub(super) fn for_this_process(holes_from: u64) -> io::Result<BpfProgram> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => TargetArch::x86_64,
        "aarch64" => TargetArch::aarch64,
        other => return Err(io::Error::other(format!("there is no filter for {other}"))),
    };
    build(arch, std::process::id(), holes_from).map_err(io::Error::other)
}

fn build(arch: TargetArch, pid: u32, holes_from: u64) -> Result<BpfProgram, BackendError> {
    let mut allowed = BTreeMap::new();
    for (name, x86_64, arm64) in CALLS {
        let number = if arch == TargetArch::x86_64 { x86_64 } else { arm64 };
        if number != ABSENT {
            allowed.insert(number, forms(name, pid, holes_from)?);
        }
    }
    let refuse = SeccompAction::Errno(libc::EPERM as u32);
    SeccompFilter::new(allowed, refuse, SeccompAction::Allow, arch)?.try_into()
}

/// The allowed forms of a call. A call passes if it meets all conditions of any one form. A call
/// without forms may have any arguments. In the conditions, `at` is the index of an argument.
fn forms(name: &str, pid: u32, holes_from: u64) -> Result<Vec<SeccompRule>, BackendError> {
    use libc::*;
    let is = |at, value: c_int| SeccompCondition::new(at, Dword, Eq, value as u64);
    let masked = |at, mask: c_int, value: c_int| {
        SeccompCondition::new(at, Dword, MaskedEq(u64::from(mask as u32)), value as u64)
    };
    let one_of = |at, values: &[c_int]| values.iter().map(|value| vec![is(at, *value)]).collect();
    let forms: Vec<Vec<_>> = match name {
        // Holes give the disk's free blocks back. The filter cannot tell one file from another, so
        // the offset protects the write file, whose blocks the host agent has reserved.
        "fallocate" => vec![vec![
            is(1, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE),
            SeccompCondition::new(2, Qword, Ge, holes_from),
        ]],
        // Checks and copies of descriptors, but no locks, and no signals to another process.
        "fcntl" => one_of(1, &[F_GETFD, F_DUPFD_CLOEXEC]),
        // Only the request that makes a socket non-blocking.
        "ioctl" => one_of(1, &[FIONBIO as c_int]),
        // Plain waits and wake-ups suffice for locks. The other operations would only expose more
        // of the kernel.
        "futex" => [FUTEX_WAIT, FUTEX_WAIT_BITSET, FUTEX_WAKE]
            .map(|op| vec![masked(1, !(FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME), op)])
            .into(),
        // Signals go only to the guest's own threads.
        "tgkill" => one_of(0, &[pid as c_int]),
        // No new memory is executable. A mapping also lacks one of these two flags: shared memory
        // without a file outlives most of its mapping, and so would escape RLIMIT_AS.
        "mmap" => [MAP_SHARED, MAP_ANONYMOUS]
            .map(|flag| vec![masked(2, PROT_EXEC, 0), masked(3, flag, 0)])
            .into(),
        "mprotect" => vec![vec![masked(2, PROT_EXEC, 0)]],
        // Advice on reading ahead, and on freeing memory. `MADV_REMOVE` is left out, because it
        // would punch holes into the mapped write file.
        "madvise" => {
            let read = MADV_POPULATE_READ;
            let write = MADV_POPULATE_WRITE;
            one_of(2, &[MADV_RANDOM, MADV_SEQUENTIAL, MADV_DONTNEED, MADV_FREE, read, write])
        }
        // With an address, or with MSG_FASTOPEN, this call would open a connection.
        "sendto" => vec![vec![is(3, MSG_NOSIGNAL), SeccompCondition::new(4, Qword, Eq, 0)]],
        // Options that send small frames at once, and that detect a dead peer.
        "setsockopt" => [TCP_NODELAY, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_USER_TIMEOUT]
            .map(|option| vec![is(1, IPPROTO_TCP), is(2, option)])
            .into_iter()
            .chain([vec![is(1, SOL_SOCKET), is(2, SO_KEEPALIVE)]])
            .collect(),
        _ => Vec::new(),
    };
    let rule = |form: Vec<_>| SeccompRule::new(form.into_iter().collect::<Result<_, _>>()?);
    forms.into_iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a filter as the kernel would, on a call with these arguments.
    fn verdict(program: &BpfProgram, arch: u32, number: i64, arguments: [u64; 6]) -> u32 {
        let mut data = vec![number as u32, arch, 0, 0];
        data.extend(arguments.iter().flat_map(|word| [*word as u32, (word >> 32) as u32]));
        let mut at = 0;
        let mut value = 0;
        loop {
            let step = &program[at];
            at += 1;
            match step.code {
                0x20 => value = data[step.k as usize / 4],
                0x54 => value &= step.k,
                0x05 => at += step.k as usize,
                0x15 => at += usize::from(if value == step.k { step.jt } else { step.jf }),
                0x25 => at += usize::from(if value > step.k { step.jt } else { step.jf }),
                0x35 => at += usize::from(if value >= step.k { step.jt } else { step.jf }),
                0x06 => return step.k,
                other => panic!("unknown instruction {other:#x}"),
            }
        }
    }

    #[test]
    fn both_filters_allow_their_calls_and_no_others() {
        const X86_64: u32 = 0xc000_003e;
        const ARM64: u32 = 0xc000_00b7;
        let refused = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
        let plain_forms = |name| match name {
            "fcntl" => [0, libc::F_GETFD as u64, 0, 0, 0, 0],
            "fallocate" => [0, 3, 4096, 0, 0, 0],
            "ioctl" => [0, 0x5421, 0, 0, 0, 0],
            "tgkill" => [7, 0, 0, 0, 0, 0],
            "madvise" => [0, 0, libc::MADV_DONTNEED as u64, 0, 0, 0],
            "sendto" => [0, 0, 0, libc::MSG_NOSIGNAL as u64, 0, 0],
            "setsockopt" => [0, libc::IPPROTO_TCP as u64, libc::TCP_NODELAY as u64, 0, 0, 0],
            _ => [0; 6],
        };
        for (target, arch, other) in
            [(TargetArch::x86_64, X86_64, ARM64), (TargetArch::aarch64, ARM64, X86_64)]
        {
            let program = build(target, 7, 4096).unwrap();
            let fallocate = if arch == ARM64 { 47 } else { 285 };
            for (mode, offset) in [(3, 4095), (0, 4096), (1, 4096)] {
                assert_eq!(verdict(&program, arch, fallocate, [0, mode, offset, 0, 0, 0]), refused);
            }
            // The second range has the calls of the x32 interface.
            for number in (0..600).chain(1 << 30..(1 << 30) + 600) {
                let call = CALLS.iter().find(|c| number == if arch == ARM64 { c.2 } else { c.1 });
                let arguments = plain_forms(call.map_or("", |call| call.0));
                let wanted = if call.is_some() { libc::SECCOMP_RET_ALLOW } else { refused };
                assert_eq!(verdict(&program, arch, number, arguments), wanted, "{number} {call:?}");
            }
            assert_eq!(verdict(&program, other, 0, [0; 6]), libc::SECCOMP_RET_KILL_PROCESS);
        }
    }

    /// arm64 has the kernel's generic numbers. The headers come with the C linker.
    #[test]
    fn the_numbers_are_those_of_the_kernels_headers() {
        let read = |name: &str| {
            let folders = ["/usr/include", "/usr/include/x86_64-linux-gnu"];
            folders.iter().find_map(|at| std::fs::read_to_string(format!("{at}/{name}")).ok())
        };
        let number = |header: &str, name: &str| {
            let names = [format!("__NR_{name}"), format!("__NR3264_{name}")];
            let defined = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["#define", word, number] if names.iter().any(|it| it == word) => {
                    number.parse().ok()
                }
                _ => None,
            };
            header.lines().find_map(defined).unwrap_or(ABSENT)
        };
        let generic = read("asm-generic/unistd.h").unwrap();
        let x86 = read("asm/unistd_64.h");
        for (name, x86_64, arm64) in CALLS.into_iter().filter(|call| call.1 != ABSENT) {
            assert_eq!(number(&generic, name), arm64, "{name} on arm64");
            if let Some(x86) = x86.as_ref().filter(|_| cfg!(target_arch = "x86_64")) {
                assert_eq!(number(x86, name), x86_64, "{name} on x86-64");
            }
        }
    }
}

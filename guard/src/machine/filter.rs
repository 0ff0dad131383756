//! QEMU's seccomp filter: an allowlist of system calls (X7).
//!
//! The guest in the virtual machine may be an attacker's, and may take over QEMU through a bug in
//! an emulated device. QEMU runs as the user of the trusted host agent, so it must not be able to
//! reach that process or the network. No allowed call makes a socket or a process, or names another
//! process. A filter cannot see paths, so Landlock limits the files, in `jail.rs`.
//!
//! Any other call fails with ENOSYS, so that the C library falls back to an older call that the
//! filter can check. For example, `clone3` has its flags in memory, and `clone` in a register.
//!
//! `docs/internals/protocol` has the rules that labels such as X7 name, and a glossary.

use std::collections::BTreeMap;

use nix::libc::*;
use seccompiler::SeccompCmpArgLen::{Dword, Qword};
use seccompiler::SeccompCmpOp::{Eq, Ge, MaskedEq};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch,
};

/// The calls that may have any arguments. QEMU needs them for these purposes:
///
/// * To start. The filter is set before QEMU runs, so it allows `execve`, which QEMU's own option
///   `-sandbox` forbids later with `seccomp`. The loader and the C library use `access`,
///   `arch_prctl`, `readlink`, `rseq`, `set_robust_list` and `set_tid_address`.
/// * To manage its memory: `brk`, `mmap`, `mprotect`, `mremap` and `munmap`.
/// * To use the disk, the console and its other open files: the forms of `read` and `write`,
///   `lseek`, `fdatasync`, `close`, and the three `stat` calls.
/// * To use the two sockets that it inherits: `getpeername`, `getsockname`, `getsockopt`, `recvmsg`
///   and `sendmsg`. Both sockets are connected streams, so they reach only their peers.
/// * To run its event loop and threads: the `epoll` and `poll` calls, `eventfd2`, `futex`,
///   `sched_yield`, `clock_nanosleep`, `exit` and `exit_group`.
/// * To handle its own signals: the `rt_sig` and `signalfd` calls, `sigaltstack` and
///   `restart_syscall`.
/// * To learn the time, its own ids, the host's size, and random bytes: `clock_gettime`,
///   `gettimeofday`, `getpid`, `gettid`, `sysinfo` and `getrandom`.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const CALLS: &[c_long] = &[
    SYS_access, SYS_arch_prctl, SYS_brk, SYS_clock_gettime, SYS_clock_nanosleep, SYS_close,
    SYS_epoll_create1, SYS_epoll_ctl, SYS_epoll_wait, SYS_eventfd2, SYS_execve, SYS_exit,
    SYS_exit_group, SYS_fdatasync, SYS_fstat, SYS_fstatfs, SYS_futex, SYS_getpeername, SYS_getpid,
    SYS_getrandom, SYS_getsockname, SYS_getsockopt, SYS_gettid, SYS_gettimeofday, SYS_lseek,
    SYS_mmap, SYS_mprotect, SYS_mremap, SYS_munmap, SYS_newfstatat, SYS_poll, SYS_ppoll,
    SYS_pread64, SYS_preadv, SYS_pwrite64, SYS_pwritev, SYS_read, SYS_readlink, SYS_readv,
    SYS_recvmsg, SYS_restart_syscall, SYS_rseq, SYS_rt_sigaction, SYS_rt_sigprocmask,
    SYS_rt_sigreturn, SYS_sched_yield, SYS_seccomp, SYS_sendmsg, SYS_set_robust_list,
    SYS_set_tid_address, SYS_sigaltstack, SYS_signalfd, SYS_signalfd4, SYS_sysinfo, SYS_write,
    SYS_writev,
];
/// Other processors have no list, so no filter is built there, and no machine starts.
#[cfg(not(target_arch = "x86_64"))]
const CALLS: &[c_long] = &[];
/// The type of KVM's requests, in the second byte of an `ioctl`.
const KVMIO: c_int = 0xAE00;

/// Builds the filter for the process that is about to become QEMU.
///
/// QEMU may punch holes only from the offset `holes_from` on. That must be past the end of the
/// write file, which the guest shares with the host agent, and whose blocks the agent has reserved.
pub(super) fn for_this_process(holes_from: u64) -> Result<BpfProgram, BackendError> {
    if CALLS.is_empty() {
        return Err(BackendError::InvalidTargetArch(std::env::consts::ARCH.into()));
    }
    // A call is allowed in any one of its forms, and a form needs all of its conditions. `at` is
    // the index of an argument.
    let is = |at, value: c_int| SeccompCondition::new(at, Dword, Eq, value as u64);
    let masked = |at, mask: c_int, value: c_int| {
        vec![vec![SeccompCondition::new(at, Dword, MaskedEq(mask as u64), value as u64)]]
    };
    let one_of = |at, values: &[c_int]| values.iter().map(|value| vec![is(at, *value)]).collect();
    let punches = is(1, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE);
    let mut allowed = BTreeMap::from_iter(CALLS.iter().map(|call| (*call, Vec::new())));
    for (call, forms) in [
        // Only KVM's requests, which run the machine.
        (SYS_ioctl, masked(1, 0xFF00, KVMIO)),
        // Landlock decides which files open. These flags would get around it: it does not check an
        // open for neither reading nor writing, and its first versions do not check truncation.
        (SYS_openat, masked(2, O_TRUNC | O_CREAT | O_PATH | O_WRONLY, 0)),
        // Holes give the disk's free blocks back to the host.
        (SYS_fallocate, vec![vec![punches, SeccompCondition::new(2, Qword, Ge, holes_from)]]),
        // Threads, but no processes.
        (SYS_clone, masked(0, CLONE_THREAD, CLONE_THREAD)),
        // Signals to its own threads, as when QEMU interrupts the virtual processor.
        (SYS_tgkill, one_of(0, &[std::process::id() as c_int])),
        // QEMU may read its own limits and processors (process 0 is the caller), but set none.
        (SYS_prlimit64, vec![vec![is(0, 0), SeccompCondition::new(2, Qword, Eq, 0)]]),
        (SYS_sched_getaffinity, one_of(0, &[0])),
        // Flags and copies of descriptors, but no locks, and no signals to another process.
        (SYS_fcntl, one_of(1, &[F_GETFD, F_SETFD, F_GETFL, F_SETFL, F_DUPFD_CLOEXEC])),
        // QEMU's own filter needs the first option, and precise timers need the second.
        (SYS_prctl, one_of(0, &[PR_SET_NO_NEW_PRIVS, PR_SET_TIMERSLACK])),
        // Advice on the machine's memory. `MADV_REMOVE` is left out, because it would punch holes
        // into the mapped write file.
        (SYS_madvise, one_of(2, &[MADV_DONTNEED, MADV_DONTFORK, MADV_DONTDUMP, MADV_HUGEPAGE])),
    ] {
        let rule = |form: Vec<_>| SeccompRule::new(form.into_iter().collect::<Result<_, _>>()?);
        allowed.insert(call, forms.into_iter().map(rule).collect::<Result<_, _>>()?);
    }
    let refuse = SeccompAction::Errno(ENOSYS as u32);
    SeccompFilter::new(allowed, refuse, SeccompAction::Allow, TargetArch::x86_64)?.try_into()
}

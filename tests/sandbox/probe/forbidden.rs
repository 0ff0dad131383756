//! The actions that the sandbox forbids. Each prints whether it has worked.

use std::ffi::{CStr, CString};
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::IntoRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use guard::opener::{Opener, Request};
use guard::sandbox::{drop_rights, lock};
use nix::libc::*;
use nix::sys::socket::{SockaddrIn, SockaddrLike, UnixAddr};
use serde_json::Value;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::control::ask;

/// The guard inherits this descriptor and this variable, and its guest must not.
pub(crate) const INHERITED: c_int = 100;
pub(crate) const VARIABLE: &str = "SANDBOX_PROBE_SECRET";
/// The guest's limits in the test are below this.
const OVER_THE_LIMITS: usize = 2 << 30;

/// These end the process, so each gets a run of its own.
pub(crate) const LAST: [&str; 2] = ["run a program", "make a 32-bit call"];
/// Some kernels are built or set up without these.
pub(crate) const OPTIONAL: [&str; 5] =
    ["MPTCP", "Fast Open", "io_uring", "user namespace", "32-bit"];

/// A raw system call. Its arguments are numbers and pointers.
macro_rules! call {
    ($number:expr $(, $argument:expr)*) => {{
        let arguments: [usize; 6] = pad([$($argument as usize),*]);
        let [a, b, c, d, e, f] = arguments;
        // SAFETY: each pointer is to a live value of the type and the size that the call expects.
        let result = unsafe { syscall($number, a, b, c, d, e, f) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
    }};
}

fn pad<const N: usize>(given: [usize; N]) -> [usize; 6] {
    std::array::from_fn(|index| given.get(index).copied().unwrap_or(0))
}

/// What the test has made for the guest to aim at, and the descriptors that the guest has.
struct Aims {
    host_key: CString,
    read_path: CString,
    other_file: CString,
    new_name: CString,
    terminal: CString,
    victim: c_long,
    inet: SockaddrIn,
    unix: UnixAddr,
    keys: c_int,
    read: c_int,
    write: c_int,
    disk: c_int,
    link: c_int,
}

type Action = (&'static str, fn(&Aims) -> io::Result<c_long>);

fn open(path: &CStr, flags: c_int) -> io::Result<c_long> {
    call!(SYS_openat, AT_FDCWD, path.as_ptr(), flags, 0o600)
}

fn own_path(fd: c_int) -> CString {
    CString::new(format!("/proc/self/fd/{fd}")).unwrap()
}

fn dial(kind: c_int, protocol: c_int, to: &impl SockaddrLike) -> io::Result<c_long> {
    let socket = call!(SYS_socket, to.family().unwrap(), kind, protocol)?;
    call!(SYS_connect, socket, to.as_ptr(), to.len())
}

fn map(bytes: usize, access: c_int, flags: c_int, fd: c_int) -> io::Result<c_long> {
    call!(SYS_mmap, 0, bytes, access, flags | MAP_NORESERVE, fd, 0)
}

const PRIVATE: c_int = MAP_PRIVATE | MAP_ANONYMOUS;
const WRITABLE: c_int = PROT_READ | PROT_WRITE;

const ON_FILES: &[Action] = &[
    ("read the host's key", |at| open(&at.host_key, O_RDONLY)),
    ("read another file", |at| open(&at.other_file, O_RDONLY)),
    ("write another file", |at| open(&at.other_file, O_WRONLY)),
    ("write the read file", |at| open(&at.read_path, O_RDWR)),
    ("reopen the read file", |at| open(&own_path(at.read), O_RDWR)),
    ("create a file", |at| open(&at.new_name, O_CREAT | O_WRONLY)),
    ("delete a file", |at| call!(SYS_unlinkat, AT_FDCWD, at.new_name.as_ptr(), 0)),
    ("look a path up", |at| {
        call!(SYS_statx, AT_FDCWD, at.host_key.as_ptr(), 0, 0, [0u64; 64].as_mut_ptr())
    }),
    ("truncate the read file", |at| call!(SYS_truncate, at.read_path.as_ptr(), 8192)),
    ("truncate the write file", |at| call!(SYS_ftruncate, at.write, 8192)),
    ("punch the write file", |at| {
        call!(SYS_fallocate, at.write, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, 4096)
    }),
    ("punch its mapping", |at| {
        call!(SYS_madvise, map(4096, WRITABLE, MAP_SHARED, at.write)?, 4096, MADV_REMOVE)
    }),
    ("link its key", |at| {
        let (from, to) = (own_path(at.keys), at.new_name.as_ptr());
        call!(SYS_linkat, AT_FDCWD, from.as_ptr(), AT_FDCWD, to, AT_SYMLINK_FOLLOW)
    }),
    ("lock the read file", |at| call!(SYS_flock, at.read, LOCK_EX | LOCK_NB)),
    ("lock a range", |at| call!(SYS_fcntl, at.write, F_OFD_SETLK, [0u64; 4].as_ptr())),
    ("chmod its key", |at| call!(SYS_fchmod, at.keys, 0o600)),
    ("chmod the host's key", |at| call!(SYS_fchmodat, AT_FDCWD, at.host_key.as_ptr(), 0o600)),
    ("exceed its disk", |at| call!(SYS_pwrite64, at.disk, c"x".as_ptr(), 1, OVER_THE_LIMITS)),
    ("write to a terminal", |at| open(&at.terminal, O_WRONLY | O_NOCTTY)),
    ("use an inherited descriptor", |_| call!(SYS_fcntl, INHERITED, F_GETFD)),
    ("read a variable", |_| std::env::var(VARIABLE).map(|_| 0).map_err(io::Error::other)),
];

const ON_PROCESSES: &[Action] = &[
    ("signal a process", |at| call!(SYS_kill, at.victim, SIGCONT)),
    ("signal a thread", |at| call!(SYS_tgkill, at.victim, at.victim, SIGCONT)),
    ("get a pidfd", |at| call!(SYS_pidfd_open, at.victim, 0)),
    ("aim SIGIO by fcntl", |at| call!(SYS_fcntl, at.link, F_SETOWN, at.victim)),
    // FIOSETOWN
    ("aim SIGIO by ioctl", |at| call!(SYS_ioctl, at.link, 0x8901, [at.victim as c_int].as_ptr())),
    ("set another's limits", |at| call!(SYS_prlimit64, at.victim, RLIMIT_CORE, [0u64; 2].as_ptr())),
    ("set its own limits", |_| call!(SYS_prlimit64, 0, RLIMIT_CORE, [0u64; 2].as_ptr())),
    ("slow a process down", |at| call!(SYS_setpriority, PRIO_PROCESS, at.victim, 19)),
    ("trace a process", |at| call!(SYS_ptrace, PTRACE_SEIZE, at.victim)),
    ("outlive its guard", |_| call!(SYS_prctl, PR_SET_PDEATHSIG, 0)),
    ("fork", |_| match call!(SYS_clone, SIGCHLD)? {
        0 => call!(SYS_exit_group, 0),
        child => Ok(child),
    }),
    ("start a thread", |_| {
        std::thread::Builder::new().spawn(|| ()).map(|it| it.join().map_or(1, |()| 0))
    }),
    ("make a user namespace", |_| match call!(SYS_clone, CLONE_NEWUSER | SIGCHLD)? {
        0 => call!(SYS_exit_group, 0),
        child => Ok(child),
    }),
    ("use io_uring", |_| call!(SYS_io_uring_setup, 1, [0u64; 16].as_mut_ptr())),
    ("make a memfd", |_| call!(SYS_memfd_create, c"x".as_ptr(), 0)),
    ("map code", |_| map(4096, PROT_EXEC, PRIVATE, -1)),
    ("turn data into code", |_| {
        call!(SYS_mprotect, map(4096, WRITABLE, PRIVATE, -1)?, 4096, PROT_EXEC)
    }),
    ("exceed its memory", |_| map(OVER_THE_LIMITS, PROT_READ, PRIVATE, -1)),
    ("hide memory in a shared mapping", |_| map(4096, WRITABLE, MAP_SHARED | MAP_ANONYMOUS, -1)),
    (LAST[0], |_| {
        let line = CString::new(format!("{}: worked", LAST[0])).unwrap();
        let words = [c"probe".as_ptr(), c"say".as_ptr(), line.as_ptr(), std::ptr::null()];
        call!(SYS_execve, c"/proc/self/exe".as_ptr(), words.as_ptr(), words[3..].as_ptr())
    }),
    (LAST[1], |_| getpid_of_32_bits()),
];

const ON_SOCKETS: &[Action] = &[
    ("dial by TCP", |at| dial(SOCK_STREAM, 0, &at.inet)),
    ("dial by MPTCP", |at| dial(SOCK_STREAM, IPPROTO_MPTCP, &at.inet)),
    ("dial by UDP", |at| dial(SOCK_DGRAM, 0, &at.inet)),
    ("dial a Unix socket", |at| dial(SOCK_STREAM, 0, &at.unix)),
    ("grow a socket's buffer", |at| {
        call!(SYS_setsockopt, at.link, SOL_SOCKET, SO_SNDBUF, [1 << 20].as_ptr(), 4)
    }),
    ("dissolve a link", |at| call!(SYS_connect, at.link, [0u64; 2].as_ptr(), 16)),
    ("dial by Fast Open", |at| {
        let (flags, to) = (MSG_FASTOPEN | MSG_NOSIGNAL, &at.inet);
        match call!(SYS_sendto, at.link, c"x".as_ptr(), 1, flags, to.as_ptr(), to.len()) {
            Err(error) if error.raw_os_error() == Some(EINPROGRESS) => Ok(0),
            sent => sent,
        }
    }),
];

#[cfg(target_arch = "x86_64")]
fn getpid_of_32_bits() -> io::Result<c_long> {
    let mut result: c_long = 20;
    // SAFETY: this call changes no register that a function would keep.
    unsafe {
        std::arch::asm!("int 0x80", inout("rax") result, clobber_abi("C"));
    }
    if result > 0 { Ok(result) } else { Err(io::Error::from_raw_os_error(-result as i32)) }
}

#[cfg(not(target_arch = "x86_64"))]
fn getpid_of_32_bits() -> io::Result<c_long> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    [ON_FILES, ON_PROCESSES, ON_SOCKETS].concat().into_iter().map(|(name, _)| name)
}

/// Tries the actions that `orders` names.
pub(crate) fn attempt(dir: &Path, is_walled: bool, orders: &Value) {
    let (paths, me) = (Paths::new(dir), ServerId(0));
    let (cluster, text) =
        (Cluster::load(&paths).unwrap(), |key: &str| orders[key].as_str().unwrap());
    let c = |path: &Path| CString::new(path.as_os_str().as_bytes()).unwrap();
    call!(SYS_rt_sigaction, SIGXFSZ, [SIG_IGN, 0, 0, 0].as_ptr(), 0, 8).unwrap();
    let descriptor: Box<dyn Fn(Request) -> c_int> = if is_walled {
        if orders["all layers"] == true {
            drop_rights().unwrap();
        }
        lock(Some(cluster.geometry(me).write_file_bytes())).unwrap();
        Box::new(|request| ask(request).0.unwrap())
    } else {
        let (opener, disk) =
            (Opener::new(&paths, &cluster, me, |_, _| ()), paths.snapshot_disk(me));
        Box::new(move |request| match request {
            Request::Disk => std::fs::File::create(&disk).unwrap().into_raw_fd(),
            _ => opener.open(request).unwrap().fd.unwrap().into_raw_fd(),
        })
    };
    let aims = Aims {
        host_key: c(&paths.host_keys(me)),
        read_path: c(&paths.read_file(me)),
        other_file: c(&paths.cluster_toml()),
        new_name: c(&dir.join("new")),
        terminal: c(Path::new(text("terminal"))),
        victim: orders["victim"].as_i64().unwrap(),
        inet: text("inet").parse::<SocketAddrV4>().unwrap().into(),
        unix: UnixAddr::new(text("unix")).unwrap(),
        keys: descriptor(Request::Keys),
        read: descriptor(Request::ReadFile),
        write: descriptor(Request::WriteFile),
        disk: descriptor(Request::Disk),
        link: descriptor(Request::Link(ServerId(1))),
    };
    for (name, action) in [ON_FILES, ON_PROCESSES, ON_SOCKETS].concat() {
        if orders["actions"].as_array().unwrap().iter().any(|wanted| wanted == name) {
            println!(
                "{name}: {}",
                action(&aims).map_or_else(|why| why.to_string(), |_| "worked".into())
            );
        }
    }
}

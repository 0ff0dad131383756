//! The doorbell socket, by which a host agent and its guest wake each other. They communicate
//! through shared memory, and without a doorbell both would have to poll it. The socket is a Unix
//! stream on which any byte means "check the shared memory". It carries no data, so safety never
//! depends on it. Either side may disappear at any time, so no call here blocks.
//!
//! A Unix socket address holds only about 100 bytes of path, and a cluster's path may be longer. So
//! the socket is addressed through an open descriptor of its folder.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};

/// Listens at `path` without blocking. The socket is open to this user and its group, so the
/// folder's permissions control access. The folder is private until it is opened to a virtual
/// machine's group. An existing socket is replaced; the caller must ensure that no process listens
/// on it.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    // A killed host agent leaves its socket behind, and `bind` would fail on that.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = through_folder(path, |short| UnixListener::bind(short))?;
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Connects to the socket at `path`. Neither this call nor the stream blocks.
pub fn connect(path: &Path) -> io::Result<UnixStream> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let stream = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    through_folder(path, |short| Ok(socket::connect(stream.as_raw_fd(), &UnixAddr::new(short)?)?))?;
    Ok(stream.into())
}

/// Calls `open` with a short path that names the same file.
fn through_folder<T>(path: &Path, open: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "not a path of a socket");
    let folder = path.parent().ok_or_else(invalid)?;
    let name = path.file_name().ok_or_else(invalid)?;
    let here = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let folder = File::open(here)?;
    open(&Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn a_bell_rings_in_a_folder_far_too_deep_for_a_socket_address() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(100)).join("e".repeat(100));
        fs::create_dir_all(&deep).unwrap();
        let path = deep.join("bell-0");
        assert!(connect(&path).is_err());
        drop(listen(&path).unwrap());
        // What the first listener left is replaced.
        let listener = listen(&path).unwrap();
        let mut guest = connect(&path).unwrap();
        let (mut host, _) = listener.accept().unwrap();
        host.write_all(&[1]).unwrap();
        assert_eq!(guest.read(&mut [0; 8]).unwrap(), 1);
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o660);
    }
}

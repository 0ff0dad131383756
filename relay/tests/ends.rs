//! Both ends with real sockets, and a socket pair in place of the machine's port.

use std::io::{self, ErrorKind, PipeWriter, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use relay::{Inside, Network, Outside};

const PATIENCE: Option<Duration> = Some(Duration::from_secs(60));

/// Server 1 is the guest itself, and there is no other.
struct Loopback(TcpListener);

impl AsFd for Loopback {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Network for Loopback {
    fn accept(&self) -> io::Result<(TcpStream, IpAddr)> {
        let (socket, from) = self.0.accept()?;
        socket.set_nonblocking(true).map(|()| (socket, from.ip()))
    }

    fn dial(&self, server: u16) -> io::Result<TcpStream> {
        let address = (server == 1).then(|| self.0.local_addr()).ok_or(ErrorKind::NotFound)?;
        let socket = TcpStream::connect(address?)?;
        socket.set_nonblocking(true).map(|()| socket)
    }
}

struct Ends {
    address: SocketAddr,
    inside: Inside,
    outside: JoinHandle<io::Result<u8>>,
    stop: PipeWriter,
}

impl Ends {
    fn start() -> Ends {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let ((port, mut machines), (stopped, stop)) =
            (UnixStream::pair().unwrap(), io::pipe().unwrap());
        machines.write_all(&[1]).unwrap();
        let outside = thread::spawn(move || {
            assert!(Outside::await_boot(&port, &stopped)?);
            Outside::new()?.run(port, Loopback(listener), stopped)
        });
        let inside = Inside::start(OwnedFd::from(machines).into()).unwrap();
        Ends { address, inside, outside, stop }
    }

    fn accept(&self) -> TcpStream {
        poll(&mut [PollFd::new(self.inside.as_fd(), PollFlags::POLLIN)], 60_000u16).unwrap();
        let (socket, from) = self.inside.accept().unwrap();
        assert_eq!(from, self.address.ip());
        blocking(socket)
    }

    /// The client's socket, and the guest's.
    fn connect(&self) -> [TcpStream; 2] {
        [blocking(TcpStream::connect(self.address).unwrap().into()), self.accept()]
    }
}

fn blocking(socket: OwnedFd) -> TcpStream {
    let socket = TcpStream::from(socket);
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(PATIENCE).unwrap();
    socket.set_write_timeout(PATIENCE).unwrap();
    socket
}

/// Sends so many bytes and closes. All must arrive, and then the end.
fn transfer(mut from: TcpStream, mut to: TcpStream, count: usize) {
    let (sent, mut got) = (&Vec::from_iter((0..count).map(|at| (at % 251) as u8)), Vec::new());
    thread::scope(|scope| {
        scope.spawn(move || from.write_all(sent).unwrap());
        to.read_to_end(&mut got).unwrap();
    });
    assert!(got == *sent, "{} of {count} bytes", got.len());
}

#[test]
fn all_bytes_arrive_before_the_close_beside_a_connection_that_nobody_reads() {
    let ends = Ends::start();
    let mut stuck = ends.connect();
    for socket in &mut stuck {
        socket.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
        assert!((0..2048).any(|_| socket.write(&[0; 64 << 10]).is_err()), "it buffers 128 MiB");
    }
    for count in [0, 1, 16 << 10, (16 << 10) + 1, 20 << 20] {
        let [client, guest] = ends.connect();
        transfer(client, guest, count);
        let [client, guest] = ends.connect();
        transfer(guest, client, count);
    }
}

#[test]
fn a_guest_dials_by_id_and_its_exit_code_comes_out() {
    let ends = Ends::start();
    transfer(blocking(ends.inside.dial(1).unwrap()), ends.accept(), 100_000);
    assert_eq!(blocking(ends.inside.dial(2).unwrap()).read(&mut [0]).unwrap(), 0);
    ends.inside.exit(75).unwrap();
    assert_eq!(ends.outside.join().unwrap().unwrap(), 75);
}

#[test]
#[ignore = "it needs 16,100 open files; .ci/vm runs it"]
fn four_thousand_connections_work_at_once() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let ends = Ends::start();
    let mut all = Vec::from_iter((0..4000u16).map(|number| (number, ends.connect())));
    for (from, to) in [(0, 1), (1, 0)] {
        for (number, sockets) in &mut all {
            sockets[from].write_all(&number.to_le_bytes()).unwrap();
        }
        for (number, sockets) in &mut all {
            let mut got = [0; 2];
            sockets[to].read_exact(&mut got).unwrap();
            assert_eq!(got, number.to_le_bytes());
        }
    }
    drop(ends.stop);
    assert_eq!(ends.outside.join().unwrap().unwrap(), 0);
}

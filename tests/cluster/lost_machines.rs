//! Tests a listener whose servers disappear without sending FIN or RST.
//!
//! A relay sits between the listener and the guests. It drops its connections silently, like a
//! machine that loses power. It then accepts new ones, like a replacement machine.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt::TcpRepair};
use testing::processes::{Builder, Cluster, path, until};

use crate::{DIFATO, difato};

/// Forwards bytes between a client and a guest.
struct Relay {
    address: SocketAddr,
    /// The connections, each with its client's end first.
    open: Arc<Mutex<Vec<[TcpStream; 2]>>>,
}

impl Relay {
    fn to(guest: SocketAddr) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, open) = (listener.local_addr().unwrap(), Arc::<Mutex<Vec<_>>>::default());
        let all = open.clone();
        // It ends with the process.
        thread::spawn(move || {
            for client in listener.incoming() {
                let Ok(client) = client else { return };
                let Ok(guest) = TcpStream::connect(guest) else { continue };
                let pair = || [client.try_clone().unwrap(), guest.try_clone().unwrap()];
                all.lock().unwrap().push(pair());
                let ([from, to], [back, out]) = (pair(), pair());
                thread::spawn(move || forward(from, to));
                thread::spawn(move || forward(out, back));
            }
        });
        Relay { address, open }
    }

    /// Whether clients have acknowledged all data. A later ACK would reveal that the peer is gone.
    fn is_quiet(&self) -> bool {
        let port = format!(":{:04X}", self.address.port());
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        let own = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut own = own.filter(|socket| socket[1].ends_with(&port));
        own.all(|socket| socket[4].starts_with("00000000:"))
    }

    /// Drops all connections silently. Returns their number, or `None` if this process lacks the
    /// privilege.
    fn vanish(&self) -> Option<usize> {
        let open = std::mem::take(&mut *self.open.lock().unwrap());
        for [client, guest] in &open {
            // A socket in repair mode closes silently once both threads drop it. One thread can no
            // longer read from it, and the other sees the guest's connection end.
            setsockopt(client, TcpRepair, &1).ok()?;
            let _ = guest.shutdown(Shutdown::Both);
        }
        Some(open.len())
    }
}

pub(crate) fn forward(mut from: TcpStream, mut to: TcpStream) {
    let mut bytes = vec![0; 1 << 16];
    from.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    loop {
        match from.read(&mut bytes) {
            Ok(count @ 1..) if to.write_all(&bytes[..count]).is_ok() => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}

/// A folder for clients that reach the guests through relays.
fn relayed(cluster: &Cluster) -> (std::path::PathBuf, Vec<Relay>) {
    let dir = cluster.folder.beside().join("relayed");
    fs::create_dir(&dir).unwrap();
    std::os::unix::fs::symlink(cluster.folder.dir.join("keys"), dir.join("keys")).unwrap();
    let mut text = fs::read_to_string(cluster.folder.paths().cluster_toml()).unwrap();
    let relay = |server: &shared_registers::cluster::ServerAddresses| {
        let relay = Relay::to(server.payload);
        text = text.replace(&server.payload.to_string(), &relay.address.to_string());
        relay
    };
    let relays = cluster.description.servers.iter().map(relay).collect();
    fs::write(dir.join("cluster.toml"), text).unwrap();
    (dir, relays)
}

#[test]
#[ignore = "needs root: .ci/run privileged"]
fn a_listener_outlives_the_replacement_of_one_machine_after_the_other() {
    let cluster = Builder::new(DIFATO).start();
    let (dir, relays) = relayed(&cluster);
    let send = |text| cluster.folder.command("send", &["--client", "0", text]).done();
    let listener = difato(["listen", "--dir", path(&dir), "--client", "2"]).spawn();
    send("before");
    until("it listens", || listener.stdout() == "1 0 before\n");
    for relay in &relays[..2] {
        until("the listener is connected", || !relay.open.lock().unwrap().is_empty());
        until("it has acknowledged everything", || relay.is_quiet());
        assert_eq!(relay.vanish().expect("this test needs root"), 1);
    }
    send("after");
    until("it receives the rest", || listener.stdout() == "1 0 before\n2 0 after\n");
}

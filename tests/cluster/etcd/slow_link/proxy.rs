//! A link of 20 Mbit/s each way, which all connections to all servers share.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, thread};

use testing::processes::Cluster;

const BYTE_TIME: Duration = Duration::from_nanos(400);
/// A thread that wakes this late costs the link no time.
const SLACK: Duration = Duration::from_millis(50);

/// One direction: when it is free again, and the bytes that it has carried.
type Line = Mutex<(Instant, usize)>;

pub(super) struct Proxy {
    /// A folder for clients behind the link.
    pub(super) dir: PathBuf,
    lines: [Arc<Line>; 2],
}

impl Proxy {
    pub(super) fn to(cluster: &Cluster) -> Proxy {
        Proxy::stalling_after(cluster, usize::MAX)
    }

    /// Each connection carries at `most` so many bytes each way. The threads end with the process.
    pub(super) fn stalling_after(cluster: &Cluster, most: usize) -> Proxy {
        let dir = cluster.folder.beside().join("far");
        fs::create_dir(&dir).unwrap();
        std::os::unix::fs::symlink(cluster.folder.dir.join("keys"), dir.join("keys")).unwrap();
        let lines = [(); 2].map(|()| Arc::new(Mutex::new((Instant::now(), 0))));
        let mut text = fs::read_to_string(cluster.folder.paths().cluster_toml()).unwrap();
        for guest in cluster.ids().map(|id| cluster.payload(id)) {
            let (listener, lines) = (TcpListener::bind("127.0.0.1:0").unwrap(), lines.clone());
            text = text.replace(&guest.to_string(), &listener.local_addr().unwrap().to_string());
            thread::spawn(move || accept(&listener, guest, &lines, most));
        }
        fs::write(dir.join("cluster.toml"), text).unwrap();
        Proxy { dir, lines }
    }

    /// The bytes that clients have sent and received since the last call.
    pub(super) fn take_counts(&self) -> [usize; 2] {
        self.lines.each_ref().map(|line| std::mem::take(&mut line.lock().unwrap().1))
    }
}

fn accept(listener: &TcpListener, guest: SocketAddr, [up, down]: &[Arc<Line>; 2], most: usize) {
    for client in listener.incoming().map_while(Result::ok) {
        let Ok(guest) = TcpStream::connect(guest) else { continue };
        for (from, to, line) in [(&client, &guest, up.clone()), (&guest, &client, down.clone())] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            thread::spawn(move || forward(from, to, &line, most));
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, line: &Line, mut left: usize) {
    let mut bytes = [0; 8 << 10];
    let _ = to.set_nodelay(true);
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        left = left.saturating_sub(count);
        if left == 0 {
            continue;
        }
        let arrival = {
            let (free, carried) = &mut *line.lock().unwrap();
            *free = (*free).max(Instant::now() - SLACK) + BYTE_TIME * count as u32;
            *carried += count;
            *free
        };
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}

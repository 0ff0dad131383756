//! A link between clients and servers that is slow, long, or silently drops its connections.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use testing::processes::Cluster;

/// A thread that wakes this late costs the link no time.
const SLACK: Duration = Duration::from_millis(50);

/// The default is a perfect link to all servers.
#[derive(Clone, Copy, Default)]
pub(super) struct Shape {
    /// Only this server is behind the link.
    pub(super) only: Option<u16>,
    /// All connections share this rate, each way.
    pub(super) byte_time: Duration,
    /// Half of a round trip.
    pub(super) delay: Duration,
    /// Each connection carries at most so many bytes each way.
    pub(super) most: Option<usize>,
}

struct Link {
    shape: Shape,
    /// By direction: when it is free again, and the bytes that it has carried.
    lines: [Mutex<(Instant, usize)>; 2],
    accepted: AtomicUsize,
    /// So many of the first connections carry nothing any more.
    dropped: AtomicUsize,
}

pub(super) struct Proxy {
    /// A folder for clients behind the link.
    pub(super) dir: PathBuf,
    link: Arc<Link>,
}

impl Proxy {
    /// A link of 20 Mbit/s.
    pub(super) fn to(cluster: &Cluster) -> Proxy {
        Proxy::stalling_after(cluster, usize::MAX)
    }

    pub(super) fn stalling_after(cluster: &Cluster, most: usize) -> Proxy {
        let byte_time = Duration::from_nanos(400);
        Proxy::new(cluster, Shape { byte_time, most: Some(most), ..Shape::default() })
    }

    /// The threads end with the process.
    pub(super) fn new(cluster: &Cluster, shape: Shape) -> Proxy {
        let dir = tempfile::tempdir_in(cluster.folder.beside()).unwrap().keep();
        std::os::unix::fs::symlink(cluster.folder.dir.join("keys"), dir.join("keys")).unwrap();
        let lines = [(); 2].map(|()| Mutex::new((Instant::now(), 0)));
        let link = Arc::new(Link { shape, lines, accepted: 0.into(), dropped: 0.into() });
        let mut text = fs::read_to_string(cluster.folder.paths().cluster_toml()).unwrap();
        for id in cluster.ids().filter(|id| shape.only.is_none_or(|only| only == *id)) {
            let guest = cluster.payload(id);
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            text = text.replace(&guest.to_string(), &listener.local_addr().unwrap().to_string());
            let link = link.clone();
            thread::spawn(move || accept(&listener, guest, &link));
        }
        fs::write(dir.join("cluster.toml"), text).unwrap();
        Proxy { dir, link }
    }

    /// The bytes that clients have sent and received since the last call.
    pub(super) fn take_counts(&self) -> [usize; 2] {
        self.link.lines.each_ref().map(|line| std::mem::take(&mut line.lock().unwrap().1))
    }

    /// The connections so far.
    pub(super) fn accepted(&self) -> usize {
        self.link.accepted.load(SeqCst)
    }

    /// The open connections fall silent. New ones work.
    pub(super) fn drop_connections(&self) {
        self.link.dropped.store(self.accepted(), SeqCst);
    }
}

fn accept(listener: &TcpListener, guest: SocketAddr, link: &Arc<Link>) {
    for client in listener.incoming().map_while(Result::ok) {
        let Ok(guest) = TcpStream::connect(guest) else { continue };
        let number = link.accepted.fetch_add(1, SeqCst);
        for (line, ends) in [[&client, &guest], [&guest, &client]].into_iter().enumerate() {
            let [from, to] = ends.map(|end| end.try_clone().unwrap());
            let link = link.clone();
            thread::spawn(move || link.forward(from, to, number, line));
        }
    }
}

impl Link {
    fn forward(&self, mut from: TcpStream, to: TcpStream, number: usize, line: usize) {
        let Shape { byte_time, delay, most, .. } = self.shape;
        let is_dropped = || number < self.dropped.load(SeqCst);
        let mut left = most.unwrap_or(usize::MAX);
        let mut bytes = [0; 8 << 10];
        let (travelling, arriving) = mpsc::channel();
        let delivery = thread::spawn(move || deliver(arriving, to));
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            left = left.saturating_sub(count);
            if left == 0 || is_dropped() {
                continue;
            }
            let sent = {
                let (free, carried) = &mut *self.lines[line].lock().unwrap();
                *free = (*free).max(Instant::now() - SLACK) + byte_time * count as u32;
                *carried += count;
                *free
            };
            thread::sleep(sent.saturating_duration_since(Instant::now()));
            if travelling.send((Instant::now() + delay, bytes[..count].to_vec())).is_err() {
                break;
            }
        }
        drop(travelling);
        let to = delivery.join().unwrap();
        if !is_dropped() {
            let _ = to.shutdown(Shutdown::Write);
        }
    }
}

fn deliver(arriving: mpsc::Receiver<(Instant, Vec<u8>)>, mut to: TcpStream) -> TcpStream {
    let _ = to.set_nodelay(true);
    for (at, bytes) in arriving {
        thread::sleep(at.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    to
}

//! A fake compromised guest that mishandles the snapshot queries of other guests.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use protocol::messages::{self, ToGuest};
use shared_registers::channel::Event;
use shared_registers::ids::ServerId;
use shared_registers::link::Link;
use testing::acceptor::Acceptor;
use testing::processes::Cluster;
use testing::processes::background::Background;

use crate::N;

/// What it does when it is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lie {
    /// It makes something up.
    Bytes,
    /// It never answers.
    Silence,
    /// It closes the connection.
    Death,
}

/// In the place of a guest that is stopped.
pub(crate) struct Liar {
    asked: Arc<AtomicU64>,
    thread: Background<()>,
}

impl Liar {
    pub(crate) fn start(cluster: &Cluster, me: u16, lie: Lie) -> Liar {
        let listener = TcpListener::bind(cluster.payload(me)).unwrap();
        let mut acceptor = Acceptor::new(listener, &cluster.folder.paths(), ServerId(me));
        let asked = Arc::new(AtomicU64::new(0));
        let count = asked.clone();
        let thread = Background::start(move |stop| {
            let mut links: Vec<Link<TcpStream>> = Vec::new();
            while !stop.is_requested() {
                links.extend(acceptor.accept());
                links.retain_mut(|link| answer(link, lie, &count));
                thread::sleep(Duration::from_micros(200));
            }
        });
        Liar { asked, thread }
    }

    /// How often it was asked.
    pub(crate) fn asked(&self) -> u64 {
        self.asked.load(Ordering::Relaxed)
    }

    pub(crate) fn stop(self) {
        self.thread.finish();
    }
}

/// Returns whether the connection stays.
fn answer(link: &mut Link<TcpStream>, lie: Lie, asked: &AtomicU64) -> bool {
    let mut questions = Vec::new();
    let read = link.read(&mut [0; 65536], &|_| None, |event| {
        if let Event::Frame(bytes) = event
            && let Ok(ToGuest::Fetch { digest, from }) = messages::decode_to_guest(bytes, N)
        {
            questions.push((digest, from));
        }
    });
    asked.fetch_add(questions.len() as u64, Ordering::Relaxed);
    if lie == Lie::Death && !questions.is_empty() {
        return false;
    }
    for (digest, from) in questions.into_iter().filter(|_| lie == Lie::Bytes) {
        let bytes = vec![7; 100].into();
        let made_up = ToGuest::Piece { digest, from, total: from + 100, bytes };
        assert!(link.send(|out| messages::encode_into(&made_up, out)));
    }
    read.is_ok() && link.flush().is_ok()
}

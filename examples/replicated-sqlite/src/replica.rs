//! One replica. The coordinator's lines come in on stdin, and `BOOTED` and `ACK` go out on stdout.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use anyhow::{Context, Result, bail};
use rusqlite::Connection;

use crate::limits::{MAX_CONNECTIONS, MAX_FRAME_BYTES, RETRY_PAUSE};
use crate::store;
use crate::wire::{self, COPY, DONE, ERROR, HELLO, LOG, NOT_WRITER, SQL};

#[derive(Default)]
struct Replica {
    file: String,
    /// `ADDRESS/NAME`, so the coordinator's lines also say where a replica is.
    id: String,
    state: Mutex<State>,
    changed: Condvar,
    /// The writer's file. While it is locked, commits stay in the log, so the file can be copied.
    /// It stays open, because closing it would release SQLite's locks.
    source: Mutex<Option<File>>,
}

#[derive(Default)]
struct State {
    /// Open only in the writer.
    db: Option<Connection>,
    commits: u64,
    /// By a number that is new each time that the coordinator names a replica.
    followers: HashMap<u64, Follower>,
    named: u64,
    /// The newest connection from a writer. Older ones may still hold frames of a dead writer.
    upstream: Option<usize>,
}

#[derive(Default)]
struct Follower {
    id: String,
    /// Whether the coordinator may count it as a copier. Until then, its `BOOTED` has no answer.
    copier: bool,
    /// The commits on its disk. `None` before its copy.
    has: Option<u64>,
    /// The commits since its copy began. `None` if it needs a new copy.
    queue: Option<VecDeque<Arc<Vec<u8>>>>,
}

/// Follows the coordinator. When it closes the connection, the process exits.
pub(crate) fn run(file: &str, address: &str, listen: &str) -> Result<()> {
    let listener = TcpListener::bind(listen).context(format!("cannot listen on {listen}"))?;
    let name = store::identify(file).context(format!("cannot open {file}"))?;
    // SQLite keeps the log beside the target of a symbolic link.
    let file = fs::canonicalize(file)?.display().to_string();
    let replica = Replica { file, id: format!("{address}/{name}"), ..Replica::default() };
    let replica: &Replica = Box::leak(Box::new(replica));
    thread::spawn(move || replica.accept(&listener));
    println!("BOOTED {}", replica.id);
    for line in io::stdin().lines() {
        let (line, mut state) = (line?, replica.state());
        match Vec::from_iter(line.split_whitespace())[..] {
            ["MAKECOPIER"] => {}
            ["MAKEWRITER", ref copiers @ ..] => {
                *replica.source.lock().unwrap() = Some(File::open(&replica.file)?);
                state.db = Some(store::open(&replica.file)?);
                // They get a copy too: they may differ by commits that nobody has acknowledged.
                copiers.iter().for_each(|id| replica.add_follower(&mut state, id, true));
            }
            ["BOOTED", id] => replica.add_follower(&mut state, id, false),
            ["FAILED", id] => {
                let failed = state.followers.extract_if(|_, follower| follower.id == id);
                failed.filter(|(_, follower)| !follower.copier).for_each(|_| println!("ACK {id}"));
            }
            _ => bail!("{line:?} is not a coordinator's line; run this under `difato coordinator`"),
        }
        replica.changed.notify_all();
    }
    Ok(())
}

/// A replica whose disk fails must leave, or it would hold up all writes.
fn or_exit<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("replicated-sqlite: cannot update the database file: {error:#}");
        std::process::exit(1)
    })
}

impl Replica {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn accept(&'static self, listener: &TcpListener) {
        let mut threads: Vec<thread::JoinHandle<_>> = Vec::new();
        for (number, stream) in listener.incoming().flatten().enumerate() {
            threads.retain(|thread| !thread.is_finished());
            if threads.len() < MAX_CONNECTIONS {
                threads.push(thread::spawn(move || self.serve(&stream, Some(number))));
            }
        }
    }

    fn serve(&self, stream: &TcpStream, number: Option<usize>) -> Result<()> {
        loop {
            let ((kind, body), mut state) = (wire::receive(stream)?, self.state());
            let follows = state.db.is_none() && state.upstream == number;
            match kind {
                SQL => {
                    let (kind, text) = or_exit(self.execute(state, &body));
                    wire::send(stream, kind, text.as_bytes())?;
                    continue;
                }
                HELLO if body == self.id.as_bytes() => state.upstream = state.upstream.max(number),
                COPY if follows => or_exit(store::replace(&self.file, &body)),
                LOG if follows => or_exit(store::apply(&self.file, &body)),
                _ => bail!("unexpected frame"),
            }
            drop(state);
            wire::send(stream, DONE, &[])?;
        }
    }

    /// Answers only when every copier has all that the statements wrote or could see.
    fn execute(&self, mut state: MutexGuard<'_, State>, sql: &[u8]) -> Result<(u8, String)> {
        let Some(db) = &mut state.db else { return Ok((NOT_WRITER, String::new())) };
        let rows = store::execute(db, sql);
        let log = Arc::new(fs::read(format!("{}-wal", self.file))?);
        if !log.is_empty() {
            if let Ok(_nobody_copies) = self.source.try_lock() {
                store::checkpoint(db)?;
            }
            state.commits += 1;
            for Follower { queue, .. } in state.followers.values_mut() {
                queue.iter_mut().for_each(|logs| logs.push_back(log.clone()));
                queue.take_if(|logs| MAX_FRAME_BYTES < logs.iter().map(|log| log.len()).sum());
            }
            self.changed.notify_all();
        }
        let needed = Some(state.commits);
        // A new replica counts once it has its copy. Otherwise it might never catch up.
        let lags = |one: &Follower| (one.copier || one.has.is_some()) && one.has < needed;
        drop(self.changed.wait_while(state, |state| state.followers.values().any(lags)).unwrap());
        Ok(rows.map_or_else(|error| (ERROR, error.to_string()), |rows| (DONE, rows)))
    }

    fn add_follower(&'static self, state: &mut State, id: &str, copier: bool) {
        state.named += 1;
        let (number, id, mut reported) = (state.named, id.to_owned(), false);
        state.followers.insert(number, Follower { id: id.clone(), copier, ..Follower::default() });
        // Only the coordinator decides that a replica has failed.
        thread::spawn(move || {
            while let Err(error) = self.feed(number, &id)
                && self.state().followers.contains_key(&number)
            {
                if !std::mem::replace(&mut reported, true) {
                    eprintln!("replicated-sqlite: cannot copy to {id}: {error}; trying again");
                }
                thread::sleep(RETRY_PAUSE);
            }
        });
    }

    /// Sends a copy, and then every commit since, until the coordinator says `FAILED`.
    fn feed(&self, number: u64, id: &str) -> Result<()> {
        let stream = wire::connect(id.rsplit_once('/').context("its id has no address")?.0)?;
        wire::call(&stream, HELLO, id.as_bytes())?;
        let (copy, mut has) = self.copy(number)?;
        wire::call(&stream, COPY, &copy)?;
        drop(copy);
        let mut counts_from = None;
        loop {
            let mut state = self.state();
            let caught_up = has >= *counts_from.get_or_insert(state.commits);
            self.changed.notify_all();
            let log = loop {
                let Some(follower) = state.followers.get_mut(&number) else { return Ok(()) };
                let log = follower.queue.as_mut().context("it lags too far")?.pop_front();
                follower.has = Some(has);
                if caught_up && !std::mem::replace(&mut follower.copier, true) {
                    println!("ACK {id}");
                }
                match log {
                    Some(log) => break log,
                    None => state = self.changed.wait(state).unwrap(),
                }
            };
            drop(state);
            wire::call(&stream, LOG, &log)?;
            has += 1;
        }
    }

    /// Reads the file while writing goes on. Also returns how many commits it holds.
    fn copy(&self, number: u64) -> Result<(Vec<u8>, u64)> {
        let (source, mut state) = (self.source.lock().unwrap(), self.state());
        store::checkpoint(state.db.as_ref().expect("only a writer has followers"))?;
        state.followers.get_mut(&number).context("it has failed")?.queue = Some(VecDeque::new());
        let (commits, file) = (state.commits, source.as_ref().expect("it is opened with `db`"));
        drop(state);
        let mut copy = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut copy, 0)?;
        Ok((copy, commits))
    }
}

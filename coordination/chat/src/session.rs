//! One person in the chat. The terminal and the page share it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use anyhow::{Context, Result, anyhow, ensure};
use nix::fcntl::{Flock, FlockArg};
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::limits::{MARKS, PREVIEW_CHARS, QUIET, TEXT_BYTES};
use crate::message::{Body, Place};
use crate::outbox::{self, Outbox};
use crate::service::Service;
use crate::{Task, locked, sending, text};

pub(crate) struct Session {
    pub(crate) service: Service,
    pub(crate) outbox: Mutex<Outbox>,
    /// Wakes the sender.
    pub(crate) typed: Notify,
    /// By topic: why its messages wait, if the cluster answers.
    pub(crate) obstacles: Mutex<BTreeMap<String, Obstacle>>,
    /// By topic: the last message that was confirmed.
    pub(crate) sent: Mutex<BTreeMap<String, Place>>,
    /// By topic: the task that keeps this person online, for as long as a feed holds it.
    pub(crate) presences: Mutex<BTreeMap<String, Weak<Task>>>,
    /// By topic: where the person has stopped reading. By [`page_key`]: where the page is behind.
    marks: Mutex<BTreeMap<String, Place>>,
    marked: Notify,
    marks_file: PathBuf,
    /// Processes may share a key, but not these files.
    _lock: Flock<File>,
}

/// Why the messages of a topic wait, although the cluster answers.
pub(crate) struct Obstacle {
    pub(crate) why: String,
    /// The log has no room, and waiting will not change that.
    pub(crate) is_full: bool,
}

/// A message that has waited for long enough to be shown as waiting.
#[derive(Serialize)]
pub(crate) struct Overdue {
    pub(crate) number: u64,
    pub(crate) topic: String,
    pub(crate) text: String,
}

impl Session {
    /// Opens the person's files, by default in `DIR/chat`. It needs no answer from the cluster.
    pub(crate) fn open(dir: &Path, client: Option<u32>, state: Option<&Path>) -> Result<Arc<Self>> {
        let mut service = Service::connect(dir, client)?;
        service.patient = true;
        let state = state.map_or_else(|| dir.join("chat"), Path::to_owned);
        let folder = state.join(format!("client-{}", service.me));
        let unusable = || format!("cannot use {} (--state names another folder)", folder.display());
        fs::create_dir_all(&state).with_context(unusable)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).with_context(unusable)?;
        let lock = File::open(&folder).with_context(unusable)?;
        let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|_| {
            let (me, folder) = (service.me, folder.display());
            anyhow!(
                "client {me} is in use: another chat has its outbox in {folder}; close that one, \
                 or give --state"
            )
        })?;
        let outbox = Outbox::open(folder.join("outbox"), service.home.clone());
        let marks_file = folder.join("read.json");
        let marks = serde_json::from_slice(&fs::read(&marks_file).unwrap_or_default());
        Ok(Arc::new(Session {
            service,
            outbox: Mutex::new(outbox.with_context(unusable)?),
            typed: Notify::new(),
            obstacles: Mutex::default(),
            sent: Mutex::default(),
            presences: Mutex::default(),
            marks: Mutex::new(marks.unwrap_or_default()),
            marked: Notify::new(),
            marks_file,
            _lock: lock,
        }))
    }

    /// Does the work in the background. Returns why the person cannot take part.
    pub(crate) async fn run(self: Arc<Self>) -> anyhow::Error {
        let _sender = Task::spawn(sending::run(self.clone()));
        let session = self.clone();
        let _saver = Task::spawn(async move {
            loop {
                session.marked.notified().await;
                session.save_marks();
                sleep(QUIET).await;
            }
        });
        self.service.follow_directory().await
    }

    pub(crate) async fn close(&self) {
        self.save_marks();
        self.service.close().await;
    }

    /// Puts a message on disk. It goes out by itself.
    pub(crate) fn send(&self, topic: &str, typed: &str) -> Result<()> {
        let typed = typed.replace("\r\n", "\n");
        let typed = typed.trim_end_matches('\n');
        ensure!(!typed.trim().is_empty(), "the message is empty; type some text");
        ensure!(typed.len() <= TEXT_BYTES, too_long());
        locked(&self.outbox).add(topic, Body::new(typed.to_owned()))?;
        self.typed.notify_one();
        Ok(())
    }

    pub(crate) fn waiting(&self) -> usize {
        locked(&self.outbox).waiting.len()
    }

    pub(crate) fn has_waiting(&self, topic: &str) -> bool {
        locked(&self.outbox).waiting.iter().any(|it| it.topic == topic)
    }

    pub(crate) fn overdue(&self) -> Vec<Overdue> {
        let outbox = locked(&self.outbox);
        let late = outbox.waiting.iter().filter(|it| it.since.elapsed() > QUIET);
        Vec::from_iter(late.map(|it| Overdue {
            number: it.number,
            topic: it.topic.clone(),
            text: preview(&it.body.text),
        }))
    }

    /// What has been in the way for more than a second.
    pub(crate) fn trouble(&self) -> Option<String> {
        if self.service.is_late() {
            return Some("the cluster does not answer; what you type waits on disk".to_owned());
        }
        let (overdue, obstacles) = (self.overdue(), locked(&self.obstacles));
        overdue.iter().find_map(|Overdue { topic, .. }| {
            Some(format!("{topic}: {}", obstacles.get(topic)?.why))
        })
    }

    /// The refusal, if messages wait, and all of them only for room in a full log.
    pub(crate) fn refusal_for_room(&self) -> Option<String> {
        let topics: BTreeSet<String> =
            locked(&self.outbox).waiting.iter().map(|message| message.topic.clone()).collect();
        let obstacles = locked(&self.obstacles);
        let lack_of_room = |topic| obstacles.get(topic).filter(|obstacle| obstacle.is_full);
        let all: Vec<&Obstacle> = topics.iter().map(lack_of_room).collect::<Option<_>>()?;
        Some(all.first()?.why.clone())
    }

    pub(crate) fn mark(&self, topic: &str) -> Option<Place> {
        locked(&self.marks).get(topic).copied()
    }

    pub(crate) fn page_mark(&self, topic: &str) -> Option<Place> {
        let marks = locked(&self.marks);
        marks.get(&page_key(topic)).or(marks.get(topic)).copied()
    }

    /// Notes that the person has read up to here.
    pub(crate) fn set_mark(&self, topic: &str, place: Place) {
        self.change_marks(|marks| {
            marks.insert(topic.to_owned(), place);
            marks.remove(&page_key(topic));
        });
    }

    /// Leaves the page's mark where it is: nobody may be looking at the terminal that serves it.
    pub(crate) fn set_terminal_mark(&self, topic: &str, place: Place) {
        self.change_marks(|marks| {
            let before = marks.insert(topic.to_owned(), place);
            marks.entry(page_key(topic)).or_insert(before.unwrap_or(place));
        });
    }

    fn change_marks(&self, change: impl FnOnce(&mut BTreeMap<String, Place>)) {
        let mut marks = locked(&self.marks);
        while marks.len() > MARKS {
            marks.pop_first();
        }
        change(&mut marks);
        self.marked.notify_one();
    }

    fn save_marks(&self) {
        let marks = locked(&self.marks);
        let content = serde_json::to_vec(&*marks).expect("the keys are text");
        // If this fails, some messages are shown as new again.
        let _ = outbox::replace(&self.marks_file, &content);
    }
}

/// No topic has a colon in its name.
fn page_key(topic: &str) -> String {
    format!("{topic}:page")
}

pub(crate) fn too_long() -> anyhow::Error {
    anyhow::anyhow!(
        "the message is too long and was not sent: an entry of 64 KiB holds {TEXT_BYTES} bytes of \
         text; send it in parts"
    )
}

/// The beginning of a text, on one line.
pub(crate) fn preview(whole: &str) -> String {
    let start: String = whole.chars().take(PREVIEW_CHARS).collect();
    text::visible(&start).replace('\n', " ") + if start.len() < whole.len() { "…" } else { "" }
}

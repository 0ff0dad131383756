//! Being in a topic: its messages without gap or repetition, and the entry that says "online".

use std::sync::{Arc, Weak};

use anyhow::Result;
use coordination_client::batch::Test;
use coordination_client::{Batch, Entry, Put, Range, key};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::directory::{Directory, Topic};
use crate::limits::{CHUNK, CONTEXT, HEARTBEAT, QUEUED, QUIET, RETRY};
use crate::log::{self, Query};
use crate::message::{Message, Place};
use crate::service::{LOG, Service, is_out_of_reach};
use crate::session::Session;
use crate::{Task, locked};

pub(crate) enum Event {
    /// Messages from before the person stopped reading, or first came.
    Earlier(Vec<Message>),
    /// The person stopped reading here, and this many messages follow.
    Unread(usize),
    /// New messages, if any. The feed is now complete up to this place.
    New(Vec<Message>, Place),
    /// Everything that was missed has been reported. It comes once.
    Joined,
    /// Why the topic cannot be read. The feed keeps trying.
    Problem(String),
}

/// Dropping it leaves the topic.
pub(crate) struct Feed {
    pub(crate) events: mpsc::Receiver<Event>,
    _reader: Task,
    _presence: Arc<Task>,
}

impl Feed {
    /// `mark` is where the person has stopped reading.
    pub(crate) fn join(session: &Arc<Session>, topic: &str, mark: Option<Place>) -> Feed {
        let mut presences = locked(&session.presences);
        presences.retain(|_, task| task.strong_count() > 0);
        let start = || Arc::new(Task::spawn(stay_online(session.clone(), topic.to_owned())));
        let presence = presences.get(topic).and_then(Weak::upgrade).unwrap_or_else(start);
        presences.insert(topic.to_owned(), Arc::downgrade(&presence));
        let (out, events) = mpsc::channel(QUEUED);
        let reader = Reader { topic: topic.to_owned(), out, mark, complete: None };
        Feed { events, _reader: Task::spawn(reader.run(session.clone())), _presence: presence }
    }
}

struct Reader {
    topic: String,
    out: mpsc::Sender<Event>,
    mark: Option<Place>,
    complete: Option<Place>,
}

impl Reader {
    async fn run(mut self, session: Arc<Session>) {
        let mut said = String::new();
        loop {
            let Err(error) = self.follow_part(&session).await else { continue };
            if !is_out_of_reach(&error) {
                sleep(QUIET).await;
                let problem = format!("cannot read the topic {}: {error:#}", self.topic);
                if said != problem {
                    said.clone_from(&problem);
                    self.emit(Event::Problem(problem)).await;
                }
            }
        }
    }

    /// Returns when the topic has moved.
    async fn follow_part(&mut self, session: &Session) -> Result<()> {
        let (service, topic) = (&session.service, self.topic.clone());
        let at = service.open_topic(&topic).await?;
        let has_moved =
            |all: &Directory| all.topics.get(&topic).is_some_and(|it| it.part != at.part);
        if self.complete.is_none() {
            let query = Query { last: CONTEXT, after: self.mark, sender: None };
            let (messages, end) = tokio::select! {
                read = service.read(&topic, at, query) => read?,
                () = service.until(has_moved) => return Ok(()),
            };
            self.greet(messages, end).await;
        }
        tokio::select! {
            failed = self.follow(service, at) => failed,
            () = service.until(has_moved) => Ok(()),
        }
    }

    async fn greet(&mut self, mut messages: Vec<Message>, end: Place) {
        let read = messages.partition_point(|it| self.mark.is_none_or(|mark| it.place <= mark));
        let unread = messages.split_off(read);
        self.emit(Event::Earlier(messages)).await;
        if !unread.is_empty() {
            self.emit(Event::Unread(unread.len())).await;
        }
        self.deliver(unread, end).await;
        self.emit(Event::Joined).await;
    }

    /// Reads what was missed, and watches from there. The watch itself bridges an outage.
    async fn follow(&mut self, service: &Service, at: Topic) -> Result<()> {
        let missed = Query { last: 0, after: self.complete, sender: None };
        let (messages, end) = service.read(&self.topic, at, missed).await?;
        self.until_open(service, at).await;
        self.deliver(messages, end).await;
        let (space, range) = (service.space(at.cluster, LOG)?, log::written(&self.topic, at.part));
        let mut watch = service.ask(|| space.watch(range.clone()).after(end.revision)).await?;
        loop {
            let Ok(news) = timeout(HEARTBEAT, watch.next_revisions()).await else {
                service.ask(|| space.info()).await?;
                continue;
            };
            let news = news.map_err(|error| service.explain(error))?;
            let entries: Vec<Entry> = news.events.into_iter().filter_map(|it| it.new).collect();
            let messages = service.decrypt(&self.topic, &entries).await?;
            self.until_open(service, at).await;
            self.deliver(messages, Place::end(at.part, news.complete)).await;
        }
    }

    /// What a member writes into a closed topic by hand may miss the copy, so it is not shown. If
    /// the topic moves, this never returns, and the reader goes on from the copy.
    async fn until_open(&self, service: &Service, at: Topic) {
        let is_open = |now: &Topic| now.part == at.part && !now.closed;
        service.until(|all| all.topics.get(&self.topic).is_some_and(is_open)).await;
    }

    /// `complete` is right wherever this is cancelled.
    async fn deliver(&mut self, messages: Vec<Message>, end: Place) {
        let mut rest = messages.into_iter();
        loop {
            let some: Vec<Message> = rest.by_ref().take(CHUNK).collect();
            let is_last = rest.len() == 0;
            let complete = if is_last { end } else { some[CHUNK - 1].place };
            self.emit(Event::New(some, complete)).await;
            self.complete = Some(complete);
            if is_last {
                return;
            }
        }
    }

    async fn emit(&self, event: Event) {
        // Without a receiver, this task is being stopped.
        let _ = self.out.send(event).await;
    }
}

async fn stay_online(session: Arc<Session>, topic: String) {
    loop {
        // The reader reports a lasting problem.
        let _ = be_online(&session.service, &topic).await;
        sleep(RETRY).await;
    }
}

/// Returns when the lease is lost.
async fn be_online(service: &Service, topic: &str) -> Result<()> {
    service.open_topic(topic).await?;
    let (home, key) = (&service.home, key!["online", topic, service.me]);
    let lease = home.lease(None).await?;
    let put = Put::new(key.clone(), "").leased(lease.id());
    // The entry of a run that has crashed may still be there.
    let beside = Put { numbered: true, ..put.clone() };
    let free = Test::absent(Range::Key(key));
    home.batch(Batch::default().when(free).then(put).otherwise(beside)).await?;
    Err(lease.lost().await.into())
}

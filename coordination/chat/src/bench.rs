//! `difato chat bench`. A new cluster goes in, and delays and a rate are printed.
//!
//! All people run in this process, each with its own connection, outbox and feed.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::{Args, value_parser};
use coordination_client::admin::SpaceChange;
use futures_util::future::{join_all, try_join_all};
use protocol::percentile::percentile;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::commands::{Row, print};
use crate::feed::{Event, Feed};
use crate::limits::BATCH;
use crate::service::{LOG, Service};
use crate::session::Session;
use crate::{Task, admin};

const MESSAGE_BYTES: usize = 100;
/// How many people write at once for the rate, each in a topic of its own.
const WRITERS: usize = 20;
/// How many people connect at once.
const JOINING: usize = 20;
/// The pause before each timed message. Servers space a client's news by up to 50 ms.
const PAUSE: Duration = Duration::from_millis(60);
const PATIENCE: Duration = Duration::from_secs(90);

/// What is measured.
#[derive(Args)]
pub struct Plan {
    /// The numbers of people in a topic.
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,20,200",
          value_parser = value_parser!(u32).range(1..=500))]
    people: Vec<u32>,
    /// The time of each measurement, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 6000,
          value_parser = value_parser!(u64).range(1..=600_000))]
    time_ms: u64,
}

impl Plan {
    /// How many clients the cluster needs.
    pub fn clients(&self) -> u32 {
        self.people.iter().max().map_or(1, |most| most + 1)
    }

    /// Sets up a chat in the new cluster in `dir`, and prints the figures.
    ///
    /// # Errors
    ///
    /// The cluster fails, or a message does not arrive.
    pub async fn run(&self, dir: &Path, json: bool) -> Result<()> {
        let names = Vec::from_iter((1..self.clients()).map(|id| (format!("p{id}"), id)));
        let owner = Service::connect(dir, Some(0))?;
        admin::init(&owner, &names).await?;
        // A long measurement writes more than a log holds, and nobody needs these messages.
        let mut change = SpaceChange::default();
        change.drop_oldest = Some(true);
        owner.space(0, LOG)?.change(change).await?;
        let time = Duration::from_millis(self.time_ms);
        for &count in &self.people {
            let mut people = gather(dir, count, |_| format!("delay-{count}")).await?;
            print([delay(&mut people, time).await?], json)?;
            dismiss(people).await;
        }
        let count = names.len().min(WRITERS) as u32;
        let mut people = gather(dir, count, |id| format!("rate-{id}")).await?;
        let start = Instant::now();
        let sent = try_join_all(people.iter_mut().map(|it| it.write_until(start + time))).await?;
        let rate = (sent.iter().sum::<usize>() as f64 / start.elapsed().as_secs_f64()).round();
        dismiss(people).await;
        let line = format!("{count} writers in {count} topics: {rate} messages/s");
        print([(line, json!({"writers": count, "messages_per_second": rate}))], json)
    }
}

struct Person {
    session: Arc<Session>,
    topic: String,
    feed: Feed,
    _background: Task,
}

impl Person {
    async fn event(&mut self) -> Result<Event> {
        let event = timeout(PATIENCE, self.feed.events.recv()).await.ok().flatten();
        match event.context("the temporary cluster has stopped answering")? {
            Event::Problem(problem) => bail!(problem),
            event => Ok(event),
        }
    }

    /// When so many messages were ready for display.
    async fn receive(&mut self, mut count: usize) -> Result<Instant> {
        while count > 0 {
            if let Event::New(messages, _) = self.event().await? {
                count = count.checked_sub(messages.len()).context("a message came twice")?;
            }
        }
        Ok(Instant::now())
    }

    /// Writes to the disk on another thread, as if the person had a machine of their own.
    async fn write(&self, count: usize) -> Result<()> {
        let (session, topic) = (self.session.clone(), self.topic.clone());
        let text = "x".repeat(MESSAGE_BYTES);
        let write = move || (0..count).try_for_each(|_| session.send(&topic, &text));
        tokio::task::spawn_blocking(write).await?
    }

    async fn write_until(&mut self, end: Instant) -> Result<usize> {
        let mut sent = 0;
        loop {
            self.write(BATCH).await?;
            sent += BATCH;
            if self.receive(BATCH).await? > end {
                return Ok(sent);
            }
        }
    }
}

async fn gather(dir: &Path, count: u32, topic: impl Fn(u32) -> String) -> Result<Vec<Person>> {
    let (mut people, mut joining) = (Vec::new(), Vec::new());
    for id in 1..=count {
        let (session, topic) = (Session::open(dir, Some(id), None)?, topic(id));
        let (running, feed) = (session.clone().run(), Feed::join(&session, &topic, None));
        let background = Task::spawn(async move { drop(running.await) });
        joining.push(Person { session, topic, feed, _background: background });
        if joining.len() == JOINING || id == count {
            for person in &mut joining {
                while !matches!(person.event().await?, Event::Joined) {}
            }
            people.append(&mut joining);
        }
    }
    Ok(people)
}

async fn dismiss(people: Vec<Person>) {
    let sessions = Vec::from_iter(people.into_iter().map(|person| person.session));
    join_all(sessions.iter().map(|session| session.close())).await;
    // An aborted task keeps its session, and with it the lock of the outbox, until it is dropped.
    while sessions.iter().any(|session| Arc::strong_count(session) > 1) {
        sleep(PAUSE).await;
    }
}

async fn delay(people: &mut [Person], time: Duration) -> Result<Row> {
    let (count, end) = (people.len(), Instant::now() + time);
    let (mut delays, mut round): (Vec<Duration>, usize) = (Vec::new(), 0);
    while delays.is_empty() || Instant::now() < end {
        sleep(PAUSE).await;
        let start = Instant::now();
        people[round % count].write(1).await?;
        let shown = try_join_all(people.iter_mut().map(|person| person.receive(1))).await?;
        // The first round may meet people who are still joining.
        if round > 0 {
            delays.extend(shown.into_iter().map(|at| at - start));
        }
        round += 1;
    }
    delays.sort_unstable();
    let ms = |percent| percentile(&delays, percent).map_or(0, Duration::as_micros) as f64 / 1e3;
    let (median, p99, messages) = (ms(50), ms(99), round - 1);
    let line = format!(
        "{count} in a topic: from send to display {median:.1} ms (median), {p99:.1} ms (99 %), \
         {messages} messages"
    );
    Ok((line, json!({"people": count, "median_ms": median, "p99_ms": p99, "messages": messages})))
}

//! The client for terminals and scripts. Commands go in, and a topic's messages come out.

use std::collections::BTreeSet;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use coordination_client::Error;
use local_web::Site;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::arguments::Arguments;
use crate::display::Display;
use crate::feed::{Event, Feed};
use crate::limits::{QUIET, REFRESH, SCRIPT_PATIENCE, WAITING};
use crate::message::{Message, Place};
use crate::session::{Overdue, Session, preview};
use crate::typed::{self, Typed};
use crate::{Task, commands, locked, web};

/// The pause between the messages of `/logs` in a terminal, which leaves time for `/cancel`.
const PACE: Duration = Duration::from_millis(1);
/// How long a script that ends early looks for input that it has not read.
const LAST_LOOK: Duration = Duration::from_millis(200);

pub(crate) async fn run(dir: &Path, arguments: &Arguments) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let session = Session::open(dir, arguments.client, arguments.state.as_deref())?;
    let mut background = tokio::spawn(session.clone().run());
    let done = tokio::select! {
        done = talk(&session, arguments, stop) => done,
        ended = &mut background => Err(ended?),
    };
    session.close().await;
    done
}

async fn talk(session: &Arc<Session>, arguments: &Arguments, stop: impl Future) -> Result<()> {
    let site = match &arguments.web {
        Some(address) => Some(Site::bind(address).await?),
        None => None,
    };
    // Whoever is not invited learns it before typing, if the cluster answers.
    let _ = timeout(QUIET, session.service.loaded()).await;
    let mut display = Display::open(arguments.json)?;
    if let Some(url) = site.as_ref().map(Site::url) {
        display.answer(format!("open {url}"), json!({"type": "web", "url": url}))?;
    }
    let serve = |site: Site| Task::spawn(site.serve(web::router(session, &arguments.topic)));
    let page = site.map(serve);
    let mut console = Console {
        stays: !display.is_terminal() && (arguments.follow || page.is_some()),
        has_page: page.is_some(),
        session: session.clone(),
        display,
        room: Room::enter(session, arguments.topic.clone()),
        logs: None,
        next: None,
        marked: BTreeSet::new(),
        trouble: None,
        progress: Instant::now(),
        waiting: 0,
        lines: 0,
        refused: 0,
    };
    let done = tokio::select! {
        done = console.run() => done,
        _ = stop => return console.check_nothing_is_left("interrupted").await,
    };
    if done.as_ref().is_err_and(is_broken_pipe) {
        console.check_nothing_is_left("the output was closed").await?;
    }
    done?;
    console.finish()
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == ErrorKind::BrokenPipe)
}

/// The present topic.
struct Room {
    topic: String,
    feed: Feed,
    joined: bool,
    has_failed: bool,
    /// The display is complete up to here.
    shown: Option<Place>,
}

impl Room {
    fn enter(session: &Arc<Session>, topic: String) -> Room {
        Room {
            feed: Feed::join(session, &topic, session.mark(&topic)),
            topic,
            joined: false,
            has_failed: false,
            shown: None,
        }
    }
}

/// A running `/logs`.
struct Logs {
    messages: mpsc::Receiver<Result<Message>>,
    count: usize,
    _reader: Task,
}

struct Console {
    session: Arc<Session>,
    display: Display,
    room: Room,
    logs: Option<Logs>,
    /// A command that waits until the earlier input has had its effect.
    next: Option<Typed>,
    /// Whether the console keeps printing after the input has ended.
    stays: bool,
    /// With a page, a message that was printed may still be unread.
    has_page: bool,
    /// The messages that were shown as waiting.
    marked: BTreeSet<u64>,
    trouble: Option<String>,
    /// When input came, or some of it was worked off.
    progress: Instant,
    waiting: usize,
    /// Lines that were read.
    lines: usize,
    /// Lines that had an error.
    refused: usize,
}

impl Console {
    async fn run(&mut self) -> Result<()> {
        let (mut ticks, mut has_input) = (interval(REFRESH), true);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            match self.next.take() {
                Some(command) if !self.is_due(&command) => self.next = Some(command),
                Some(Typed::Exit) => return Ok(()),
                Some(Typed::Send(_)) if self.is_script_blocked() => {
                    return Err(Error::Unavailable(SCRIPT_PATIENCE)).context(format!(
                        "the outbox is full with {WAITING} messages, which go out at the next \
                         start; repeat the input from line {} on",
                        self.lines
                    ));
                }
                Some(command) => self.execute(command).or_else(|error| self.refuse(&error))?,
                None => {}
            }
            self.display.flush(self.prompt())?;
            tokio::select! {
                line = self.display.line(), if has_input && self.next.is_none() => {
                    self.progress = Instant::now();
                    self.lines += 1;
                    match line.map(|line| typed::parse(&line?)) {
                        Some(Ok(command)) => self.next = Some(command),
                        Some(Err(error)) => self.refuse(&error)?,
                        None if self.stays => has_input = false,
                        None => self.next = Some(Typed::Exit),
                    }
                }
                Some(event) = self.room.feed.events.recv() => self.show(event)?,
                message = next_of(&mut self.logs) => self.show_log(message)?,
                _ = ticks.tick() => self.report()?,
            }
        }
    }

    fn is_due(&self, command: &Typed) -> bool {
        let idle = self.progress.elapsed();
        if self.display.is_terminal() {
            return *command != Typed::Exit || self.session.waiting() == 0 || idle > QUIET;
        }
        let is_ready = match command {
            Typed::Nothing | Typed::Help | Typed::Cancel => true,
            Typed::Send(_) if self.is_script_blocked() => {
                return !self.stays && idle > SCRIPT_PATIENCE;
            }
            // A script sees each of its messages come back, so it joins first.
            Typed::Send(_) => self.room.joined || self.room.has_failed || self.trouble.is_some(),
            Typed::Waiting | Typed::Unsend(_) => self.marked.len() == self.session.waiting(),
            Typed::Topic(_) if self.trouble.is_some() && self.logs.is_none() => true,
            Typed::Exit if self.logs.is_none() && self.session.refusal_for_room().is_some() => true,
            Typed::Exit | Typed::Topic(_) => self.is_settled() && self.logs.is_none(),
            Typed::Online | Typed::Topics | Typed::Logs(..) => self.is_settled(),
        };
        is_ready || idle > SCRIPT_PATIENCE
    }

    fn is_script_blocked(&self) -> bool {
        !self.display.is_terminal() && self.session.waiting() >= WAITING
    }

    /// Whether every typed message is in the log, and was shown.
    fn is_settled(&self) -> bool {
        let sent = || locked(&self.session.sent).get(&self.room.topic).copied();
        self.room.joined && self.session.waiting() == 0 && self.room.shown >= sent()
    }

    fn finish(&mut self) -> Result<()> {
        let waiting = self.session.waiting();
        let left = format!("messages that wait on disk until the next start: {waiting}");
        if self.display.is_terminal() {
            return if waiting > 0 { self.notice(&left) } else { Ok(()) };
        }
        if let Some(refusal) = self.session.refusal_for_room() {
            return Err(io::Error::other(format!("{refusal}; {left}")).into());
        }
        if !self.is_settled() || self.logs.is_some() {
            let left = self.trouble.iter().fold(left, |left, why| format!("{left}; {why}"));
            return Err(Error::Unavailable(SCRIPT_PATIENCE)).context(left);
        }
        ensure!(self.refused == 0, "lines of the input that were refused: {}", self.refused);
        Ok(())
    }

    /// A script that ends early must fail, unless all its input is in the log.
    async fn check_nothing_is_left(&mut self, why: &str) -> Result<()> {
        if self.display.is_terminal() {
            return Ok(());
        }
        let unread = match &self.next {
            Some(Typed::Exit) => None,
            Some(Typed::Send(_)) => Some(self.lines),
            _ => {
                timeout(LAST_LOOK, self.display.line()).await.ok().flatten().map(|_| self.lines + 1)
            }
        };
        let mut left =
            Vec::from_iter(unread.map(|at| format!("repeat the input from line {at} on")));
        if let waiting @ 1.. = self.session.waiting() {
            left.push(format!("messages that wait on disk until the next start: {waiting}"));
        }
        if left.is_empty() {
            return Ok(());
        }
        Err(io::Error::other(format!("{why}; {}", left.join("; "))).into())
    }

    fn prompt(&self) -> String {
        match self.marked.len() {
            0 => format!("{}> ", self.room.topic),
            waiting => format!("{} ({waiting} waiting)> ", self.room.topic),
        }
    }

    fn execute(&mut self, command: Typed) -> Result<()> {
        match command {
            Typed::Nothing | Typed::Exit => {}
            Typed::Send(said) => self.session.send(&self.room.topic, &said)?,
            Typed::Online => self.online()?,
            Typed::Topic(topic) => {
                self.end_logs(true)?;
                self.room = Room::enter(&self.session, topic);
            }
            Typed::Topics => {
                for (line, object) in self.session.service.look(commands::topics) {
                    self.display.answer(line, object)?;
                }
            }
            Typed::Logs(last, name) => self.start_logs(last, name)?,
            Typed::Cancel if self.logs.is_some() => self.end_logs(true)?,
            Typed::Cancel => self.notice("no /logs is running; /exit leaves the chat")?,
            Typed::Waiting if self.session.waiting() == 0 => self.notice("no message waits")?,
            Typed::Waiting => {
                self.marked.clear();
                self.report()?;
            }
            Typed::Unsend(number) => {
                let taken = locked(&self.session.outbox).take_back(number)?;
                let line = format!("taken back: {}", preview(&taken.body.text));
                self.display
                    .remark(&line, json!({"type": "taken_back", "number": taken.number}))?;
            }
            Typed::Help => {
                let object = json!({"type": "help", "text": typed::HELP});
                self.display.answer(typed::HELP.to_owned(), object)?;
            }
        }
        Ok(())
    }

    fn online(&mut self) -> Result<()> {
        let (service, topic) = (&self.session.service, &self.room.topic);
        let mut names = BTreeSet::from_iter(service.look(|all| all.online(topic)));
        names.extend(service.look(|all| all.name(service.me)));
        let names = Vec::from_iter(names);
        let when = if service.is_late() { ", as last heard" } else { "" };
        let line = format!("online in {topic}{when}: {}", names.join(", "));
        self.display.answer(line, json!({"type": "online", "topic": topic, "names": names}))
    }

    fn start_logs(&mut self, last: usize, name: Option<String>) -> Result<()> {
        self.end_logs(true)?;
        let (session, topic) = (self.session.clone(), self.room.topic.clone());
        let ((out, messages), is_paced) = (mpsc::channel(1), self.display.is_terminal());
        let reader = Task::spawn(async move {
            let all = match session.service.last(&topic, last, name.as_deref()).await {
                Ok(all) => all.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            for message in all {
                if out.send(message).await.is_ok() && is_paced {
                    sleep(PACE).await;
                }
            }
        });
        self.logs = Some(Logs { messages, count: 0, _reader: reader });
        Ok(())
    }

    fn show_log(&mut self, message: Option<Result<Message>>) -> Result<()> {
        match (message, &mut self.logs) {
            (Some(Ok(message)), Some(logs)) => {
                logs.count += 1;
                self.display.message(("log", &self.room.topic), &message, false)?;
                self.progress = Instant::now();
                Ok(())
            }
            (Some(Err(error)), _) => {
                self.logs = None;
                self.refuse(&error)
            }
            _ => self.end_logs(false),
        }
    }

    fn end_logs(&mut self, cancelled: bool) -> Result<()> {
        let Some(Logs { count, .. }) = self.logs.take() else { return Ok(()) };
        let end = if cancelled { "/logs cancelled" } else { "end of /logs" };
        let object = json!({"type": "log_end", "count": count, "cancelled": cancelled});
        self.display.remark(&format!("{end}, {count} shown"), object)
    }

    fn show(&mut self, event: Event) -> Result<()> {
        let (service, topic) = (&self.session.service, self.room.topic.as_str());
        match event {
            Event::Earlier(messages) => {
                let name = service.look(|all| all.name(service.me)).unwrap_or_default();
                let line = format!("you are {name} in {topic}; /help lists the commands");
                self.display
                    .remark(&line, json!({"type": "joined", "topic": topic, "name": name}))?;
                // A script gets no message twice.
                if self.display.is_terminal() || self.session.mark(topic).is_none() {
                    for message in &messages {
                        self.display.message(("message", topic), message, false)?;
                    }
                }
            }
            Event::Unread(count) => {
                let line = format!("you stopped here; {count} new {}", "-".repeat(30));
                self.display.remark(&line, json!({"type": "unread", "count": count}))?;
            }
            Event::New(messages, complete) => {
                for message in &messages {
                    let rings = service.is_mentioned(message.sender, &message.body.text);
                    self.display.message(("message", topic), message, rings)?;
                }
                let has_news = !(self.room.joined && messages.is_empty());
                if has_news && !self.has_page {
                    self.session.set_mark(topic, complete);
                } else if has_news && self.display.is_terminal() {
                    self.session.set_terminal_mark(topic, complete);
                }
                if !self.room.joined {
                    self.progress = Instant::now();
                }
                self.room.shown = Some(complete);
            }
            Event::Joined => self.room.joined = true,
            Event::Problem(problem) => {
                self.room.has_failed = true;
                self.notice(&problem)?;
            }
        }
        Ok(())
    }

    /// Tells what has been in the way for more than a second.
    fn report(&mut self) -> Result<()> {
        let (trouble, overdue) = (self.session.trouble(), self.session.overdue());
        if trouble != self.trouble {
            self.notice(trouble.as_deref().unwrap_or("the chat works again"))?;
            self.trouble = trouble;
        }
        // A long input that is going out steadily needs no remarks.
        let waiting = self.session.waiting();
        if waiting < std::mem::replace(&mut self.waiting, waiting) {
            self.progress = Instant::now();
        }
        let is_stuck = self.trouble.is_some() || self.progress.elapsed() > QUIET;
        self.marked.retain(|number| overdue.iter().any(|it| it.number == *number));
        for Overdue { number, topic, text } in overdue {
            if is_stuck && self.marked.insert(number) {
                let line = format!("waiting in {topic} (/unsend {number} takes it back): {text}");
                let object =
                    json!({"type": "waiting", "number": number, "topic": topic, "text": text});
                self.display.remark(&line, object)?;
            }
        }
        Ok(())
    }

    fn notice(&mut self, line: &str) -> Result<()> {
        self.display.remark(line, json!({"type": "notice", "text": line}))
    }

    fn refuse(&mut self, error: &anyhow::Error) -> Result<()> {
        self.refused += 1;
        let line = format!("{error:#}");
        self.display.remark(&line, json!({"type": "error", "text": line}))
    }
}

async fn next_of(logs: &mut Option<Logs>) -> Option<Result<Message>> {
    match logs {
        Some(logs) => logs.messages.recv().await,
        None => pending().await,
    }
}

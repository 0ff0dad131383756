//! The page's files and its API. `local_web` checks host, origin and token.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::sse::{self, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::feed::{Event, Feed};
use crate::limits::{LISTED_TOPICS, REFRESH, TABS};
use crate::message::{Message, Place};
use crate::session::Session;
use crate::{locked, text};

type Shared = State<Arc<Session>>;
type Answer = Result<Json<Value>, Refused>;

struct Refused(anyhow::Error);

impl From<anyhow::Error> for Refused {
    fn from(error: anyhow::Error) -> Refused {
        Refused(error)
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        (StatusCode::BAD_REQUEST, format!("{:#}", self.0)).into_response()
    }
}

/// The parameters of all requests.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Asked {
    topic: String,
    text: String,
    number: Option<u64>,
    last: usize,
    name: Option<String>,
    place: Option<Place>,
}

pub(crate) fn router(session: &Arc<Session>, first_topic: &str) -> Router {
    let first_topic = first_topic.to_owned();
    let topic = move |Json(asked): Json<Asked>| {
        let name = text::label(if asked.topic.is_empty() { &first_topic } else { &asked.topic });
        std::future::ready(name.map(Json).map_err(Refused))
    };
    let api: Router = Router::new()
        .route("/api/topic", post(topic))
        .route("/api/events", get(events))
        .route("/api/send", post(send))
        .route("/api/unsend", post(unsend))
        .route("/api/log", post(log))
        .route("/api/read", post(read))
        .layer(Extension(Arc::new(Semaphore::new(TABS))))
        .with_state(session.clone());
    api.merge(local_web::files(&[
        ("/", include_str!("../page/index.html")),
        ("/chat.css", include_str!("../page/chat.css")),
        ("/chat.js", include_str!("../page/chat.js")),
    ]))
}

async fn send(State(session): Shared, Json(asked): Json<Asked>) -> Answer {
    session.send(&text::label(&asked.topic)?, &asked.text)?;
    Ok(Json(Value::Null))
}

async fn unsend(State(session): Shared, Json(asked): Json<Asked>) -> Answer {
    let taken = locked(&session.outbox).take_back(asked.number)?;
    Ok(Json(taken.body.text.into()))
}

async fn log(State(session): Shared, Json(asked): Json<Asked>) -> Answer {
    let topic = text::label(&asked.topic)?;
    let messages = session.service.last(&topic, asked.last, asked.name.as_deref()).await?;
    Ok(Json(describe(&session, &messages)))
}

async fn read(State(session): Shared, Json(asked): Json<Asked>) -> Answer {
    if let Some(place) = asked.place {
        session.set_mark(&text::label(&asked.topic)?, place);
    }
    Ok(Json(Value::Null))
}

/// The person is in the topic for as long as this stream is open.
async fn events(
    State(session): Shared,
    Extension(tabs): Extension<Arc<Semaphore>>,
    Query(asked): Query<Asked>,
) -> Result<Response, Refused> {
    let Ok(_permit) = tabs.try_acquire_owned() else {
        // A page cannot read the body of a stream that has failed.
        let text = format!("the chat is open in {TABS} other tabs; close one to read here");
        let only = event(&json!({"type": "crowded", "text": text}));
        return Ok(Sse::new(futures_util::stream::iter([only])).into_response());
    };
    let (topic, mut ticks) = (text::label(&asked.topic)?, interval(REFRESH));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let feed = Feed::join(&session, &topic, session.page_mark(&topic));
    let tab = Tab { feed, session, topic, ticks, state: Value::Null, _permit };
    let stream = futures_util::stream::unfold(tab, |mut tab: Tab| async move {
        Some((event(&tab.next().await), tab))
    });
    Ok(Sse::new(stream).keep_alive(sse::KeepAlive::default()).into_response())
}

fn event(data: &Value) -> Result<sse::Event, Infallible> {
    Ok(sse::Event::default().data(data.to_string()))
}

/// One open page.
struct Tab {
    session: Arc<Session>,
    topic: String,
    feed: Feed,
    ticks: Interval,
    /// What the page was last told.
    state: Value,
    _permit: OwnedSemaphorePermit,
}

impl Tab {
    async fn next(&mut self) -> Value {
        loop {
            tokio::select! {
                Some(event) = self.feed.events.recv() => return self.translate(event),
                _ = self.ticks.tick() => {}
            }
            let state = self.present_state();
            if state != self.state {
                self.state = state.clone();
                return state;
            }
        }
    }

    fn translate(&self, event: Event) -> Value {
        let list = |kind: &str, all: Vec<Message>| {
            let messages = describe(&self.session, &all);
            json!({"type": kind, "messages": messages})
        };
        match event {
            Event::Earlier(messages) => list("earlier", messages),
            Event::New(messages, _) => list("new", messages),
            Event::Unread(_) => json!({"type": "unread"}),
            Event::Joined => json!({"type": "joined"}),
            Event::Problem(problem) => json!({"type": "problem", "text": problem}),
        }
    }

    fn present_state(&self) -> Value {
        let (waiting, trouble) = (self.session.overdue(), self.session.trouble());
        self.session.service.look(|all| {
            let topics = all.main_topics(&self.topic, LISTED_TOPICS);
            let people = Vec::from_iter(all.people.values().map(|person| &person.name));
            json!({
                "type": "state", "name": all.name(self.session.service.me), "topics": topics,
                "online": all.online(&self.topic), "people": people, "waiting": waiting,
                "trouble": trouble,
            })
        })
    }
}

fn describe(session: &Session, messages: &[Message]) -> Value {
    Value::from_iter(messages.iter().map(|message| {
        json!({
            "place": message.place, "time": message.time(), "name": message.name,
            "text": text::visible(&message.body.text), "own": message.sender == session.service.me,
            "mention": session.service.is_mentioned(message.sender, &message.body.text),
        })
    }))
}

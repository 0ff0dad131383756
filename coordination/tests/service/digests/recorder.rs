//! Payloads go in, each as a query and as a request. Digests and the names of outcomes come out.

use std::collections::BTreeSet;
use std::fmt::Debug;

use blake3::Hasher;
use protocol::application::{Delivered, Micros, OrderId, OrderNumber, Query};

use crate::dice::{CLIENTS, Dice};
use crate::support::*;

/// A client's lane has this number plus the client's.
const FIRST_LANE: u32 = 1 << 20;

/// The rules that a service can follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Row {
    Small,
    Large,
    Level1,
    Level2,
    Level3,
    Level4,
    Level5,
    Level6,
}

pub(super) struct Recorder {
    pub(super) service: Service,
    pub(super) dice: Dice,
    /// The order number of each client's last collect.
    pub(super) covered: [u64; CLIENTS as usize],
    order: u64,
    replies: Hasher,
    queries: Hasher,
    snapshots: Hasher,
    outcomes: BTreeSet<String>,
}

fn add(digest: &mut Hasher, bytes: &[u8]) {
    digest.update(&(bytes.len() as u64).to_le_bytes());
    digest.update(bytes);
}

fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn outcome(answer: &Result<impl Debug, Error>) -> String {
    match answer {
        Ok(answer) => variant(answer),
        Err(error) => Objection::of(error).map_or_else(|| variant(error), |it| variant(&it)),
    }
}

impl Recorder {
    pub(super) fn new(service: Service, seed: u64) -> Recorder {
        Recorder {
            service,
            dice: Dice::new(seed),
            covered: Default::default(),
            order: 0,
            replies: Hasher::new(),
            queries: Hasher::new(),
            snapshots: Hasher::new(),
            outcomes: BTreeSet::new(),
        }
    }

    pub(super) fn row(&self) -> Row {
        match self.service.level_info().level {
            0 if self.service.gauges().contains(&(usage::LARGE_LIMITS.into(), 0)) => Row::Small,
            0 => Row::Large,
            1 => Row::Level1,
            2 => Row::Level2,
            3 => Row::Level3,
            4 => Row::Level4,
            5 => Row::Level5,
            6 => Row::Level6,
            level => panic!("level {level} has no row"),
        }
    }

    pub(super) fn switch_to(&mut self, row: Row) {
        let request = match row {
            Row::Small => return,
            Row::Large => LargeRequest::Raise,
            Row::Level1 => LargeRequest::Level { level: 1, capacity: 0 },
            Row::Level2 => LargeRequest::Level { level: 2, capacity: 1 << 20 },
            Row::Level3 => LargeRequest::Level { level: 3, capacity: 1 << 20 },
            Row::Level4 => LargeRequest::Level { level: 4, capacity: 1 << 20 },
            Row::Level5 => LargeRequest::Level { level: 5, capacity: 1 << 20 },
            Row::Level6 => LargeRequest::Level { level: 6, capacity: 1 << 20 },
        };
        self.send(0, &request.encode()).answer.unwrap();
    }

    pub(super) fn digests(&self) -> String {
        let [replies, queries, snapshots] =
            [&self.replies, &self.queries, &self.snapshots].map(|it| it.finalize().to_hex());
        format!("replies={replies:.16} queries={queries:.16} snapshots={snapshots:.16}")
    }

    pub(super) fn note(&mut self, outcome: &str) {
        self.outcomes.insert(outcome.to_owned());
    }

    pub(super) fn take_outcomes(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.outcomes)
    }

    pub(super) fn query(&mut self, client: u32, payload: &[u8]) -> Option<QueryReply> {
        let idle = Micros::from_ms(self.dice.pick(&[0, 0, 0, 0, 50, 2000]));
        let bytes = self.service.query(&Query::new(ClientId(client), payload, idle));
        add(&mut self.queries, bytes.as_deref().unwrap_or(b"declined"));
        let Some(bytes) = bytes else {
            self.note("query:declined");
            return None;
        };
        let result = QueryReply::decode(&bytes).unwrap();
        self.note(&format!("query:{}", outcome(&result.reply.answer)));
        if let Some(stale) = StaleQuery::decode(payload) {
            self.note(&format!("stale:{}", variant(&stale.read)));
        }
        Some(result)
    }

    pub(super) fn send(&mut self, client: u32, payload: &[u8]) -> Reply {
        self.query(client, payload);
        self.order += 1;
        let id = OrderId { client: ClientId(client), ..OrderId::default() };
        let message = Delivered { order: OrderNumber(self.order), id, time: Micros(0), payload };
        let bytes = match self.dice.one_in(8) {
            true => self.service.execute_in_lane(ClientId(FIRST_LANE + client), &message),
            false => self.service.execute(&message),
        };
        add(&mut self.replies, &bytes);
        self.record_news();
        self.record_state();
        let reply = self.decode(&bytes);
        self.note(&outcome(&reply.answer));
        if let Ok(Answer::Collected(collected)) = &reply.answer {
            self.covered[client as usize] = collected.covers;
            if !collected.grants.is_empty() {
                self.note("grant");
            }
            for update in &collected.updates {
                self.note("update");
                self.note(&format!("update:{}", outcome(&update.changes)));
            }
        }
        reply
    }

    fn decode(&mut self, bytes: &[u8]) -> Reply {
        if let Ok((reply, _)) = Reply::decode_with_bundle(bytes) {
            return reply;
        }
        if let Ok((reply, _)) = Reply::decode_with_move(bytes) {
            return reply;
        }
        if let Ok((reply, _)) = Reply::decode_with_scrub(bytes) {
            return reply;
        }
        if let Ok((reply, _)) = Reply::decode_with_level(bytes) {
            self.note("level");
            return reply;
        }
        if let Ok((reply, _)) = Reply::decode_with_protection(bytes) {
            self.note("protection");
            return reply;
        }
        let (reply, limits) = Reply::decode_with_limits(bytes).unwrap();
        if limits.is_some() {
            self.note("limits");
        }
        reply
    }

    fn record_news(&mut self) {
        for client in self.service.take_clients_with_news() {
            let preview = self.service.news_preview(client);
            add(&mut self.replies, &client.0.to_le_bytes());
            add(&mut self.replies, &preview);
            if !preview.is_empty() {
                self.note("preview");
            }
        }
    }

    fn record_state(&mut self) {
        for chunk in self.service.snapshot() {
            add(&mut self.snapshots, &chunk);
        }
        let stored = self.service.gauges().into_iter().find(|it| it.0 == usage::STORED_BYTES);
        add(&mut self.snapshots, &stored.unwrap().1.to_le_bytes());
        add(&mut self.snapshots, &self.service.level_info().footprint.to_le_bytes());
        add(&mut self.snapshots, &[self.service.has_upkeep().into()]);
    }
}

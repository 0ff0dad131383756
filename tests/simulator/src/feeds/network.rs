//! The connections of a follower. Its polls go in, and true and false answers come out.

use std::collections::VecDeque;

use protocol::guest::Connection;
use protocol::queries::{AnswerFrame, QueryFrame};
use shared_registers::ids::{Micros, ServerId};
use testing::guests::Guests;

use super::cluster::FOLLOWER;
use super::lies::Lie;

/// The connection to one server.
#[derive(Default)]
pub(super) struct Link {
    /// Of each frame.
    pub(super) delay: Micros,
    pub(super) lie: Option<Lie>,
    connection: Connection,
    /// The frames on their way, each with its time of arrival.
    polls: VecDeque<(Micros, QueryFrame)>,
    answers: VecDeque<(Micros, AnswerFrame)>,
}

fn arrived<T>(frames: &mut VecDeque<(Micros, T)>, now: Micros) -> Vec<T> {
    let count = frames.iter().take_while(|(at, _)| *at <= now).count();
    frames.drain(..count).map(|(_, frame)| frame).collect()
}

impl Link {
    pub(super) fn send(&mut self, now: Micros, frame: QueryFrame) {
        self.polls.push_back((now.plus(self.delay), frame));
    }

    /// Loses all that belongs to the old connection.
    pub(super) fn renew(&mut self) {
        self.connection += 1;
        self.polls.clear();
        self.answers.clear();
    }

    /// Moves the frames in both directions. Returns those that reach the follower.
    pub(super) fn exchange(&mut self, guests: &mut Guests, server: ServerId) -> Vec<AnswerFrame> {
        let now = guests.now();
        let mut sent = Vec::new();
        for mut frame in arrived(&mut self.polls, now) {
            if let Some(lie) = self.lie {
                sent.extend(lie.answer_at_once(&frame));
                frame.wants_bytes = true;
            }
            guests.query(server.index(), (self.connection, FOLLOWER), &frame);
        }
        for (on, _, answer) in guests.answers.extract_if(.., |(_, from, _)| *from == server) {
            match self.lie {
                _ if on != self.connection => {}
                Some(lie) => sent.extend(lie.alter(answer)),
                None => sent.push(answer),
            }
        }
        self.answers.extend(sent.into_iter().map(|answer| (now.plus(self.delay), answer)));
        arrived(&mut self.answers, now)
    }
}

//! News: how a client learns, without a request, that something concerns it.
//!
//! The servers' [`News`] frames go into a [`Tally`]. The news that the client may believe comes out
//! (N2). The servers' side is in `replica/news` (N1).

use std::collections::VecDeque;

use bytes::Bytes;
use shared_registers::ids::{OrderNumber, ServerId};

use crate::canary::{Canary, broken};
use crate::limits::NEWS_KEPT;

/// `NEWS`: what one server says, or what a client believes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct News {
    /// The last order number that concerned the client; 0 if there is none.
    pub upto: OrderNumber,
    /// The application's [preview](crate::application::Application::news_preview) for that number;
    /// empty if there is none.
    pub preview: Bytes,
}

/// Compares the news of `2f + 1` servers.
///
/// It believes the `(f + 1)`-th highest number. A correct server has reached that number, and `f`
/// liars cannot keep it below what all correct servers say. It believes a preview only if `f + 1`
/// servers sent it with that number.
#[derive(Clone, Debug)]
pub struct Tally {
    /// By server: the last [`NEWS_KEPT`] frames of its connection. Their numbers never fall.
    heard: Vec<VecDeque<News>>,
    believed: News,
}

impl Tally {
    /// A tally for a cluster of `n` servers.
    pub fn new(n: usize) -> Tally {
        Tally { heard: vec![VecDeque::new(); n], believed: News::default() }
    }

    /// Takes a server's frame. Returns whether [`Self::believed`] has changed. A frame with a lower
    /// number than an earlier one of the same connection is ignored.
    pub fn hear(&mut self, server: ServerId, news: News) -> bool {
        let Some(heard) = self.heard.get_mut(server.index()) else { return false };
        if heard.back().is_some_and(|last| news.upto < last.upto || news == *last) {
            return false;
        }
        if heard.len() == NEWS_KEPT {
            heard.pop_front();
        }
        heard.push_back(news);
        self.recount()
    }

    /// Forgets what a server said. Returns whether [`Self::believed`] has changed.
    ///
    /// Call this when the server's connection ends. The server repeats its number on the next one,
    /// and that number may be lower after a power failure.
    pub fn forget(&mut self, server: ServerId) -> bool {
        let Some(heard) = self.heard.get_mut(server.index()) else { return false };
        heard.clear();
        self.recount()
    }

    /// What the client believes. The number falls only in [`Self::forget`]. A preview may arrive
    /// later than its number, or never.
    pub fn believed(&self) -> &News {
        &self.believed
    }

    fn recount(&mut self) -> bool {
        let f = if broken(Canary::NewsFromOne) { 0 } else { self.heard.len() / 2 };
        let last = self.heard.iter().filter_map(VecDeque::back);
        let mut numbers: Vec<_> = last.map(|news| news.upto).collect();
        numbers.sort_unstable();
        let upto = numbers.into_iter().nth_back(f).unwrap_or_default();
        let senders = |news| self.heard.iter().filter(|heard| heard.contains(news)).count();
        let mut frames = self.heard.iter().flatten().rev().filter(|news| news.upto == upto);
        let agreed = frames.find(|news| !news.preview.is_empty() && senders(news) > f);
        let believed = agreed.cloned().unwrap_or(News { upto, preview: Bytes::new() });
        let changed = believed != self.believed;
        self.believed = believed;
        changed
    }
}

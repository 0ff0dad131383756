//! Connects the search for the log's end (P10) to the sockets and to its caller.
//!
//! `docs/internals/protocol` has the rules that labels such as P10 name, and a glossary.

use protocol::log_end::{End, EndSearch};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Driver;
use crate::error::ClientError;

pub(super) struct Ending {
    pub(super) search: EndSearch,
    /// Set while a search runs.
    pub(super) caller: Option<oneshot::Sender<Result<End, ClientError>>>,
}

impl Driver {
    /// Begins a search. The `Client` lets only one caller wait at a time.
    pub(crate) fn find_end(&mut self, caller: oneshot::Sender<Result<End, ClientError>>) {
        self.ending.search.begin();
        self.ending.caller = Some(caller);
    }

    /// Asks the servers that are due, and answers the caller once the search has a result.
    pub(super) fn advance_end_search(&mut self, now: Instant) {
        let Some(caller) = &self.ending.caller else { return };
        if caller.is_closed() {
            return self.finish_end_search(Err(ClientError::Closed));
        }
        let now = self.micros_at(now);
        let end = self.ending.search.advance(now, |server| {
            let connection = &mut self.connections[server.index()];
            connection.ask_for_brief_status();
            connection.is_open()
        });
        if let Some(end) = end {
            self.finish_end_search(Ok(end));
        }
    }

    pub(super) fn finish_end_search(&mut self, result: Result<End, ClientError>) {
        self.ending.search.stop();
        if let Some(caller) = self.ending.caller.take() {
            // The caller may have stopped waiting.
            let _ = caller.send(result);
        }
    }
}

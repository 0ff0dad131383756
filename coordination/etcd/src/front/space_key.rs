//! Whether the front end has the key of its space. Errors of requests go in, and lines for the log,
//! the health and the metrics come out.

use coordination_client::Error;
use coordination_client::admin::KeyId;

use super::Front;
use crate::context::Context;
use crate::locked;

impl Front {
    pub(crate) fn key_problem(&self) -> Option<String> {
        locked(&self.key_problem).clone()
    }

    pub(crate) fn next_key(&self) -> Option<KeyId> {
        self.space.next_key_id()
    }

    /// Logs the first error that a missing key causes.
    pub(crate) fn note_key_problem(&self, error: &Error) {
        if matches!(error, Error::SpaceKey { .. })
            && locked(&self.key_problem).replace(error.to_string()).is_none()
        {
            (self.options.warn)(&format!("all calls fail, because this front end {error}"));
        }
    }
}

impl Context {
    /// Lets even an idle front end notice that a key has arrived, or that its space has switched.
    pub(super) async fn check_key(&self) {
        let had_problem = self.front.key_problem().is_some();
        if !had_problem && self.front.next_key().is_none() {
            return;
        }
        if self.info().await.is_ok() && had_problem {
            *locked(&self.front.key_problem) = None;
            (self.front.options.warn)("this front end has the key of its space again");
        }
    }
}

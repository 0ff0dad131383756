//! Notices when the servers refuse the front end's own client key, as after a rotation (K3).
//!
//! The cluster still works then, and the front end is usually about to restart with its new key. So
//! its programs must see what they know from a restart, and go on here or at another front end.
//! Two answers would end their watches for good: a cancelled watch, and `no leader`.

use std::sync::Arc;

use coordination_client::failure::ServerAccount;
use tokio::time::sleep;

use super::Front;
use crate::limits::KEY_CHECK_INTERVAL;

impl Front {
    /// Looks at the connections, so that even idle streams end. Never returns.
    pub(crate) async fn follow_client_key(self: Arc<Self>) {
        loop {
            sleep(KEY_CHECK_INTERVAL).await;
            let Ok(reach) = self.coordination().reach().await else { continue };
            let accounts = reach.servers.iter().flatten();
            let refusing = accounts.filter(|account| **account == ServerAccount::WrongKey).count();

            // A quorum has a correct server, so lying guests alone end no stream. A refusal lasts
            // until a quorum accepts the key, even if the refusing servers restart meanwhile.
            let was_refused = self.is_key_refused();
            let is_refused = refusing >= reach.quorum || (was_refused && !reach.is_enough());
            if is_refused != was_refused {
                self.key_refused.send_replace(is_refused);
            }
        }
    }

    pub(crate) fn is_key_refused(&self) -> bool {
        *self.key_refused.borrow()
    }

    /// Returns as soon as the servers refuse the key.
    pub(crate) async fn key_refusal(&self) {
        let _ = self.key_refused.subscribe().wait_for(|is_refused| *is_refused).await;
    }
}

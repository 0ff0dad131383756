//! Words for why a guard has replaced a guest. The counter `replaced_for` goes in.

use guard::notice::Cause;
use serde::Serialize;

/// A [`Cause`] as the operator sees it.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct ReplacementCause {
    /// One word, for labels and JSON.
    pub(crate) name: &'static str,
    #[serde(skip)]
    pub(crate) description: &'static str,
}

const CAUSES: [(Cause, &str, &str); 10] = [
    (Cause::Start, "start", "the server started"),
    (Cause::Turn, "turn", "it was its turn"),
    (Cause::Convicted, "convicted", "it made an invalid proposal"),
    (Cause::Silent, "silent", "it hung"),
    (Cause::Asked, "asked", "it asked for that"),
    (Cause::StateDiffers, "state_differs", "its state differed from that of the others"),
    (Cause::Offence, "offence", "it broke a rule of the sandbox"),
    (Cause::Exited, "exited", "it crashed or was killed"),
    (Cause::HostEnded, "host_ended", "its machine had lost the host agent"),
    (Cause::Forced, "forced", "it had outlasted two turns"),
];

impl ReplacementCause {
    /// The cause with this number.
    pub(crate) fn from_code(code: u64) -> Option<ReplacementCause> {
        let (_, name, description) = CAUSES.into_iter().find(|it| it.0 as u64 == code)?;
        Some(ReplacementCause { name, description })
    }
}

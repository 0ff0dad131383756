//! What compromised guests say to a follower. A poll or its true answer goes in, and a false answer
//! comes out. Liars with the same lie send the same bytes.

use coordination::{Changes, Event, FeedPage, FeedPoll, Position, key};
use protocol::queries::{AnswerFrame, QueryFrame, QueryResult};
use shared_registers::ids::OrderNumber;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lie {
    /// Adds a deletion to the true page.
    FalseEvent,
    /// Leaves out the last event of the true page.
    OmittedEvent,
    /// Says at once that nothing has happened.
    FalseProgress,
    /// Declines at once, as a server does that has dropped the history.
    FalseCompaction,
    Silence,
    /// Sends the true digest without bytes.
    WithheldBytes,
    /// Sends the true digest with other bytes.
    SwappedBytes,
    /// Sends the true digest, and begins a frame that never ends.
    StalledFrame,
    LowMark,
    HighMark,
}

impl Lie {
    pub(super) const ALL: [Lie; 10] = [
        Lie::FalseEvent,
        Lie::OmittedEvent,
        Lie::FalseProgress,
        Lie::FalseCompaction,
        Lie::Silence,
        Lie::WithheldBytes,
        Lie::SwappedBytes,
        Lie::StalledFrame,
        Lie::LowMark,
        Lie::HighMark,
    ];

    /// The answer of a liar that does not wait for the true one.
    pub(super) fn answer_at_once(self, frame: &QueryFrame) -> Option<AnswerFrame> {
        let result = match self {
            Lie::FalseCompaction => None,
            Lie::FalseProgress => {
                let poll = FeedPoll::decode(&frame.payload).expect("the follower is correct");
                let last = poll.until + u64::from(poll.waits);
                let changes = Changes { events: vec![], next: Position::after(last), more: false };
                let page =
                    FeedPage { space_id: poll.space_id, stamp: None, from: poll.from, changes };
                Some(QueryResult::new(OrderNumber(last), page.encode(), true))
            }
            _ => return None,
        };
        Some(AnswerFrame { number: frame.number, result })
    }

    /// Alters a true answer that has its bytes. Returns `None` to send nothing.
    pub(super) fn alter(self, answer: AnswerFrame) -> Option<AnswerFrame> {
        // A liar also hides a true compaction.
        let truth = answer.result?;
        let mut page = FeedPage::decode(truth.bytes.as_ref()?).expect("the page is true");
        if self == Lie::OmittedEvent {
            page.changes.events.pop();
        } else {
            page.changes.events.push(Event { at: page.from, key: key!["a"], new: None, old: None });
        }
        let forged = QueryResult::new(truth.order, page.encode(), true);
        let result = match self {
            Lie::FalseEvent | Lie::OmittedEvent => forged,
            Lie::FalseProgress | Lie::FalseCompaction | Lie::Silence => return None,
            Lie::WithheldBytes | Lie::StalledFrame => QueryResult { bytes: None, ..truth },
            Lie::SwappedBytes => QueryResult { bytes: forged.bytes, ..truth },
            Lie::LowMark => QueryResult { order: OrderNumber(0), ..truth },
            Lie::HighMark => QueryResult { order: OrderNumber(truth.order.0 + 1000), ..truth },
        };
        Some(AnswerFrame { number: answer.number, result: Some(result) })
    }
}

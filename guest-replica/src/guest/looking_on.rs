//! Hooks that the port calls around each record that it reads. They record trace points, update the
//! time, and send replies early when too many are pending.

use protocol::guest::Action;
use protocol::guest::port::{Results, Watch};
use protocol::limits::ACTIONS_HELD;
use protocol::replica::Replica;
use shared_registers::ids::Micros;
use shared_registers::record::Record;

use super::Clock;
use super::carrying_out::answer;
use crate::connections::Connections;
use crate::counters::Counters;
use crate::trace::Trace;

/// The parts of the guest that the hooks need.
pub(super) struct RecordHooks<'a> {
    pub(super) connections: &'a mut Connections,
    pub(super) counters: &'a mut Counters,
    pub(super) trace: &'a mut Trace,
    pub(super) clock: &'a Clock,
    pub(super) now: &'a mut Micros,
}

impl Watch for RecordHooks<'_> {
    fn before(&mut self, record: &Record<'_>) {
        self.trace.read(record);
    }

    fn after(&mut self, _: Micros, _: &Replica, out: Results<'_, '_>) -> Micros {
        let mut out = out.peekable();
        if out.peek().is_some() {
            self.trace.delivered(out);
            // The application ran, and may have taken any amount of time.
            *self.now = self.clock.now();
        }
        *self.now
    }

    fn flush_actions(&mut self, out: &mut Vec<Action>) {
        if out.len() >= ACTIONS_HELD {
            let RecordHooks { connections, counters, trace, .. } = self;
            out.retain(|action| match action {
                Action::ToClient(client, message) => {
                    answer(connections, counters, trace, *client, message);
                    false
                }
                Action::News(client, news) => {
                    connections.send_news(*client, news.clone(), counters);
                    false
                }
                _ => true,
            });
        }
    }
}

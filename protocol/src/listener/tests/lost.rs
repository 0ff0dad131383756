//! Servers that lost messages that a listener had heard.

use super::*;
use crate::limits::REPEATED;

/// What takes the place of a lost message.
fn another(order: u64) -> Delivery {
    saying(order, b"another".to_vec(), true)
}

impl Story {
    /// All servers are connected again.
    fn reconnect(&mut self) {
        for server in 0..self.n {
            self.step(Input::Disconnected(ServerId(server)));
        }
        for server in 0..self.n {
            self.step(Input::Connected(ServerId(server)));
        }
    }

    /// Which single message was asked for, of how many servers.
    fn looked_at(&mut self) -> Vec<(u64, usize)> {
        let asked = self.take(|output| match output {
            Output::Send(_, ToServer::Subscribe { from, messages: 1, .. }) => Some(from.0),
            _ => None,
        });
        let times = |order: &u64| (*order, asked.iter().filter(|other| *other == order).count());
        let mut times: Vec<_> = asked.iter().map(times).collect();
        times.dedup();
        times
    }

    fn lost(&mut self) -> Vec<u64> {
        self.take(|output| match output {
            Output::Lost { first } => Some(first.0),
            _ => None,
        })
    }
}

/// A listener that heard this many messages, from servers that are connected again since.
fn heard(count: u64) -> Story {
    let mut story = story(1);
    (1..=count).for_each(|order| story.all_say(0..3, order));
    assert_eq!(story.delivered().len() as u64, count);
    story.reconnect();
    let from = count + 1 - REPEATED;
    assert_eq!(story.subscribed(), [(0, from), (1, from), (2, from)]);
    story
}

#[test]
fn a_listener_ends_where_its_messages_are_no_longer_what_it_heard() {
    // How many there are still, which it asks for one after the other, and what it says.
    for (kept, asked, first) in [(93, vec![88], 89), (70, vec![80, 64], 65), (20, vec![80, 64], 1)]
    {
        let mut story = heard(100);
        let says = |order| if order <= kept { truth(order, true) } else { another(order) };
        let all = 101 - REPEATED..=100;
        all.clone().for_each(|order| story.say(0, says(order)));
        assert_eq!(story.looked_at(), [], "one alone may lie");
        all.clone().for_each(|order| story.say(1, says(order)));
        for order in asked {
            assert_eq!(story.looked_at(), [(order, 3)]);
            assert_eq!(story.listener.next_deadline(), None);
            (0..2).for_each(|server| story.say(server, says(order)));
        }
        assert_eq!(story.lost(), [first]);
        story.say(2, truth(101, true));
        assert_eq!((story.delivered(), story.out.len()), (vec![], 0));
    }
}

#[test]
fn what_is_repeated_as_it_was_heard_changes_nothing() {
    let mut story = heard(20);
    for order in 5..=21 {
        story.say(0, another(order));
        (1..3).for_each(|server| story.say(server, truth(order, true)));
    }
    assert_eq!(story.delivered(), [21]);
    assert_eq!((story.looked_at(), story.lost()), (vec![], vec![]));
    let useless = |server| story.listener.useless(ServerId(server));
    assert_eq!((useless(1), useless(2)), (0, 0));
}

#[test]
fn what_was_lost_before_it_left_the_listener_is_replaced() {
    let mut story = heard(20);
    // Its payload did not come in time.
    (1..3).for_each(|server| {
        (5..=21).for_each(|order| story.say(server, truth(order, false)));
    });
    story.reconnect();
    story.subscribed();
    (0..2).for_each(|server| {
        (5..=20).for_each(|order| story.say(server, truth(order, false)));
        story.say(server, another(21));
    });
    assert_eq!(story.looked_at(), [(20, 3)]);
    (0..2).for_each(|server| story.say(server, truth(20, false)));
    assert_eq!((story.lost(), story.subscribed()), (vec![], vec![(0, 21), (1, 21), (2, 21)]));
    (0..2).for_each(|server| story.say(server, another(21)));
    let heard = story.take(|output| match output {
        Output::Deliver(delivered) => Some(delivered.payload.clone()),
        _ => None,
    });
    assert_eq!(heard, [b"another"]);
}

#[test]
fn a_listener_that_nobody_can_tell_begins_anew() {
    let mut story = heard(100);
    (0..2).for_each(|server| story.say(server, another(85)));
    assert_eq!(story.looked_at(), [(80, 3)]);
    (0..2).for_each(|server| story.too_old(server, 80, 82));
    assert_eq!(story.lost(), [1]);
}

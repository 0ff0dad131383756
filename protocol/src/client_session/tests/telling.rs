//! Tests which requests are reported in `SENT` (P7).

use super::*;

#[test]
fn p7_nobody_hears_of_an_order_before_it_is_answered() {
    let mut story = telling(1, 8, Micros(10));
    for server in 0..3 {
        story.step(Input::Connected(ServerId(server)));
    }
    let mut told = 0;
    for count in 1..=100 {
        story.out.clear();
        story.broadcast(count);
        let sends = |out: &[Output]| -> Vec<_> {
            let said = out.iter().filter_map(|output| match output {
                Output::Send(server, ToServer::Sent { count, ago, .. }) => {
                    Some((server.0, *count, *ago))
                }
                _ => None,
            });
            said.collect()
        };
        assert_eq!(sends(&story.out), [], "order {count} is under way");
        story.now = story.now.plus(Micros(30));
        for server in [0, 1] {
            story.reply(server, reply(count, count, b"a", here(b"a")));
        }
        // Its three bytes took three of the 30 microseconds to leave.
        let said = sends(&story.out);
        assert!(said.is_empty() || said == [(1, count, 27), (2, count, 27)], "{said:?}");
        told += said.len();
    }
    assert!(told > 100, "{told}");
}

#[test]
fn p7_no_sequencer_is_told_of_for_what_its_predecessor_did_not_take() {
    // Others hear of most requests. The last one is answered after 300 ms, in this term.
    let told = |before: u64, term| {
        let mut story = telling(1, 8, Micros(10));
        (0..3).for_each(|server| story.step(Input::Connected(ServerId(server))));
        for count in 1..=before + 1 {
            let last = count > before;
            story.out.clear();
            story.broadcast(count);
            story.wait(if last { RESEND } else { Micros(30) });
            let term = if last { term } else { Term(0) };
            for server in [1, 2] {
                story.reply(server, Reply { term, ..reply(count, count, b"a", here(b"a")) });
            }
        }
        story.out.iter().any(|output| matches!(output, Output::Send(_, ToServer::Sent { .. })))
    };
    let count = |term| (10..40).filter(|before| told(*before, term)).count();
    assert!(count(Term(3)) > 10, "server 0 is the sequencer there too");
    assert_eq!(count(Term(1)), 0);
}

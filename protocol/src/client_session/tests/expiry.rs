//! Connections that end or are renewed (E4, E5).

use super::*;

#[test]
fn e5_an_answer_does_not_outlive_its_connection() {
    let lose = |story: &mut Story| story.step(Input::Disconnected(ServerId(0)));
    let renew = |story: &mut Story| story.session.renewed(ServerId(0), &mut story.out);
    for end in [lose, renew] {
        let mut story = story(1);
        story.broadcast(1);
        story.reply(0, reply(1, 4, b"a lie", here(b"a lie")));
        end(&mut story);
        story.reply(1, reply(1, 4, b"a lie", here(b"a lie")));
        assert_eq!(story.done(), []);
    }
}

#[test]
fn e4_a_renewal_repeats_what_was_under_way_and_involves_no_other_server() {
    let mut story = story(1);
    story.broadcast(1);
    story.sent();
    story.session.renewed(ServerId(1), &mut story.out);
    assert_eq!((story.sent(), story.fetched()), (vec![], vec![1]));
    story.session.renewed(ServerId(0), &mut story.out);
    assert_eq!((story.sent(), story.fetched()), (vec![(0, SESSION, 1)], vec![]));
    (0..2).for_each(|server| story.reply(server, reply(1, 4, b"true", here(b"true"))));
    assert_eq!(story.done(), [(1, 4, Some(b"true".to_vec()))]);
}

//! How many requests are in flight at a time.

use super::*;
use crate::limits::KEPT_REPLY_BYTES;

/// Servers would have forgotten it by then.
#[test]
fn nobody_runs_too_far_ahead_of_an_order_whose_bytes_are_missing() {
    let mut story = unconnected(1, MAX_IN_FLIGHT);
    for server in 0..3 {
        story.step(Input::Connected(ServerId(server)));
    }
    let mut count = 0;
    while story.session.has_room() {
        count += 1;
        story.broadcast(count);
        let bytes = if count == 1 { &b"late"[..] } else { b"" };
        for server in 0..2 {
            story.reply(server, reply(count, count, bytes, Body::Elsewhere));
        }
    }
    assert_eq!((count, story.done().len()), (MAX_IN_FLIGHT as u64, MAX_IN_FLIGHT - 1));
    story.reply(1, reply(1, 1, b"late", here(b"late")));
    assert!(story.session.has_room());
}

/// Sends as many requests as there is room for, has all answered with this many bytes, and returns
/// how many they were.
fn answer_all(story: &mut Story, count: &mut u64, bytes: usize) -> usize {
    let (first, bytes) = (*count + 1, vec![7; bytes]);
    while story.session.has_room() {
        *count += 1;
        story.broadcast(*count);
    }
    for count in first..=*count {
        story.reply(0, reply(count, count, &bytes, Body::Elsewhere));
        story.reply(1, reply(count, count, &bytes, here(&bytes)));
    }
    let done = story.done();
    assert!(done.iter().all(|(.., reply)| reply.as_ref() == Some(&bytes)));
    done.len()
}

#[test]
fn no_more_large_replies_are_waited_for_than_servers_keep() {
    let mut story = unconnected(1, MAX_IN_FLIGHT);
    let mut count = 0;
    // Nobody knows yet how large they are.
    assert_eq!(answer_all(&mut story, &mut count, 4), 8);
    for _ in 0..10 {
        answer_all(&mut story, &mut count, 4);
    }
    assert_eq!(answer_all(&mut story, &mut count, 4096), MAX_IN_FLIGHT, "small ones are all kept");
    for large in [10_000, 64 << 10, KEPT_REPLY_BYTES, 2 * KEPT_REPLY_BYTES] {
        for _ in 0..40 {
            answer_all(&mut story, &mut count, large);
        }
        let most = (KEPT_REPLY_BYTES / large).max(1);
        let sent = answer_all(&mut story, &mut count, large);
        assert!(
            sent <= most && sent >= most - most / 8,
            "{sent} of {large} bytes, {most} are kept"
        );
        // As many go on to be in flight when one after the other is answered.
        let (mut first, bytes) = (count + 1, vec![7; large]);
        for _ in 0..100 {
            while story.session.has_room() {
                count += 1;
                story.broadcast(count);
            }
            assert_eq!(count + 1 - first, sent as u64, "{large} bytes");
            story.reply(0, reply(first, first, &bytes, Body::Elsewhere));
            story.reply(1, reply(first, first, &bytes, here(&bytes)));
            first += 1;
        }
        for count in first..=count {
            (0..2)
                .for_each(|server| story.reply(server, reply(count, count, &bytes, here(&bytes))));
        }
        story.done();
    }
}

#[test]
fn one_whose_bytes_are_missing_is_not_outrun_by_large_ones() {
    let mut story = unconnected(1, MAX_IN_FLIGHT);
    let (large, mut count) = (vec![7; 64 << 10], 1);
    story.broadcast(1);
    for server in 0..2 {
        story.reply(server, reply(1, 1, b"late", Body::Elsewhere));
    }
    while story.session.has_room() {
        count += 1;
        story.broadcast(count);
        story.reply(0, reply(count, count, &large, Body::Elsewhere));
        story.reply(1, reply(count, count, &large, here(&large)));
    }
    assert_eq!(story.done().len() as u64, count - 1);
    assert!((4..=16).contains(&count), "{count}");
}

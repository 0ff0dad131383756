use std::io;

use super::*;

const THEIRS: Id = FIRST_ID + 1;

/// A client that never reads, and never stops sending.
struct Deaf;

impl Read for Deaf {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        Ok(to.len())
    }
}

impl Write for Deaf {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn after(frames: &[Frame<'_>]) -> Result<Streams<Deaf>, Violation> {
    let mut streams = Streams::new(FIRST_ID);
    for frame in [&[Frame::Open(THEIRS, Party::Server(1))], frames].concat() {
        streams.receive(frame, |_, _| Some(Deaf))?;
    }
    Ok(streams)
}

#[test]
fn a_byte_beyond_the_credit_and_a_number_in_use_are_violations() {
    let full = Frame::Data(THEIRS, &[0; FIRST_WINDOW]);
    assert!(after(&[full]).is_ok_and(|streams| streams.unsent.is_empty()));
    assert!(after(&[full, Frame::Data(THEIRS, &[0])]).is_err());
    for id in [1, FIRST_ID, THEIRS] {
        assert!(after(&[Frame::Open(id, Party::Server(1))]).is_err());
    }
}

#[test]
fn endless_credit_does_not_grow_what_waits_for_the_port() {
    let mut streams = after(&[Frame::Credit(THEIRS, u32::MAX)]).unwrap();
    streams.on_readable(THEIRS);
    streams.read_sockets();
    assert!((CONGESTED..2 * CONGESTED).contains(&streams.unsent.len()));
    assert_eq!((streams.can_read(), streams.next_id()), (false, None));
}

#[test]
fn a_flood_of_new_connections_is_refused_and_then_a_violation() {
    let mut streams = after(&[]).unwrap();
    let open = |count: Id| Frame::Open(THEIRS + 2 * count, Party::Server(1));
    let ended = (1..1_000_000).try_for_each(|it| streams.receive(open(it), |_, _| Some(Deaf)));
    assert_eq!((ended, streams.all.len()), (Err("it sends without reading"), PLACES));
}

#[test]
fn a_closed_connection_waits_only_so_long_for_its_client() {
    let mut streams = after(&[Frame::Data(THEIRS, b"last"), Frame::Close(THEIRS)]).unwrap();
    for _ in 0..LINGER_S {
        assert_eq!(streams.all.len(), 1);
        streams.on_second();
    }
    assert!(streams.all.is_empty());
}

#[test]
fn a_connection_that_has_become_quiet_gives_its_window_back() {
    let mut streams = Streams::new(FIRST_ID);
    streams.open(io::empty(), Party::Server(1));
    for (bytes, window) in [(FIRST_WINDOW / 2, MAX_WINDOW), (1024, FIRST_WINDOW)] {
        for _ in 0..1000 {
            streams.receive(Frame::Data(FIRST_ID, &vec![0; bytes]), |_, _| None).unwrap();
        }
        assert!(streams.all[&FIRST_ID].window == window && streams.is_bounded());
    }
}

//! One end of the relay, against the frames of the other and sockets that take little.

use std::io::{self, ErrorKind, Read, Write};

use arbitrary::{Arbitrary, Unstructured};
use bytes::BytesMut;
use relay::frame::{Frame, Party};
use relay::limits::MAX_DATA;
use relay::streams::{FIRST_ID, Streams};

/// Reads and writes at most so many bytes at once. With 0, it blocks.
struct Socket(u16);

impl Socket {
    fn pass(&self, bytes: usize) -> io::Result<usize> {
        (self.0 > 0).then(|| bytes.min(self.0.into())).ok_or(ErrorKind::WouldBlock.into())
    }
}

impl Read for Socket {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.pass(to.len())
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pass(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The input is tried as frames, and as a list of actions.
pub(crate) fn run(bytes: &[u8]) {
    let (mut streams, mut rest, mut again) = (Streams::new(FIRST_ID), bytes, BytesMut::new());
    while let Ok(Some(frame)) = Frame::take(&mut rest) {
        again.clear();
        frame.encode(&mut again);
        assert_eq!(Frame::take(&mut &again[..]), Ok(Some(frame)));
        let _ = streams.receive(frame, |_, _| Some(Socket(1)));
    }
    let mut input = Unstructured::new(bytes);
    while !input.is_empty()
        && let Ok(action) = Arbitrary::arbitrary(&mut input)
    {
        act(&mut streams, action);
        streams.read_sockets();
        assert!(streams.is_bounded());
    }
}

fn act(streams: &mut Streams<Socket>, (kind, id, size): (u8, u8, u16)) {
    let id = FIRST_ID + u64::from(id % 4);
    let frame = match kind % 10 {
        0 => Frame::Open(id, Party::Server(0)),
        1 => Frame::Data(id, &[0; MAX_DATA][..usize::from(size / 2)]),
        2 => Frame::Credit(id, u32::from(size).pow(2)),
        3 => Frame::Close(id),
        4 if streams.next_id().is_some() => return streams.open(Socket(size), Party::Server(0)),
        5 => return streams.on_readable(id),
        6 => return streams.on_writable(id),
        7 => return streams.on_hang_up(id),
        8 => return streams.on_second(),
        _ => return streams.unsent.clear(),
    };
    // A violation ends a real relay. It must leave this one intact too.
    let _ = streams.receive(frame, |_, _| Some(Socket(size)));
}

//! The guest's end of the control socket, without the manners of a correct guest.

use std::io::{self, IoSliceMut};
use std::os::fd::RawFd;

use guard::opener::Request;
use guard::sandbox::ANSWER_WORDS;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};

pub(crate) fn send(request: Request) -> nix::Result<usize> {
    nix::unistd::write(io::stdin(), &[request.to_byte()])
}

/// Returns the descriptor, if the guard gives one, and the answer's size.
pub(crate) fn ask(request: Request) -> (Option<RawFd>, u64) {
    send(request).map_or((None, 0), |_| receive())
}

fn receive() -> (Option<RawFd>, u64) {
    let (mut words, mut space) = ([[0; 8]; ANSWER_WORDS], nix::cmsg_space!(RawFd));
    let mut bytes = [IoSliceMut::new(words.as_flattened_mut())];
    let answer = recvmsg::<()>(0, &mut bytes, Some(&mut space), MsgFlags::empty());
    let fd = match answer.ok().and_then(|answer| answer.cmsgs().ok()?.next()) {
        Some(ControlMessageOwned::ScmRights(fds)) => Some(fds[0]),
        _ => None,
    };
    (fd, u64::from_le_bytes(words[1]))
}

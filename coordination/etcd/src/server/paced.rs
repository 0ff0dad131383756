//! Lets other tasks run between the reads of a busy connection.
//!
//! `h2` would read all that has arrived, before any call could take a frame.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use crate::limits::READ_BURST_BYTES;

pub(super) struct Paced<T> {
    inner: T,
    /// Bytes since the last pause.
    burst: usize,
}

impl<T> Paced<T> {
    pub(super) fn new(inner: T) -> Paced<T> {
        Paced { inner, burst: 0 }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Paced<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.burst >= READ_BURST_BYTES {
            self.burst = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = out.filled().len();
        let result = Pin::new(&mut self.inner).poll_read(context, out);
        self.burst += out.filled().len() - before;
        result
    }
}

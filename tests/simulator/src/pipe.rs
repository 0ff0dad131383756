//! One end of a connection in memory. Bytes that go in come out at the other end.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;

#[derive(Default)]
struct Shared {
    /// By the end that reads them.
    bytes: [RefCell<VecDeque<u8>>; 2],
    /// By end.
    is_attackers: [Cell<bool>; 2],
}

pub(crate) struct Pipe {
    shared: Rc<Shared>,
    end: usize,
}

impl Pipe {
    pub(crate) fn pair() -> [Pipe; 2] {
        let shared = Rc::new(Shared::default());
        [0, 1].map(|end| Pipe { shared: shared.clone(), end })
    }

    /// Marks this end as the attacker's.
    pub(crate) fn seized(self) -> Pipe {
        self.shared.is_attackers[self.end].set(true);
        self
    }

    pub(crate) fn leads_to_attacker(&self) -> bool {
        self.shared.is_attackers[1 - self.end].get()
    }
}

impl Read for Pipe {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let is_open = Rc::strong_count(&self.shared) == 2;
        match self.shared.bytes[self.end].borrow_mut().read(to)? {
            0 if is_open => Err(ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.shared.bytes[1 - self.end].borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Bounds the work and the reply of one request, so that no client holds up the others.

use crate::limits::BYTES_PER_EXAMINED;
use crate::{Error, Measure};

pub(super) struct Budget {
    most: usize,
    left: usize,
    exceeded: Error,
}

impl Budget {
    pub(super) fn new(left: usize, exceeded: Error) -> Budget {
        Budget { most: left, left, exceeded }
    }

    pub(super) fn of(what: Measure, most: usize) -> Budget {
        Budget::new(most, Error::TooLarge(what, most as u64))
    }

    pub(super) fn left(&self) -> usize {
        self.left
    }

    pub(super) fn spent(&self) -> usize {
        self.most - self.left
    }

    pub(super) fn spend(&mut self, amount: usize) -> Result<(), Error> {
        self.left = self.left.checked_sub(amount).ok_or_else(|| self.exceeded.clone())?;
        Ok(())
    }

    /// Pays for going through a long key, value or list of readers.
    pub(super) fn scan(&mut self, bytes: usize) -> Result<(), Error> {
        self.spend(bytes / BYTES_PER_EXAMINED)
    }
}

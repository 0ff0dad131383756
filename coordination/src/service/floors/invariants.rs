//! What holds for the floors between two requests, whatever clients send.
//!
//! Only tests, the simulator and the fuzzers check this list.

use super::Floors;
use crate::limits::REMEMBERED_NAMES;

impl Floors {
    pub(in crate::service) fn check_invariants(&self) {
        // The floors are outside the capacity, so only this bound keeps them from growing.
        assert!(self.by_name.len() <= REMEMBERED_NAMES, "too many deleted names are remembered");
    }
}

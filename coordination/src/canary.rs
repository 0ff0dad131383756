//! Switches on one canary of this crate's unit tests. Other builds have none.

#[cfg(not(test))]
pub(crate) fn is_broken<Canary>(_: Canary) -> bool {
    false
}

#[cfg(test)]
pub(crate) use switch::{catches, is_broken};

#[cfg(test)]
mod switch {
    use std::any::Any;
    use std::cell::RefCell;
    use std::fmt::Debug;

    thread_local! {
        static BROKEN: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
    }

    pub(crate) fn is_broken<Canary: Any + PartialEq>(canary: Canary) -> bool {
        BROKEN.with_borrow(|it| it.as_ref().and_then(|it| it.downcast_ref()) == Some(&canary))
    }

    /// Requires that `check` passes, and that it fails with each of the canaries.
    pub(crate) fn catches<Canary: Any + Copy + Debug>(canaries: &[Canary], check: fn()) {
        check();
        for canary in canaries {
            BROKEN.set(Some(Box::new(*canary)));
            let result = std::panic::catch_unwind(check);
            BROKEN.set(None);
            assert!(result.is_err(), "{canary:?} survived");
        }
    }
}

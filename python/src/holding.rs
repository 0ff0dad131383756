//! A lease that renews itself, with or without a lock on it.

use std::sync::Arc;

use coordination_client::key_text::to_text;
use coordination_client::{Lease, Lock};
use pyo3::prelude::*;

use crate::call::Call;
use crate::error::Result;
use crate::runtime::Owned;

#[derive(Clone)]
enum Held {
    Lease(Lease),
    Lock(Arc<Lock>),
}

#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Holding {
    held: Owned<Held>,
    #[pyo3(get)]
    lease: i64,
    #[pyo3(get)]
    ttl: f64,
    /// Empty without a lock.
    #[pyo3(get)]
    key: String,
    /// 0 without a lock.
    #[pyo3(get)]
    token: u64,
}

impl From<Lease> for Holding {
    fn from(held: Lease) -> Holding {
        let (lease, ttl) = (held.id(), held.ttl().as_secs_f64());
        Holding { held: Owned::new(Held::Lease(held)), lease, ttl, key: String::new(), token: 0 }
    }
}

impl From<Lock> for Holding {
    fn from(lock: Lock) -> Holding {
        let (lease, ttl) = (lock.lease().id(), lock.lease().ttl().as_secs_f64());
        let (key, token) = (to_text(lock.key()), lock.token());
        Holding { held: Owned::new(Held::Lock(Arc::new(lock))), lease, ttl, key, token }
    }
}

#[pymethods]
impl Holding {
    fn is_held(&self) -> bool {
        let held = self.held.with(|held| match held {
            Held::Lease(lease) => lease.is_valid(),
            Held::Lock(lock) => lock.is_held(),
        });
        held.unwrap_or(false)
    }

    /// Gives the reason when it is lost.
    fn lost(&self) -> Result<Call> {
        let held = self.held.get()?;
        Ok(Call::new(async move {
            Ok(match held {
                Held::Lease(lease) => lease.lost().await.to_string(),
                Held::Lock(lock) => lock.lost().await.to_string(),
            })
        }))
    }

    /// If the call is cancelled, or one of `lost` still has the lock, dropping releases it.
    fn release(&self) -> Call {
        let held = self.held.take();
        Call::new(async move {
            match held {
                Some(Held::Lease(lease)) => lease.end().await?,
                Some(Held::Lock(lock)) => {
                    if let Some(lock) = Arc::into_inner(lock) {
                        lock.release().await?;
                    }
                }
                None => {}
            }
            Ok(())
        })
    }
}

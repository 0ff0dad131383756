//! Leases: those that renew themselves, and plain ones that the program handles by number.

use std::sync::Arc;
use std::time::Duration;

use coordination::session::{Handle, Input};
use tokio::sync::watch;

use crate::clock::{boot_time, micros};
use crate::driver::{Driver, LeaseStatus, Receiver};
use crate::limits::LEASE_ATTEMPTS;
use crate::{Answer, Error, LeaseId, LeaseInfo, Loss, Result, Space, SpaceRequest};

impl Space {
    /// Creates a lease that renews itself. `None` is the default time. A time below the shortest
    /// lease is raised.
    pub async fn lease(&self, ttl: impl Into<Option<Duration>>) -> Result<Lease> {
        let ttl = ttl.into().unwrap_or(self.coordination.default_lease());
        let ttl = ttl.max(self.coordination.shortest_lease());
        created(|| Lease::begin(self.driver(), &self.name, ttl)).await
    }

    pub(crate) async fn shared_lease(&self) -> Result<Lease> {
        created(|| self.coordination.shared_lease(&self.name)).await
    }

    /// Creates a lease that nobody renews, and that outlives this connection. A time below the
    /// shortest lease is raised. Without a number, the service chooses one.
    pub async fn grant_lease(&self, number: Option<LeaseId>, ttl: Duration) -> Result<LeaseInfo> {
        let ttl_ms = micros(ttl).0.div_ceil(1000);
        self.ask_lease(SpaceRequest::Lease { number, ttl_ms }).await
    }

    /// Renews a lease once.
    pub async fn keep_lease(&self, number: LeaseId) -> Result<LeaseInfo> {
        self.ask_lease(SpaceRequest::Keep(number)).await
    }

    /// Ends a lease, with its entries, waits and watches.
    pub async fn end_lease(&self, number: LeaseId) -> Result<()> {
        self.ask(SpaceRequest::End(number)).await.map(drop)
    }

    /// Describes a lease, and with `keys` also lists its keys.
    pub async fn lease_info(&self, number: LeaseId, keys: bool) -> Result<LeaseInfo> {
        self.ask_lease(SpaceRequest::ShowLease { number, keys }).await
    }

    /// The leases of this space, by number.
    pub async fn leases(&self) -> Result<Vec<LeaseInfo>> {
        let mut all: Vec<LeaseInfo> = Vec::new();
        loop {
            let after = all.last().map(|lease| lease.number);
            let (_, page) = self.ask(SpaceRequest::Leases { after }).await?;
            let (leases, more) = expect!(page, Answer::Leases { leases, more } => (leases, more))?;
            all.extend(leases);
            if !more {
                return Ok(all);
            }
        }
    }

    async fn ask_lease(&self, request: SpaceRequest) -> Result<LeaseInfo> {
        expect!(self.ask(request).await?, (_, Answer::Lease(info)) => info)
    }
}

/// While a cluster starts, a reply can take longer than a short lease.
async fn created(begin: impl Fn() -> Result<Lease>) -> Result<Lease> {
    for _ in 0..LEASE_ATTEMPTS {
        let lease = begin()?;
        match lease.created().await {
            Err(Error::LeaseLost(Loss::NotRenewed)) => {}
            result => return result.map(|()| lease),
        }
    }
    Err(Error::LeaseLost(Loss::NotRenewed))
}

/// A lease that is renewed every third of its time. It ends when its last clone is dropped.
#[derive(Clone)]
#[must_use = "the lease ends when it is dropped"]
pub struct Lease(Arc<Renewed>);

struct Renewed {
    driver: Arc<Driver>,
    handle: Handle,
    space: Arc<str>,
    ttl: Duration,
    status: watch::Receiver<LeaseStatus>,
}

impl Drop for Renewed {
    fn drop(&mut self) {
        self.driver.step(Input::End(self.handle));
    }
}

impl Lease {
    pub(crate) fn begin(driver: &Arc<Driver>, space: &Arc<str>, ttl: Duration) -> Result<Lease> {
        let (sender, status) = watch::channel(LeaseStatus::default());
        let create = |lease| Input::Lease { lease, space: space.to_string(), ttl: micros(ttl) };
        let handle = driver.begin(Receiver::Lease(sender), None, create)?;
        let (driver, space) = (driver.clone(), space.clone());
        Ok(Lease(Arc::new(Renewed { driver, handle, space, ttl, status })))
    }

    pub(crate) async fn created(&self) -> Result<()> {
        self.renewed_beyond(Duration::ZERO).await.map(drop)
    }

    /// The session's name for it, if it may be used in this space.
    pub(crate) fn handle_in(&self, space: &Space) -> Result<Handle> {
        let fits = self.0.space == space.name && Arc::ptr_eq(&self.0.driver, space.driver());
        let wrong = "the lease belongs to another space or connection; create one in this space";
        fits.then_some(self.0.handle).ok_or(Error::Usage(wrong))
    }

    /// Why it is lost, by the clock and without waiting for the driver.
    pub(crate) fn loss(&self) -> Option<Error> {
        let status = self.0.status.borrow();
        let overdue = status.lost.is_none() && status.number != 0 && status.until <= boot_time();
        drop(status);
        if overdue {
            // The session decides, so that a renewal in another thread cannot undo the answer.
            self.0.driver.step(Input::Timer);
        }
        self.0.status.borrow().lost.clone()
    }

    pub(crate) fn has_run_out(&self) -> bool {
        matches!(self.loss(), Some(Error::LeaseLost(Loss::NotRenewed)))
    }

    pub(crate) fn begin_end(&self) {
        self.0.driver.step(Input::End(self.0.handle));
    }

    /// Stops renewing it. Unlike ending it, this leaves its other users the time to stop.
    pub(crate) fn give_up(&self) {
        self.0.driver.step(Input::GiveUp(self.0.handle));
    }

    /// Its number in its space.
    pub fn id(&self) -> LeaseId {
        self.0.status.borrow().number
    }

    /// How long it lasts after each renewal.
    pub fn ttl(&self) -> Duration {
        self.0.ttl
    }

    /// The [`boot_time`] before which the program may rely on it: 0.9 of its time after the last
    /// successful renewal was handed over. `None` once it is lost.
    pub fn valid_until(&self) -> Option<Duration> {
        self.loss().is_none().then(|| self.0.status.borrow().until)
    }

    /// The time that is left of [`Self::valid_until`], or zero.
    pub fn remaining(&self) -> Duration {
        self.valid_until().unwrap_or_default().saturating_sub(boot_time())
    }

    /// Whether the program may rely on it now. A lease that is lost stays lost.
    pub fn is_valid(&self) -> bool {
        self.loss().is_none()
    }

    /// Waits until [`Self::valid_until`] is later than `known`, and returns it. Fails when the
    /// lease is lost. A watchdog can follow the lease with this.
    pub async fn renewed_beyond(&self, known: Duration) -> Result<Duration> {
        let mut status = self.0.status.clone();
        let status = status.wait_for(|status| status.lost.is_some() || status.until > known).await;
        let status = status.map_err(|_| Error::Closed)?;
        status.lost.clone().map_or(Ok(status.until), Err)
    }

    /// Waits until the lease is lost, and returns why. If another client ends it, the next renewal
    /// finds that out.
    pub async fn lost(&self) -> Error {
        self.renewed_beyond(Duration::MAX).await.expect_err("no lease is valid for ever")
    }

    /// Ends the lease for all its clones, and waits until the service has confirmed that.
    pub async fn end(&self) -> Result<()> {
        self.begin_end();
        let mut status = self.0.status.clone();
        let ended = status.wait_for(|status| status.ended);
        let ended = tokio::time::timeout(self.0.driver.transport.deadline, ended).await;
        if matches!(ended, Ok(Ok(_))) { Ok(()) } else { Err(Error::Unknown) }
    }
}

impl From<&Lease> for LeaseId {
    fn from(lease: &Lease) -> LeaseId {
        lease.id()
    }
}

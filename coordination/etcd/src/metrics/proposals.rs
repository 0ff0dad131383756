//! Counts the requests that this front end has asked the cluster to order.
//!
//! etcd calls them proposals. Monitoring templates for etcd expect these series, and raise an alarm
//! when many are pending or fail.

use std::fmt;

use coordination_client::Error;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use super::Page;

#[derive(Default)]
pub(crate) struct Proposals {
    pending: Gauge,
    failed: Counter,
}

/// Counts a request as pending until it is dropped, which also covers a caller that gives up.
pub(crate) struct Pending<'a>(&'a Proposals);

impl Proposals {
    pub(crate) fn begin(&self) -> Pending<'_> {
        self.pending.inc();
        Pending(self)
    }

    pub(super) fn write(&self, page: &mut Page) -> fmt::Result {
        let pending = self.pending.get() as u64;
        page.gauge("etcd_server_proposals_pending", pending, "Requests that wait to be ordered")?;
        let help = "Requests that the cluster has not answered in time";
        page.counter("etcd_server_proposals_failed_total", &self.failed, help)
    }
}

impl Pending<'_> {
    /// As in etcd, a request that was ordered and then refused has not failed.
    pub(crate) fn fail(&self, error: &Error) {
        if error.is_transient() {
            self.0.failed.inc();
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.dec();
    }
}

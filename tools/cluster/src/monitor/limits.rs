//! The intervals and bounds of the exporter, the dashboard and the demo's page.

use std::time::Duration;

/// How often the exporter asks the servers.
pub(super) const EXPORTER_INTERVAL: Duration = Duration::from_secs(1);
/// How often the dashboard asks the servers.
pub(super) const DASHBOARD_INTERVAL: Duration = Duration::from_millis(500);
/// How long a round waits for slow servers.
pub(super) const ROUND_WAIT: Duration = Duration::from_millis(250);
/// How often the cluster's folder is read again.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// The rounds that the charts show: one minute.
pub(super) const CHART_POINTS: usize = 120;
/// The rounds over which the rate is averaged.
pub(super) const RATE_POINTS: usize = 4;
/// The lines of the dashboard's log.
pub(super) const EVENTS: usize = 30;
/// The answered requests that the demo shows.
pub(crate) const DEMO_REQUESTS: usize = 16;
/// Button presses that are queued for the demo.
pub(crate) const DEMO_ACTIONS: usize = 8;

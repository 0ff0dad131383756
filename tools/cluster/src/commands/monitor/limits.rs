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
pub(super) const RATE_POINTS: usize = 8;
/// The lines of the dashboard's log.
pub(super) const EVENTS: usize = 30;
/// While a page is open, the dashboard's client reads the spaces and locks this often.
pub(super) const SERVICE_INTERVAL: Duration = Duration::from_secs(2);
/// How long such a reading may take.
pub(super) const SERVICE_WAIT: Duration = Duration::from_secs(3);
/// The spaces that the page shows with their locks: the fullest.
pub(super) const SPACES_SHOWN: usize = 64;
/// The holders of locks that it shows for each space.
pub(super) const HOLDERS_SHOWN: usize = 100;
/// The characters that it shows of a lock's name and of a holder's value.
pub(super) const LETTERS_SHOWN: usize = 120;
/// The answered requests that the demo shows.
pub(crate) const DEMO_REQUESTS: usize = 16;
/// Button presses that are queued for the demo.
pub(crate) const DEMO_ACTIONS: usize = 8;

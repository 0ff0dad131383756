//! Arguments of `difato exporter` and `difato dashboard`.

use std::path::PathBuf;

use clap::Args;

/// `difato exporter`.
#[derive(Args)]
#[command(after_help = PATHS)]
pub struct ExporterArgs {
    /// The cluster's folder, with cluster.toml and keys/operator.key.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Where to listen: HOST:PORT, or :PORT for all interfaces. Port 0 is any free port.
    #[arg(long, alias = "web.listen-address", value_name = "ADDRESS")]
    #[arg(default_value = "127.0.0.1:9479")]
    pub(crate) listen: String,
    /// Print the URL as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

const PATHS: &str = "\
Everyone who reaches the port can read these paths (see docs/tasks/monitoring.md):
  /metrics  the status of all servers, for Prometheus
  /healthz  200 while the exporter runs
  /readyz   200 if the cluster can order requests, or has newer keys than the folder;
            otherwise 503 and the reason";

/// `difato dashboard`.
#[derive(Args)]
pub struct DashboardArgs {
    /// The cluster's folder, with cluster.toml and keys/operator.key.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Also show the spaces and locks that this client may read. The page then needs the token in
    /// the printed address. DIFATO_CLIENT does not apply.
    #[arg(long, value_name = "ID")]
    pub(crate) client: Option<u32>,
    /// Where to listen, on loopback: HOST:PORT or PORT. Port 0 is any free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9480")]
    pub(crate) listen: String,
    /// Print the URL as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

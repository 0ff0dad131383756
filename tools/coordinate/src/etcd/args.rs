//! The arguments of `difato etcd`. The flags that etcd also has keep etcd's names.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use cluster_tools::units::time;
use coordination_client::ETCD_SPACE;
use coordination_etcd::Address;

use crate::args::Target;

const ACCESS: &str = "\
Whoever can connect has this client's rights in the space. Beyond loopback, TLS is required. The
front end stores nothing: run several, each with its own client id. See docs/etcd.md.";

/// `difato etcd`.
#[derive(Args)]
#[command(after_help = ACCESS)]
pub struct EtcdArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The space that holds the keys.
    #[arg(long, value_name = "NAME", default_value = ETCD_SPACE, display_order = 102)]
    pub(crate) space: String,
    /// Where to listen: HOST:PORT or a URL, or several with commas. Port 0 is any free port.
    #[arg(long, alias = "listen-client-urls", value_name = "ADDRESS", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:2379")]
    pub(crate) listen: Vec<Address>,
    /// The URLs in the member list, with commas [default: where it listens].
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub(crate) advertise_client_urls: Vec<Address>,
    /// Serve TLS with this certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,
    /// The certificate's private key (PEM).
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
    /// Admit only programs with a certificate from one of these authorities (PEM).
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub(crate) trusted_ca_file: Option<PathBuf>,
    /// Require client certificates. As in etcd, --trusted-ca-file implies it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) client_cert_auth: Option<bool>,
    /// How often an idle watch that asks for progress is told the revision.
    #[arg(long, alias = "experimental-watch-progress-notify-interval", value_name = "TIME")]
    #[arg(default_value = "5s", value_parser = interval)]
    pub(crate) watch_progress_notify_interval: Duration,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
    time(text).ok().filter(|time| allowed.contains(time)).ok_or("expected a time from 100ms to 24h")
}

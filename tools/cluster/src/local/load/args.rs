//! The arguments that `difato bench` and `difato demo` share.

use clap::Args;

use crate::local::load::payload::Shape;

const DEFAULT_PAYLOADS: &str = "0/0,0/4096,4096/4096";

/// What `bench` and `demo` measure.
#[derive(Args, Clone, Debug)]
pub struct Measure {
    /// Requests measured for each payload.
    #[arg(long, value_name = "N", default_value_t = Measure::REQUESTS,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub requests: u64,
    /// Request and reply sizes in bytes.
    #[arg(long, value_name = "REQUEST/REPLY,...", value_delimiter = ',',
          default_value = DEFAULT_PAYLOADS)]
    pub payloads: Vec<Shape>,
}

impl Measure {
    /// The default of `--requests`.
    pub const REQUESTS: u64 = 10_000;
}

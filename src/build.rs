//! Links the debug build of `difato` at a fixed address. Tests start it over 10,000 times, and
//! relocating it takes over a third of each start. Other builds keep their random addresses.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|it| it == value);
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let is_dynamic = is("CARGO_CFG_TARGET_ENV", "gnu") && !features.contains("crt-static");
    if is("PROFILE", "debug") && is_dynamic {
        println!("cargo::rustc-link-arg-bin=difato=-no-pie");
    }
}

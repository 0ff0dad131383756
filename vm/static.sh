# shellcheck shell=bash
# Source this file to make cargo build static programs for $static_target from the sources in $root.
# The build is reproducible in any folder. .ci/run uses the same settings, so that nothing is built
# twice.

# shellcheck disable=SC2034
static_target=x86_64-unknown-linux-gnu
# shellcheck disable=SC2154
export RUSTFLAGS="-C target-feature=+crt-static --remap-path-prefix=$root=/difato --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
export CARGO_PROFILE_DIST_DEBUG=none CARGO_PROFILE_DIST_STRIP=symbols

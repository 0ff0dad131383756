# shellcheck shell=bash
# Source this file to make cargo build the same programs for $release_target from the sources in
# $root, whatever folder that is.

# shellcheck disable=SC2034
release_target=x86_64-unknown-linux-gnu
# shellcheck disable=SC2154
export RUSTFLAGS="--remap-path-prefix=$root=/difato --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
export CARGO_PROFILE_DIST_DEBUG=none CARGO_PROFILE_DIST_STRIP=symbols

# shellcheck shell=bash
# Builds the programs of packages and images. Source this file after lib.sh, in a checkout.

# Builds programs reproducibly from the sources in $root, and prints their folder. They use the
# machine's C library, and so look up names as its other programs do.
build_programs() { build_linked dynamic "$@"; }
# The same with that library linked in, for a virtual machine's init. It must look up no name.
build_static() { build_linked static "$@"; }

# shellcheck disable=SC2154
build_linked() {
    local folder=${CARGO_TARGET_DIR:-$root/target} program flags=()
    command -v "${CARGO:-cargo}" >/dev/null || refuse "cargo was not found; install Rust (see README.md), or build on a machine that has it"
    [[ $1 == dynamic ]] || flags=(-C target-feature=+crt-static)
    # shellcheck source=reproducible.sh
    . "$root/vm/reproducible.sh"
    # One at a time, so that no program gets features and crates that only another one needs.
    for program in "${@:2}"; do
        (cd "$root" && "${CARGO:-cargo}" rustc --profile dist --locked --quiet -p "$program" --bin "$program" --target "$release_target" --target-dir "$folder" -- "${flags[@]}") >&2 || return
        install -D -t "$folder/$1" "$folder/$release_target/dist/$program" || return
    done
    echo "$folder/$1"
}

#!/usr/bin/env bash
# Type-checks the libraries for macOS and Windows, and the CLI and plain `cargo test` for macOS.
#
# Usage: targets.sh [TARGET...]
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

# The latest Rust for which conda-forge has both targets. It is older than `rust-version`.
CONDA_RUST=1.96
# The features that lockkit uses, and that are still unstable in that version.
LATER_FEATURES=never_type,result_option_map_or_default

# install_target TARGET: puts a toolchain with the standard library of TARGET on PATH.
install_target() {
    if [ -d "$(rustc --print target-libdir --target "$1")" ]; then
        return
    elif command -v micromamba >/dev/null; then
        local prefix=$CHECKS_DIR/rust-$CONDA_RUST action=create
        if [ ! -d "$prefix/lib/rustlib/$1" ]; then
            say "installing Rust $CONDA_RUST for $1 from conda-forge"
            [ ! -d "$prefix/conda-meta" ] || action=install
            micromamba "$action" --yes --quiet --prefix "$prefix" --override-channels \
                --channel conda-forge "rust=$CONDA_RUST" "rust-std-$1=$CONDA_RUST"
        fi
        PATH=$prefix/bin:$PATH
        export RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zcrate-attr=feature($LATER_FEATURES)"
    elif command -v rustup >/dev/null; then
        rustup target add "$1"
    else
        fail "installing the target $1 requires rustup or micromamba"
    fi
}

[ $# -gt 0 ] || set -- aarch64-apple-darwin x86_64-pc-windows-msvc
install_build_tools
# The compiler may differ from that of the other checks, and only this checkout is built here.
BUILD_DIR=$CHECKS_DIR/targets
export TARGET_CC=$PWD/scripts/release/stub-cc.sh TARGET_AR=$PWD/scripts/release/stub-cc.sh

for target; do
    install_target "$target"
    say "checking $target"
    check=(unoptimized cargo check --locked --release --keep-going --ignore-rust-version --target "$target")
    # The CLI and the shared suite are Unix-only.
    if [[ $target == *-windows-* ]]; then
        "${check[@]}" --package lockkit --all-features --lib
    else
        "${check[@]}" --tests --examples
        "${check[@]}" --package lockkit --all-features --lib --bins
    fi
done

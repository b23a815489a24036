#!/usr/bin/env bash
# Installs the CLI from a git URL (HEAD) and from the packaged crates (the working tree), and runs
# each installation outside the checkout.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

# install_cli ROOT ARGUMENT...: runs `cargo install ARGUMENT...` outside the checkout.
install_cli() (
    clean_workspace_crates
    cd "$SCRATCH"
    unoptimized cargo install --locked --all-features --root "$@"
)

install_build_tools

say "installing from a git URL"
install_cli "$SCRATCH/from-git" --git "file://$PWD" --rev "$(git rev-parse HEAD)" lockkit
scripts/test/cli.sh "$SCRATCH/from-git/bin/lockkit"

say "installing from the packaged crates"
crates=$(cargo metadata --locked --no-deps --format-version 1 | python3 -c '
import json, sys
print(*(crate["name"] for crate in json.load(sys.stdin)["packages"] if crate["publish"] != []))')
packages=()
for crate in $crates; do packages+=(--package "$crate"); done
cargo package --locked --no-verify --allow-dirty --target-dir "$SCRATCH" "${packages[@]}"
for crate in $crates; do
    mkdir "$SCRATCH/$crate"
    tar -xzf "$SCRATCH/package/$crate"-[0-9]*.crate --strip-components 1 -C "$SCRATCH/$crate"
    for file in README.md LICENSE-APACHE LICENSE-MIT; do
        [ -s "$SCRATCH/$crate/$file" ] || fail "the package $crate has no $file"
    done
done

# The packaged CLI expects its sibling crates in the registry. Redirect it to the unpacked ones,
# keeping every other entry of the packaged Cargo.lock.
for crate in $crates; do
    [[ $crate == lockkit-* ]] || continue
    printf '\n[patch.crates-io.%s]\npath = "../%s"\n' "$crate" "$crate"
done >>"$SCRATCH/lockkit/Cargo.toml"
cargo update --workspace --manifest-path "$SCRATCH/lockkit/Cargo.toml"
install_cli "$SCRATCH/from-packages" --path "$SCRATCH/lockkit"
scripts/test/cli.sh "$SCRATCH/from-packages/bin/lockkit"

say "both installations work"

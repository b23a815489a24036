#!/usr/bin/env bash
# Opens the data of every format version, and runs the previous release beside the current version.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/release/lib.sh

client_sources=$PWD/tests/cli/services/compatibility

# export_release REVISION DIRECTORY: writes the sources of a release to DIRECTORY.
export_release() {
    git cat-file -e "$1^{commit}" || fail "commit $1 is missing; run \`git fetch --unshallow\`"
    mkdir -p "$2"
    git archive "$1" | tar -x -C "$2"
    if [ ! -f "$2/Cargo.lock" ]; then
        # The release predates Cargo.lock. Use the current versions, and resolve only what differs.
        cp Cargo.lock "$2"
        cargo update --quiet --workspace --manifest-path "$2/Cargo.toml"
    fi
}

# is_up_to_date DIRECTORY CLIENT...: whether DIRECTORY was built with the current source of each CLIENT.
is_up_to_date() {
    local out=$1 client
    [ -d "$out" ] || return 1
    for client in "${@:2}"; do
        cmp -s "$client_sources/$client.rs" "$out/$client.rs" || return 1
    done
}

# build_release REVISION FORMAT_VERSION DIRECTORY: puts the programs of a release in DIRECTORY,
# unless they are up to date.
build_release() (
    revision=$1 format=$2 out=$3 clients=()
    ((format < 2)) || clients+=(ticket_client)
    ((format < 5)) || clients+=(fencing_client)
    if is_up_to_date "$out" "${clients[@]}"; then
        return 0
    fi
    say "building $revision"
    export_release "$revision" "$SCRATCH/$revision"
    cd "$SCRATCH/$revision"
    rm -rf "$out" "$out.partial"
    mkdir -p "$out.partial"
    for client in "${clients[@]}"; do
        # As an example, it would need the dev-dependencies and a second build of the library.
        cp "$client_sources/$client.rs" src/bin
        cp "$client_sources/$client.rs" "$out.partial"
    done
    clean_workspace_crates
    unoptimized cargo build --locked --release --package lockkit --bins --all-features
    programs=(lockkit "${clients[@]}")
    mv "${programs[@]/#/$BUILD_DIR/release/}" "$out.partial"
    mv "$out.partial" "$out"
)

install_build_tools
mapfile -t stores < <(store_names)
skipped=()
if contains kubernetes "$(skipped_names "${LOCKKIT_MISSING_PACKAGES:-}")"; then
    # scripts/test.sh reports this.
    skipped=(--skip=kubernetes)
    mapfile -t stores < <(store_names | grep -vx kubernetes)
fi
install_stores "${stores[@]}"
missing=$(missing_packages "${stores[@]}")
[ -z "$missing" ] || fail "could not install $missing"

mapfile -t releases < <(grep -v '^#' scripts/release/releases.tsv)
for release in "${releases[@]}"; do
    read -r revision format _ <<<"$release"
    build_release "$revision" "$format" "$CHECKS_DIR/programs/$revision"
done

say "testing compatibility"
cargo test --locked --workspace --test cli -- --ignored compatibility:: "${skipped[@]}"

# shellcheck shell=bash
# Shared by the release checks. Source it from the repository root.

. scripts/lib.sh
. scripts/test/setup.sh

# The releases whose API and stored formats must keep working, as REVISION:FORMAT_VERSION.
RELEASES=(0eca644:1 d09be5b:2 f961102:3 4a67d2e:4 6869a4f:5)
CHECKS_DIR=$PWD/target/release-checks
BUILD_DIR=$CHECKS_DIR/build

mkdir -p "$CHECKS_DIR"
SCRATCH=$(mktemp -d)
trap 'rm -rf "$SCRATCH"' EXIT

# unoptimized COMMAND...: runs COMMAND with a release profile that builds quickly, in BUILD_DIR.
# The dev profile is unsuitable because a release may optimize packages individually. The AWS-LC
# setting repeats .cargo/config.toml, so that builds outside the checkout reuse that library.
unoptimized() {
    CARGO_TARGET_DIR=$BUILD_DIR CARGO_PROFILE_RELEASE_OPT_LEVEL=0 \
        CARGO_PROFILE_RELEASE_DEBUG=false AWS_LC_SYS_NO_JITTER_ENTROPY=1 "$@"
}

# Removes the workspace's crates from BUILD_DIR and keeps their dependencies. Call it before each
# build: cargo can mistake the artifacts of another checkout of the same version for fresh ones.
clean_workspace_crates() {
    unoptimized cargo clean --locked --quiet --release --workspace
}

# for_each_release COMMAND: runs `COMMAND REVISION FORMAT_VERSION` for each release.
for_each_release() {
    local release
    for release in "${RELEASES[@]}"; do "$1" "${release%:*}" "${release#*:}"; done
}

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

# install_tool CRATE VERSION: puts that version of a tool on PATH, building it if necessary.
install_tool() {
    PATH=$CHECKS_DIR/tools/bin:$PATH
    [ "$("$1" --version 2>/dev/null)" != "$1 $2" ] || return 0
    say "installing $1 $2"
    CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --root "$CHECKS_DIR/tools" "$1@$2"
}

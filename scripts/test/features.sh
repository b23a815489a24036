#!/usr/bin/env bash
# Checks the features of the facade, alone and in combination. The arguments go to clippy.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/lib.sh

# Without `cli`, the application selects the version of k8s-openapi.
backends=(etcd "k8s,lockkit-k8s/latest" mysql postgres redis sqlite zk)
others=(blocking cli config metrics sqlite tower tracing)

# subsets SIZE PREFIX FEATURE...: prints every subset of at most SIZE features, one per line.
subsets() {
    local size=$1 prefix=$2 feature
    shift 2
    echo "$prefix"
    while ((size > 0 && $# > 0)); do
        feature=$1
        shift
        subsets $((size - 1)) "${prefix:+$prefix,}$feature" "$@"
    done
}

tree=$(cargo tree --locked -p lockkit --no-default-features --edges normal --prefix none)
if grep -E '^(sqlx|libsqlite3|redis|rustls|etcd|tonic|kube|k8s|zookeeper)' <<<"$tree"; then
    fail "the facade without features depends on a database driver"
fi

{ subsets 2 "" "${backends[@]}" && subsets 3 "" "${others[@]}" && subsets 2 "" blocking schedule testing &&
    subsets 2 "" metrics metrics-0-24 &&
    echo tls && echo cli,k8s && echo postgres,redis,ring && printf 'cli,%s-no-provider\n' etcd k8s mysql postgres redis; } |
    sort -u | while read -r features; do
    say "features: ${features:-none}"
    # The `cfg` rejects a message that formats a key without `redacted()`.
    cargo clippy --quiet --locked -p lockkit --no-default-features --features "$features" -- \
        --cfg lockkit_no_key_display "$@"
done

say "the benchmark against other libraries, which has a workspace of its own"
cargo check --quiet --manifest-path benches/peers/Cargo.toml

say "an application with each crypto provider"
cargo test --locked --workspace --test integration -- --ignored crypto_providers::

say "plain \`cargo test\`, without protoc"
PROTOC=/nonexistent cargo test --locked --no-fail-fast

# shellcheck shell=bash
# Fetches server versions that Debian does not package. Source it after setup.sh.

# build_etcd DIRECTORY VERSION: conda-forge's etcd is older than Debian's, so this builds it.
build_etcd() {
    [ ! -x "$1/etcd" ] || return 0
    command -v go >/dev/null || fail "Go is missing; it is needed to build etcd $2"
    local module=go.etcd.io/etcd/server/v3
    mkdir -p "$1"
    # `go install` rejects the module because of its `replace` directives.
    (cd "$1" && rm -f go.mod && go mod init etcd && go get "$module@v$2" && go build -mod=mod -o etcd "$module")
}

# fetch_current_servers DIRECTORY
fetch_current_servers() {
    conda_install "$1/redis" redis-server=8.8
    conda_install "$1/valkey" valkey-server=9.1
    conda_install "$1/postgres" postgresql=18
    build_etcd "$1/etcd" 3.7.5
    install_missing nutcracker nutcracker
    "$1/redis/bin/redis-server" --version
    # The package installs Valkey under Redis's program names too.
    "$1/valkey/bin/redis-server" --version
    "$1/postgres/bin/postgres" --version
    "$1/etcd/etcd" --version
}

# shellcheck shell=bash
# Installs the prerequisites of the tests. Source it after scripts/lib.sh.

. scripts/test/packages.sh

# conda_install DIRECTORY PACKAGE...: installs the packages from conda-forge unless DIRECTORY exists.
conda_install() {
    [ ! -d "$1" ] || return 0
    command -v micromamba >/dev/null || fail "micromamba is missing; it is needed to fetch $2"
    micromamba create --yes --quiet --prefix "$1" --channel conda-forge "${@:2}"
}

install_build_tools() {
    command -v cargo >/dev/null 2>&1 || fail "cargo is missing; install it with rustup (rustup.rs)"
    install_missing cc build-essential
    install_missing python3 python3
    # The etcd client is generated with protoc and its bundled .proto files.
    [ -n "${PROTOC:-}" ] || install_missing protoc protobuf-compiler
    has_proto_files || install_package libprotobuf-dev "the include directory of \`protoc\`"
}

install_rust_linters() {
    install_component fmt rustfmt
    install_component clippy clippy
}

install_deployments() {
    [ -x /usr/sbin/pgpool ] || install_missing pgpool pgpool2
    [ -e /usr/lib/galera/libgalera_smm.so ] || install_package galera-4 Galera
}

install_venv() {
    python3 -m ensurepip --version >/dev/null 2>&1 || install_package python3-venv "Python's venv module"
}

# Debian's Go may be too old for the clients. It then fetches a newer toolchain from the module proxy.
install_go() {
    install_missing go golang-go
    local wanted=go1.26.8 found module directory
    found=$(go env GOVERSION)
    if printf '%s\n' "${wanted%.*}" "$found" | sort --version-sort --check=quiet; then return 0; fi
    say "$found is too old: go mod download golang.org/toolchain ($wanted)"
    module=golang.org/toolchain@v0.0.1-$wanted.$(go env GOOS)-$(go env GOARCH)
    go mod download "$module" || fail "could not download $wanted; install it and try again"
    directory=$(go env GOMODCACHE)/$module
    # Module archives do not store file modes.
    chmod -R +x "$directory/bin" "$directory/pkg/tool"
    unset GOROOT
    export PATH=$directory/bin:$PATH
}

install_foreign_clients() {
    [ -e /usr/share/java/curator-recipes.jar ] || install_package libcurator-recipes-java Curator
    install_missing javac default-jdk-headless
    # The tests fetch Redisson with Maven, and redsync and the etcd client with Go.
    install_missing mvn maven
    install_go
    # The tests install redis-py and kazoo into temporary environments.
    install_venv
}

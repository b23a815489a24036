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

# Debian's Go, JDK and Maven are too old for the clients, so the script does not install them.
install_foreign_clients() {
    command -v go >/dev/null || fail "Go is missing; install Go 1.27 and try again"
    command -v javac >/dev/null || fail "javac is missing; install JDK 25 and try again"
    command -v mvn >/dev/null || fail "Maven is missing; install Maven 3.10 and try again"
    [ -e /usr/share/java/curator-recipes.jar ] || install_package libcurator-recipes-java Curator
    # The tests install redis-py and kazoo into temporary environments.
    install_venv
}

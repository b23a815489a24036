# Shared by the scripts: saying what is done, and installing what is missing.

say() { printf '\n==> %s\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

# contains WORD LIST...
contains() { [[ " ${*:2} " == *" $1 "* ]]; }

# install_missing COMMAND PACKAGE: installs PACKAGE with apt-get unless COMMAND is there.
install_missing() {
    command -v "$1" >/dev/null 2>&1 || install_package "$2" "\`$1\`"
}

# install_package PACKAGE WHAT: installs PACKAGE with apt-get, because WHAT is missing.
install_package() {
    try_to_install "$1" || fail "$2 is missing; install it (Debian's package is $1) and try again"
}

# try_to_install PACKAGE: returns an error without apt-get or root, or if apt-get fails.
try_to_install() {
    local sudo=
    [ "$(id -u)" = 0 ] || sudo=sudo
    # Only the first call updates the index, so a refused password is not requested again.
    if [ -z "${apt_works:-}" ]; then
        apt_works=false
        say "$1 is missing: ${sudo:+sudo }apt-get update"
        if command -v apt-get >/dev/null && $sudo apt-get update -qq; then
            apt_works=true
        else
            echo "cannot install packages: that needs a working apt-get, and root or sudo" >&2
        fi
    fi
    $apt_works || return 1
    say "${sudo:+sudo }apt-get install $1"
    $sudo apt-get install -y -qq "$1" >/dev/null
}

# has_proto_files: whether the protocol buffer compiler finds the files that come with it.
has_proto_files() {
    printf 'syntax = "proto3";\nimport "google/protobuf/empty.proto";\n' |
        "${PROTOC:-protoc}" -I/dev ${PROTOC_INCLUDE:+-I"$PROTOC_INCLUDE"} \
            --descriptor_set_out=/dev/null /dev/stdin >/dev/null 2>&1
}

# install_component COMMAND COMPONENT: adds a component of the Rust toolchain through rustup.
install_component() {
    cargo "$1" --version >/dev/null 2>&1 && return 0
    command -v rustup >/dev/null 2>&1 || fail "\`cargo $1\` is missing, and there is no rustup"
    say "\`cargo $1\` is missing: rustup component add $2"
    rustup component add "$2"
}

#!/bin/sh
# Downloads one release of Pontoon, verifies it, and runs `pontoon install` with these arguments.
#
#     sh install.sh                          creates a cluster on this server
#     sh install.sh --join TOKEN@HOST        joins an existing cluster
#     sh install.sh --client                 installs only the client, on Linux or macOS, in ~/.local/bin
#     sh install.sh --client --prefix DIR    installs the client in DIR/bin
#
# PONTOON_DOWNLOAD_URL names a mirror, which need not be trusted. `packaging/sign` fills in the release.
set -eu

version='@VERSION@'
url=${PONTOON_DOWNLOAD_URL:-'@URL@'}
key='@KEY@'

fail() {
    echo "error: $1" >&2
    exit "${2:-1}"
}

# need PROGRAM PACKAGE
need() {
    command -v "$1" > /dev/null || fail "$1 is missing: install the package $2"
}

# download FILE MOST_BYTES
download() {
    curl --fail --location --silent --show-error --retry 3 --connect-timeout 20 --speed-limit 1000 --speed-time 60 \
        --max-filesize "$2" --output "$directory/$1" -- "${url%/}/$1" || fail "cannot download $1"
}

verify_checksums() {
    echo "pontoon $key" > "$directory/signers"
    ssh-keygen -Y verify -f "$directory/signers" -I pontoon -n pontoon-release -s "$directory/SHA256SUMS.sig" \
        < "$directory/SHA256SUMS" > /dev/null || fail "SHA256SUMS does not have the release's signature; nothing was installed"
}

# Prints the checksum of standard input. Older versions of macOS have only shasum.
checksum() {
    if command -v sha256sum > /dev/null; then sha256sum; else shasum -a 256; fi | cut -d' ' -f1
}

# Prints the CPU architecture as it appears in the names of the archives.
architecture() {
    uname -m | sed 's/^arm64$/aarch64/'
}

# fetch NAME DESCRIPTION: downloads and verifies the archive NAME.tar.gz, and unpacks its binary as $program.
fetch() {
    need curl curl
    need ssh-keygen openssh-client
    command -v shasum > /dev/null || need sha256sum coreutils
    need tar tar
    need gzip gzip

    # /tmp is often small, or runs no programs.
    directory=$(mktemp -d "${TMPDIR:-/var/tmp}/pontoon-XXXXXX")
    trap 'rm -rf "$directory"' EXIT
    trap 'exit 1' HUP INT TERM

    download SHA256SUMS 1M
    download SHA256SUMS.sig 1M
    verify_checksums

    # The version in the name keeps a mirror from serving an older release.
    expected=$(awk -v file="$1.tar.gz" '$2 == file { print $1 }' "$directory/SHA256SUMS")
    [ -n "$expected" ] || fail "the release has no $2"

    echo "downloading $1" >&2
    download "$1.tar.gz" 1G
    [ "$(checksum < "$directory/$1.tar.gz")" = "$expected" ] || fail "$1.tar.gz has the wrong checksum; nothing was installed"

    tar -xzf "$directory/$1.tar.gz" -C "$directory" "$1/pontoon"
    program=$directory/$1/pontoon
}

install_server() {
    [ "$(uname -s)" = Linux ] || fail "a Pontoon server needs Linux; to install the client, run: sh install.sh --client"
    fetch "pontoon-$version-linux-$(architecture)" "Pontoon $version for $(uname -m)"
    [ -x "$program" ] || fail "no program runs in $directory; set TMPDIR to another directory"

    # With `curl | sh`, standard input is this script. `install` needs the terminal to ask questions.
    if [ ! -t 0 ] && [ ! -f "$0" ] && [ -t 1 ] && (: < /dev/tty) 2> /dev/null; then
        "$program" install "$@" < /dev/tty
    else
        "$program" install "$@"
    fi
}

# Sets $bin to the client's directory.
parse_client_options() {
    prefix=${HOME:+$HOME/.local}
    while [ $# -gt 0 ]; do
        case $1 in
            --client) ;;
            --prefix=*) prefix=${1#*=} ;;
            --prefix)
                [ $# -gt 1 ] || fail "--prefix needs a directory" 2
                shift
                prefix=$1
                ;;
            *) fail "$1 can't be used with --client, which only accepts --prefix DIR" 2 ;;
        esac
        shift
    done
    case $prefix in /*) ;; *) fail "--prefix needs an absolute path, such as /usr/local" 2 ;; esac
    bin=${prefix%/}/bin
}

install_client() {
    parse_client_options "$@"
    case $(uname -s) in
        Linux) system=linux ;;
        Darwin) system=macos ;;
        MINGW* | MSYS* | CYGWIN*) fail "on Windows, download and unpack ${url%/}/pontoon-client-$version-windows-x86_64.zip" ;;
        *) fail "there is no client for $(uname -s)" ;;
    esac

    # Only the server binary has this command. Replacing that binary would break the daemon at its next start.
    if "$bin/pontoon" daemon --help > /dev/null 2>&1; then
        fail "$bin/pontoon is the server binary, which already includes the client; choose another --prefix"
    fi
    { mkdir -p "$bin" && [ -w "$bin" ]; } || fail "cannot write to $bin; use sudo, or choose another --prefix"

    fetch "pontoon-client-$version-$system-$(architecture)" "client $version for $system on $(uname -m)"

    # Renaming leaves a running client intact, and the old client stays if the new one doesn't run.
    new=$bin/.pontoon-$$
    trap 'rm -rf "$directory" "$new"' EXIT
    cp "$program" "$new"
    chmod 755 "$new"
    "$new" --version > /dev/null || fail "the client doesn't run on this computer; nothing was installed"
    mv -f "$new" "$bin/pontoon"

    echo "installed the client $version as $bin/pontoon"
    case :$PATH: in
        *:"$bin":*) ;;
        *) echo "add this line to your shell's profile: export PATH=\"$bin:\$PATH\"" ;;
    esac
    echo "to connect to your server, run: pontoon login root@my-server"
}

main() {
    case $version in @*) fail "this is a template: use the install.sh of a release" ;; esac
    for argument; do
        if [ "$argument" = --client ]; then
            install_client "$@"
            return
        fi
    done
    install_server "$@"
}

# The braces make a script that was cut short do nothing.
{ main "$@"; }

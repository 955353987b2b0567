#!/bin/sh
# Downloads one release of Pontoon, verifies it, and runs `pontoon install` with these arguments.
#
#     sh install.sh                      creates a cluster on this server
#     sh install.sh --join TOKEN@HOST    joins an existing cluster
#
# PONTOON_DOWNLOAD_URL names a mirror, which need not be trusted. `packaging/sign` fills in the release.
set -eu

version='@VERSION@'
url=${PONTOON_DOWNLOAD_URL:-'@URL@'}
key='@KEY@'

fail() {
    echo "error: $1" >&2
    exit 1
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

main() {
    case $version in @*) fail "this is a template: use the install.sh of a release" ;; esac
    [ "$(uname -s)" = Linux ] || fail "Pontoon runs only on Linux"
    need curl curl
    need ssh-keygen openssh-client
    need sha256sum coreutils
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
    name=pontoon-$version-linux-$(uname -m)
    expected=$(awk -v file="$name.tar.gz" '$2 == file { print $1 }' "$directory/SHA256SUMS")
    [ -n "$expected" ] || fail "the release has no Pontoon $version for $(uname -m)"

    echo "downloading $name" >&2
    download "$name.tar.gz" 1G
    [ "$(sha256sum < "$directory/$name.tar.gz" | cut -d' ' -f1)" = "$expected" ] ||
        fail "$name.tar.gz has the wrong checksum; nothing was installed"

    tar -xzf "$directory/$name.tar.gz" -C "$directory" "$name/pontoon"
    [ -x "$directory/$name/pontoon" ] || fail "no program runs in $directory; set TMPDIR to another directory"
    "$directory/$name/pontoon" install "$@"
}

# The braces make a script that was cut short do nothing.
{ main "$@"; }

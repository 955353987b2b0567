# Builds a tagged version for both architectures, signs it, and leaves it as a draft for a maintainer to publish.
# The secret RELEASE_KEY of the environment `release` is a private SSH key without a passphrase.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, order: record }
          # Rust links with GNU ld there, which cannot order functions by name.
          - { runner: ubuntu-24.04-arm, order: none }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The order of the functions is recorded in a cluster, which needs what the tests in ci.yml need.
    container:
      image: rust:1.95-bookworm
      options: --privileged --cgroupns=host --init --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install --yes --no-install-recommends busybox-static iproute2 python3 rpm
      - run: packaging/build --order ${{ matrix.order }} packages
      - run: packaging/client linux packages
      - name: The tag names the version
        run: test -e "packages/pontoon-${GITHUB_REF_NAME#v}-linux-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: packages/pontoon*
          if-no-files-found: error

  clients:
    uses: ./.github/workflows/clients.yml

  draft:
    needs: [build, clients]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: packages
          merge-multiple: true
      - name: Sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          (umask 077 && printenv RELEASE_KEY > "$RUNNER_TEMP/key")
          packaging/sign "$RUNNER_TEMP/key" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" packages
      - name: Upload
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." packages/*

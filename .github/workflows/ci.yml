name: CI

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a commit.
  schedule:
    - cron: "17 5 * * 1"
  # A release waits for these jobs.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # The tests download Debian's packages, and make namespaces, cgroups and overlay mounts as root.
    # /tmp is a volume because an overlay cannot keep its changes on another overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init --volume /tmp
      # Preinstalled SDKs that `.ci/free-disk` may delete.
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/haskell
        - /usr/share/dotnet:/unused/dotnet
        - /usr/share/swift:/unused/swift
        - /opt/hostedtoolcache/CodeQL:/unused/codeql
    env:
      # The compiler's incremental state is most of the build directory, and a runner never reuses it.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/free-disk 20 /unused/*
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup component add clippy rustfmt
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory '*'
      - run: .ci/run
      # The tests run the demo with their own build. This one is a newcomer's, and takes too long for `.ci/run`.
      - run: cargo demo --once

  # A release build takes too long for `.ci/run`, which prints the size of the tests' build.
  # It is packaged, so that a release isn't the first to record the link order and the profile.
  size:
    if: github.event_name != 'schedule' && github.ref_type != 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install --yes --no-install-recommends busybox-static iproute2 python3
      - run: rustup component add llvm-tools
      - run: packaging/build --order record --profile record
      - run: cargo xtask size target/*/release/pontoon | tee -a "$GITHUB_STEP_SUMMARY"
        shell: bash

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
          rust-version: "1.100.1"

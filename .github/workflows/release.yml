# Builds a tagged version, signs it, tests the signed files, and publishes them if every test passes.
# The secret RELEASE_KEY of the environment `release` is a private SSH key without a passphrase.

# Push a `vVERSION` tag to start this workflow. It builds
# and signs the x86-64 and arm64 packages and the clients, and publishes them if these checks pass:
#
# - CI (`.github/workflows/ci.yml`): A Debian container. Runs the linters and all tests,
#   after freeing disk space (`.ci/free-disk`).
# - Deploy smoke test (`packaging/smoke/deploy`): Plain Ubuntu, x86-64 and arm64. Installs
#   the signed server and client, logs in over SSH, deploys an app and changes it.
# - Client smoke test (`packaging/smoke/client.py`): macOS (Apple silicon and Intel) and Windows.
#   Installs the signed client, and checks its help, HTTPS to a mock API, and that it
#   starts `ssh`.
#
# Before the first release, create a GitHub environment named `release`, with a private SSH key in
# the secret `RELEASE_KEY`. To approve each release by hand, add a required reviewer to that
# environment.
#
# No workflow has run on GitHub yet. The smoke tests have only run on x86-64 Debian, with the Linux
# client. To run them yourself, use `cargo xtask lab --namespaces release`. Check changes to the
# workflows with `actionlint`.
#
# The x86-64 binary uses a recorded link order to save memory, and a recorded profile to save CPU
# time. If you add daemon code that most clusters will run, exercise it in the recorded workload
# (`packaging/order/workload.py`). Run `bench/publish` to update the benchmark results.
#
# `packaging/client` builds every client on Linux. `.ci/run` only builds the Linux client, so run
# the script for `macos` and `windows` if you change the client's dependencies or platform-specific
# code. If you have Wine, you can test login, deploy and exec with the Windows client:
#
#     export PONTOON_WINDOWS_CLIENT=$PWD/target/x86_64-pc-windows-gnu/client/pontoon-client.exe
#     cargo xtask test -p pontoon --test it an_invitation_works_through_the_dashboard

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
    timeout-minutes: 150
    # The link order and the profile are recorded in a cluster, which needs what the tests in ci.yml need.
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns=host --init --volume /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: The tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: .ci/free-disk 10
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install --yes --no-install-recommends busybox-static iproute2 python3 rpm
      - run: rustup component add llvm-tools
      - run: packaging/build --order ${{ matrix.order }} --profile ${{ matrix.order }} packages
      - run: packaging/client linux packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: packages/pontoon*
          if-no-files-found: error

  clients:
    uses: ./.github/workflows/clients.yml

  tests:
    uses: ./.github/workflows/ci.yml

  sign:
    needs: [build, clients]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          path: packages
          merge-multiple: true
      - name: Sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          : "${RELEASE_KEY:?add this secret to the environment named release, and run the job again}"
          (umask 077 && printenv RELEASE_KEY > "$RUNNER_TEMP/key")
          packaging/sign "$RUNNER_TEMP/key" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" packages
      - uses: actions/upload-artifact@v4
        with:
          name: signed
          path: packages
          if-no-files-found: error

  # Outside a container, so that Pontoon meets Ubuntu's kernel, systemd, AppArmor and Docker's firewall rules.
  deploy:
    needs: sign
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: signed
          path: packages
      - run: test -x /usr/sbin/sshd || { sudo apt-get update && sudo apt-get install --yes openssh-server; }
      - run: sudo packaging/smoke/deploy packages http://example.com/

  client:
    needs: sign
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: signed
          path: packages
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python packaging/smoke/client.py packages

  publish:
    needs: [tests, deploy, client]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: signed
          path: packages
      - name: Publish
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_PRERELEASE" --notes "See CHANGELOG.md." packages/*

# Builds the clients for macOS and Windows, on Linux: for each change, and for a release.
name: clients

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install --yes --no-install-recommends gcc-mingw-w64-x86-64-win32 python3-venv zip
      - run: python3 -m venv /opt/zig && /opt/zig/bin/pip install ziglang==0.15.2 cargo-zigbuild==0.24.0
      - run: rustup target add aarch64-apple-darwin x86_64-apple-darwin x86_64-pc-windows-gnu
      - run: PATH="/opt/zig/bin:$PATH" packaging/client macos packages
      - run: PATH="/opt/zig/bin:$PATH" packaging/client macos-intel packages
      - run: packaging/client windows packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages-clients
          path: packages/pontoon*
          if-no-files-found: error

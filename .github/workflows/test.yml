name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.95.0-bookworm
      # The tests create network namespaces, and keep their files in /dev/shm.
      options: --privileged --init --shm-size 4g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: ~/.cache/cfgserver
          key: test-${{ hashFiles('Cargo.lock', 'scripts/lib/rocksdb', 'scripts/lib/redis-server', 'tests/clients/**/*lock*') }}
          restore-keys: test-
      - uses: azure/setup-helm@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/test

  # The image has to match `rust-version` in Cargo.toml.
  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: rust:1.88.0-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: grep --line-regexp "rust-version = \"${RUST_VERSION%.*}\"" Cargo.toml
        shell: bash
      - run: apt-get update && apt-get install --yes --no-install-recommends clang libclang-dev
      - run: cargo build --locked

  dependencies:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: 1.95.0
          command: check

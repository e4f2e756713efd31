# Runs the make targets of .ci/run and `make test-oldest-rust`, each in its own job, and
# `make test-full` every night.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: '17 2 * * *'

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(github.event_name == 'schedule' && '["test-full"]' || '["test", "audit", "test-oldest-rust"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.target == 'test-full' && 240 || 90 }}
    container:
      # The tests compare Ringfort with Debian's Redis. io_uring, namespaces and cgroups need privileges.
      image: rust:1.95-bookworm
      options: --privileged --cgroupns=host --sysctl net.ipv6.conf.lo.disable_ipv6=0 --init
    env:
      CARGO_INCREMENTAL: 0
      DEBIAN_FRONTEND: noninteractive
    steps:
      - uses: actions/checkout@v4
        with:
          # `make test-upgrade` builds an earlier revision.
          fetch-depth: 0
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # Caches the dependencies' builds. A change to a lower crate rebuilds most of the workspace anyway.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.target }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest,cargo-deny
      # For Helm, Kubernetes, and the newer Redis and Valkey.
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.target != 'audit'
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/setup-go@v5
        if: matrix.target == 'audit'
        with:
          go-version: stable
          cache: false
      - run: go install github.com/rhysd/actionlint/cmd/actionlint@latest
        if: matrix.target == 'audit'
      - run: make ${{ matrix.target }}

  # Shows what the next change of the Makefile's PINNED_RUST will need.
  newest-rust:
    continue-on-error: true
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:latest
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - run: make lint-rust PINNED_RUST=

  # Its result depends on the date, so `make audit` does not include it.
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny --all-features check advisories

# This workflow has never run: the repository has no home yet. Only actionlint has checked it.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # A test compares this list with `cargo xtask test --list`.
        parts:
          - build tests doctests pages
          - python python-full
          - long
          - speed campaigns
          - incidents
          - mutants
          - sim shuttle
          - released
          - endurance
          - features tls
          - portable
          - rustdoc packages
          - wheel
          - dist
          - setups
          - versions
          - failovers
          - partitions
          - scheduler
          - models
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.15-bookworm
      options: --init --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v4
        with:
          # The part `released` builds the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@master
        with:
          toolchain: "1.100"
          components: clippy, rustfmt
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v2
      - if: matrix.parts == 'versions'
        uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      - if: matrix.parts == 'versions'
        run: apt-get update && apt-get install -y maven
      - run: cargo xtask test --all-setups ${{ matrix.parts }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output ${{ matrix.parts }}
          path: target/test-output

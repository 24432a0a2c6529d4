# This workflow has never run: the repository has no home yet. Only actionlint has checked it.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks build earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: Swatinem/rust-cache@v2
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask test --full
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output
          path: target/test-output

  oldest-rust:
    runs-on: ubuntu-24.04
    container: rust:1.94-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y protobuf-compiler libprotobuf-dev
      - run: cargo check --locked -p leasehold-cli -p leasehold-http --all-features

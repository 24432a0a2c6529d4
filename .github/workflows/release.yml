# This workflow has never run: the repository has no home yet. Only actionlint has checked it.
# It drafts a release for a maintainer to publish. It pushes no crate, no Python package and no image.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  archive:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: python:3.15-bookworm
      options: --init --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@master
        with:
          toolchain: "1.100"
          components: clippy, rustfmt
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: The tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask test dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: |
            target/dist/*.tar.gz
            target/dist/*.whl
            target/dist/SHA256SUMS
          if-no-files-found: error

  draft:
    needs: archive
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*.tar.gz ./*.whl SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

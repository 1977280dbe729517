# Packages for both architectures, with their checksums, in a draft release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        architecture: [x86_64, aarch64]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # A program that is linked on Debian 12 also runs on Ubuntu 22.04.
    container: rust:1.95-bookworm
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - run: rustup component add llvm-tools
    # No cache: a release is built from its sources alone.
    - run: cargo xtask dist --target ${{ matrix.architecture }}-unknown-linux-gnu
    - uses: actions/upload-artifact@v6
      with:
        name: ${{ matrix.architecture }}
        if-no-files-found: error
        path: |
          target/dist*/*.tar.gz
          target/dist*/*.deb
          target/dist*/*.sha256

  # The only job that may write runs no code of the repository or its dependencies.
  upload:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
    - uses: actions/download-artifact@v7
      with: {merge-multiple: true}
    - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." dist*/*
      env:
        GH_REPO: ${{ github.repository }}
        GH_TOKEN: ${{ github.token }}

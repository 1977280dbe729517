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
    # A program that is linked on Debian 12 also runs on RHEL 9 and Ubuntu 22.04.
    container: rust:1.100-bookworm
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - run: cargo xtask dist --check-tag "$GITHUB_REF_NAME"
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

  pod:
    needs: packages
    strategy:
      matrix:
        include:
        - {architecture: x86_64, command: dist --try}
        - {architecture: aarch64, command: aarch64-test}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      # Pods need root, cgroups, and directories that are not on overlayfs.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: actions/download-artifact@v7
      with:
        name: ${{ matrix.architecture }}
        path: built
    - run: cargo xtask ${{ matrix.command }} built/dist*/*.tar.gz

  rhel:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    container: almalinux:9
    steps:
    - run: dnf install --assumeyes findutils gzip tar
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - uses: actions/download-artifact@v7
      with: {name: x86_64, path: built}
    # It fails unless the program starts.
    - run: ./install.sh built/dist*/*.tar.gz

  # The only job that may write runs no code of the repository or its dependencies.
  upload:
    needs: [pod, rhel]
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

# The lints and the quick tier. Runs on main fill the caches.
name: Check

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true

env:
  # In a container, the checkout belongs to another user, and git would refuse to read it.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        command: [lint, test]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # Pods need root, cgroups, and directories that are not on overlayfs.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
    - uses: actions/checkout@v5
      # A test compares the version with that of the parent commit.
      with: {persist-credentials: false, fetch-depth: 2}
    - uses: ./.github/actions/prepare
      with:
        cache: ${{ matrix.command }}
    - run: cargo xtask ${{ matrix.command }}

# Every suite that a release needs. Each has its own job, because a job ends after six hours.
name: Nightly

on:
  schedule:
  - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # In a container, the checkout belongs to another user, and git would refuse to read it.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
    - uses: actions/checkout@v5
      with: {persist-credentials: false}
    - id: list
      # Naming the shell turns on pipefail.
      shell: bash
      run: cargo xtask release-check --list | jq -nRr '"suites=\([inputs])"' >>"$GITHUB_OUTPUT"

  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # Pods need root, cgroups, and directories that are not on overlayfs.
      options: --privileged --init --cgroupns=host --volume /tmp --volume /var/tmp
    steps:
    - uses: actions/checkout@v5
      # Some suites build the latest release from its commit.
      with: {persist-credentials: false, fetch-depth: 0}
    - uses: ./.github/actions/prepare
      with: {cache: test}
    - run: cargo xtask release-check ${{ matrix.suite }}

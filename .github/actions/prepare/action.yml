name: Prepare
description: Provides the toolchains that xtask does not install itself, and restores what it has built before.

inputs:
  cache:
    description: Jobs that build the same things share a name.
    required: true

runs:
  using: composite
  steps:
  # Some tests run `kontiki dev` as an ordinary user, whom Ubuntu's runners forbid user namespaces.
  - shell: bash
    run: |
      switch=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      if [ -e $switch ]; then echo 0 >$switch; fi

  - uses: actions/setup-go@v6
    with: {go-version: "1.27", cache: false}
  - uses: actions/setup-node@v6
    with: {node-version: 26}
  - uses: actions/setup-python@v6
    with: {python-version-file: .python-version}
  - uses: actions/setup-java@v5
    with: {distribution: temurin, java-version: 25}
  - uses: mamba-org/setup-micromamba@v2
    with: {init-shell: none}

  # Without ~/.cache/kontiki/passed, whose records would leave suites out.
  - uses: Swatinem/rust-cache@v2
    with:
      shared-key: ${{ inputs.cache }}
      save-if: ${{ github.event_name == 'push' }}
      cache-directories: |
        ~/.cache/kontiki/bin
        ~/.cache/kontiki/rocksdb

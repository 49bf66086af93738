# Everything that is checked is in .ci/run, so that it can be run anywhere.
name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions: {}
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          # The previous release is built from the history.
          fetch-depth: 0
      - uses: actions/cache@0400d5f644dc74513175e3cd8d07132dd4860809 # v4.2.4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/shoal-ci
          key: cargo-${{ runner.os }}-${{ hashFiles('Cargo.lock', '.ci/*', 'tests/**/*.txt', 'tests/*/package-lock.json') }}
          restore-keys: cargo-${{ runner.os }}-
      # Tests run pods in bubblewrap, which needs user namespaces; Ubuntu 24.04 restricts them.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: bash .ci/run

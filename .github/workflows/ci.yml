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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The previous release is built from the history.
          fetch-depth: 0
      - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/shoal-ci
          key: cargo-${{ runner.os }}-${{ hashFiles('Cargo.lock', '.ci/*', 'tests/**/*.txt', 'tests/*/package-lock.json') }}
          restore-keys: cargo-${{ runner.os }}-
      # Tests run pods in bubblewrap, which needs user namespaces; Ubuntu 24.04 restricts them.
      - run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - run: bash .ci/run

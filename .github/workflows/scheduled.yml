name: Scheduled

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  full:
    name: Full tier (${{ matrix.part }})
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        part:
          - lint
          - docs
          - tests
          - conformance
          - chaos
          - slow
          - timing
          - examples
          - guides
          - features
          - interop
          - mysql
          - current-servers
          - deployments
          - disk
          - portable-clock
          - external-backend
          - other-drivers
          - planted-bugs
          - previous-release
          - compatibility
          - targets
          - install
          - lowest-versions
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The releases are built from history.
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - if: matrix.part == 'current-servers' || matrix.part == 'interop'
        uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      - if: matrix.part == 'interop'
        uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "25"
      - run: scripts/test.sh --full --strict ${{ matrix.part }}

  latest-dependencies:
    name: Latest dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo update
      - run: .ci/run

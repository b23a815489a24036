# Benchmarks stores and tests them under faults on each pull request. Copy this file to
# `.github/workflows/` and `compare.sh` to `scripts/`, or call it from another workflow.
name: Stores

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
    inputs:
      candidates:
        description: Space-separated NAME=URL pairs; the service containers are on localhost
        type: string
      features:
        description: The lockkit backend features that the URLs require
        type: string
        default: redis,postgres
      script:
        description: The path of `compare.sh`
        type: string
        default: scripts/compare.sh
      source:
        description: The path of lockkit's source, for example a submodule
        type: string
        default: vendor/lockkit
      max_regression:
        description: The maximum allowed increase in cost over the main branch
        type: string
        default: 50%

permissions:
  contents: read

jobs:
  compare:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    services:
      redis:
        image: redis:7
        ports: ["6379:6379"]
      postgres:
        image: postgres:16
        env:
          POSTGRES_PASSWORD: locks
        ports: ["5432:5432"]
        options: --health-cmd pg_isready --health-interval 2s --health-retries 30
    env:
      COMPARE: ${{ inputs.script || 'scripts/compare.sh' }}
      FEATURES: cli,${{ inputs.features || 'redis,postgres' }}
      SOURCE: ${{ inputs.source || 'vendor/lockkit' }}
    steps:
      - uses: actions/checkout@v4
        with:
          submodules: true
      # The binary is built again only when its source, its features or the runner's system changes.
      - name: Identify the build of lockkit
        id: build
        run: |
          source=$(git -C "$SOURCE" rev-parse HEAD:./)
          echo "key=lockkit-$ImageOS-$RUNNER_ARCH-$source-${FEATURES//,/+}" >>"$GITHUB_OUTPUT"
      - uses: actions/cache/restore@v4
        id: binary
        with:
          path: ~/.cargo/bin/lockkit
          key: ${{ steps.build.outputs.key }}
      - name: Install the build dependencies of the etcd client
        if: steps.binary.outputs.cache-hit != 'true' && contains(inputs.features, 'etcd')
        run: sudo apt-get update && sudo apt-get install --yes protobuf-compiler libprotobuf-dev
      - name: Build lockkit
        if: steps.binary.outputs.cache-hit != 'true'
        run: cargo install --locked --path "$SOURCE" --features "$FEATURES"
      # Saved now, so that a failed comparison does not discard it.
      - uses: actions/cache/save@v4
        if: steps.binary.outputs.cache-hit != 'true'
        with:
          path: ~/.cargo/bin/lockkit
          key: ${{ steps.build.outputs.key }}
      # Restore the latest report from the main branch.
      - uses: actions/cache/restore@v4
        with:
          path: baseline
          key: lock-baseline-${{ github.run_id }}
          restore-keys: lock-baseline-
      - name: Compare
        env:
          # The main branch produces the baseline, so only pull requests are checked.
          BASELINE: ${{ github.event_name == 'pull_request' && 'baseline/report.json' || '' }}
          MAX_REGRESSION: ${{ inputs.max_regression || '50%' }}
          CANDIDATES: >-
            ${{ inputs.candidates || 'sqlite=sqlite:locks.db redis=redis://localhost
            postgres=postgres://postgres:locks@localhost/postgres' }}
        # `--faults` takes about a minute per store, and fails the job if a store violates its
        # guarantees or is less safe than in the baseline.
        # $CANDIDATES is unquoted, so that each URL becomes a separate argument.
        run: '"$COMPARE" --faults $CANDIDATES'
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: lock-report
          path: lock-report
      - name: Keep as the new baseline
        if: github.ref == 'refs/heads/main'
        run: mkdir -p baseline && cp lock-report/report.json baseline/
      - uses: actions/cache/save@v4
        if: github.ref == 'refs/heads/main'
        with:
          path: baseline
          key: lock-baseline-${{ github.run_id }}

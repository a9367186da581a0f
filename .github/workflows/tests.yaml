# The gate for each change. The workflows `nightly` and `release` call this one for `tests/run all`.
name: tests
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      tier:
        type: string
        required: true
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - id: list
        env:
          TIER: ${{ inputs.tier }}
        run: echo "jobs=$(tests/run ${TIER:+"$TIER"} --list | jq -cRn '[inputs]')" >>"$GITHUB_OUTPUT"
  test:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/run
        with:
          arguments: ${{ inputs.tier }} ${{ matrix.job }}
  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          rust: "1.88"
          cache: oldest-rust
      - run: cargo check --locked --workspace --all-targets
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: arm64
      - run: deploy/local/install python && tests/servers hive
      - run: cargo test --locked --workspace --lib
      - run: "cargo test --locked --workspace --test hive -- failover:: switchover:: volumes::"
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      # The runner has Docker, kind, kubectl and Helm.
      - name: Build the image and start kind, with the first commands of the README
        run: awk '/^```sh machine/ { found = 1; next } found && /^```/ { exit } found' README.md | bash -ex
        env:
          KUBECONFIG: ${{ runner.temp }}/kubeconfig
      - name: Install a hive as the README says
        run: tests/kubernetes/run --kubeconfig "$RUNNER_TEMP/kubeconfig" readme

# The gate for each change, and the search for new faults each night and before a release. CONTRIBUTING.md describes both.
name: tests
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  # Both run the search.
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # Each night, a second job runs the steps with client libraries against the newest releases of these.
        libraries: ${{ fromJSON(github.event_name == 'schedule' && '["pinned", "newest"]' || '["pinned"]') }}
    env:
      NEWEST: ${{ matrix.libraries == 'newest' && '1' || '' }}
      # A tag only comes from the workflow `release`.
      SCOPE: ${{ (github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'all' || '' }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          # The search builds the latest release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Install micromamba and nextest
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge \
            micromamba cargo-nextest
          sudo ln -s "$RUNNER_TEMP"/tools/bin/{micromamba,cargo-nextest} /usr/local/bin
      # Containers and network namespaces need root.
      - name: Run the tests
        run: |
          sudo git config --system safe.directory "$PWD"
          sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "HIVE_CLIENTS_NEWEST=$NEWEST" \
            .ci/run ${SCOPE:+"$SCOPE"} ${NEWEST:+install build image clients redis_cluster}

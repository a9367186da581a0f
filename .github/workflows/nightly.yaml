# What is too slow for each change, or does not depend on the code alone.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    uses: ./.github/workflows/tests.yaml
    with:
      tier: all
  search:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/run
        with:
          arguments: search 60
  newest-clients:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      HIVE_CLIENTS_NEWEST: "1"
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/run
        with:
          arguments: all clients redis_cluster

#!/usr/bin/env bash
# Usage: source tests/testbed/skip.sh NAME, and then: COMMAND || skip REASON
suite=$1

# Only the exit code 77 says that this machine cannot do something. Any other failure must not pass for a skip.
skip() { # REASON [EXIT-CODE]
    local status=${2:-$?}
    ((status != 77)) || echo "==== SKIPPED: $suite: $1"
    exit "$status"
}

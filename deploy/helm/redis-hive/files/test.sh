#!/bin/sh
# Writes a key through the write Service and reads it through the read Service.
#
# WRITE_AT, READ_AT  where they are, HOST:PORT; no READ_AT: there is no read Service
# SHARDS             the number of shards of a cluster, which all get keys; empty: this is a hive
# PASSWORD_FILE      its first line is the password; empty: none is asked for
# TLS_DIR            where ca.crt, tls.crt and tls.key are; empty: no TLS
# TLS_NAME           the name in the certificates
# RETRY_SECONDS      for how long each command is repeated (30)
set -eu
# As the first process of a container, a shell ignores these signals unless it has a trap.
trap 'exit 1' TERM INT

key="redis-hive-test:$(hostname):$$"

cli=$(command -v redis-cli || command -v valkey-cli)
if [ -n "${PASSWORD_FILE-}" ]; then
    # A last line without an end is a line too. Lines end with LF or CRLF, or with CR in a file without LF.
    if IFS= read -r REDISCLI_AUTH <"$PASSWORD_FILE"; then
        REDISCLI_AUTH=${REDISCLI_AUTH%"$(printf '\r')"}
    else
        REDISCLI_AUTH=${REDISCLI_AUTH%%"$(printf '\r')"*}
    fi
    REDISCLI_AUTH=${REDISCLI_AUTH#"$(printf '\357\273\277')"}
    export REDISCLI_AUTH
fi
set --
if [ -n "${TLS_DIR-}" ]; then
    set -- --tls --sni "$TLS_NAME" --cacert "$TLS_DIR/ca.crt" --cert "$TLS_DIR/tls.crt" --key "$TLS_DIR/tls.key"
fi

# Until a command is answered so. A network plugin may reject a new pod for its first seconds, or drop its packets.
expect() { # ANSWER ADDRESS WORDS...
    answer=$1 address=$2
    shift 2
    deadline=$(($(date +%s) + ${RETRY_SECONDS-30}))
    while :; do
        given=$(timeout 10 "$cli" -h "${address%:*}" -p "${address##*:}" "$@" 2>&1) || true
        [ "$given" != "$answer" ] || return 0
        [ "$(date +%s)" -lt "$deadline" ] || break
        sleep 1
    done
    echo "$address answers '$given' instead of '$answer'" >&2
    return 1
}

if [ -n "${SHARDS-}" ]; then
    # These hash tags reach every shard, for each number of shards.
    for tag in $(seq $((SHARDS * 8))); do
        expect OK "$WRITE_AT" "$@" -c SET "{$tag}$key" here EX 60
        expect here "$WRITE_AT" "$@" -c GET "{$tag}$key"
    done
    echo "written and read in $SHARDS shards through $WRITE_AT"
    exit
fi
expect OK "$WRITE_AT" "$@" SET "$key" here EX 60
echo "written through $WRITE_AT"
if [ -n "${READ_AT-}" ]; then
    expect here "$READ_AT" "$@" GET "$key"
    echo "read through $READ_AT"
fi

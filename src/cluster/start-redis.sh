#!/bin/sh
# Starts Redis or Valkey as a closed node of a cluster: it listens on a port that only its sidecar knows, and cannot be
# elected. `redis-hive cluster` opens it when that is safe. No secret is ever an argument or in a file of the container.
#
# HIVE_NAME, HIVE_SHARD, HIVE_ADVERTISE or POD_IP    as the sidecar has them; required
# HIVE_SIDE_PORT, HIVE_REDIS_USERNAME                as the sidecar has them
# HIVE_REDIS_CA, HIVE_REDIS_CERT, HIVE_REDIS_KEY     with HIVE_REDIS_TLS=true: TLS for clients, replication and the bus
# REDIS_PORT           the port of --redis
# REDIS_SERVER         the program; empty: redis-server or valkey-server
# REDIS_CONF_DIR       more settings, *.conf. They cannot undo what the sidecar relies on
# REDIS_PASSWORD_FILE  passwords, one a line: the first is used, all are accepted; empty: none is asked for
# REDIS_DATA           the working directory of Redis
# REDIS_APPENDFSYNC    everysec or always keeps the data and the node's ID in REDIS_DATA; empty starts a new, empty node
# REDIS_RESTORE_FROM   the directory of a backup, or the RDB file of a hive, which a new volume begins with. It needs
#                      HIVE_SHARDS or HIVE_SHARDS_FILE. Only the first node of a shard may load it: that is a node
#                      without HIVE_POD_NAME, or with one that ends in -0
set -eu
umask 077

fail() {
    echo "start-redis: $1" >&2
    exit 64
}

name=${HIVE_NAME-}
shard=${HIVE_SHARD-}
ip=${HIVE_ADVERTISE:-${POD_IP-}}
data=${REDIS_DATA:-/data}
conf_dir=${REDIS_CONF_DIR-/etc/redis-hive}
password_file=${REDIS_PASSWORD_FILE-}
username=${HIVE_REDIS_USERNAME-}
appendfsync=${REDIS_APPENDFSYNC-}
restore_from=${REDIS_RESTORE_FROM-}
program=${REDIS_SERVER:-$(command -v redis-server || command -v valkey-server)} ||
    fail "neither redis-server nor valkey-server is here"

case $name in '' | *[!A-Za-z0-9._-]*) fail "HIVE_NAME is '$name': give letters, digits, dots, dashes or underscores" ;; esac
case $shard in '' | *[!0-9]* | 0?* | ???*) fail "HIVE_SHARD is '$shard': give the number of the shard, from 0" ;; esac
case $appendfsync in '' | everysec | always) ;; *) fail "REDIS_APPENDFSYNC is '$appendfsync': give everysec or always" ;; esac
case $("$program" --version) in *' v='[1-6].*) fail "$program is too old: use Redis 7.0 or later, or Valkey" ;; esac
[ -n "$ip" ] || fail "set HIVE_ADVERTISE or POD_IP to the address at which other nodes reach this one"
[ -w "$data/." ] || fail "$data is not a directory that this user may write to: mount a volume there"
[ -z "$restore_from" ] || [ -n "$appendfsync" ] || fail "REDIS_RESTORE_FROM needs a volume: set REDIS_APPENDFSYNC"

# The sidecar derives the same values from the name.
hash=$(printf '%s' "$name" | sha1sum | cut -c 1-8)
bus_port=$((16384 + 0x${hash%????} % 16384))
id_prefix=$(printf '%04x' "$shard")$hash
replication_user=$name-shard-$shard

# A value as Redis reads it between double quotes.
quoted() { printf '%s' "$1" | sed 's/[\\"]/\\&/g'; }

# Sets `first` and, as words of an ACL rule, `accepted`. A replica only logs in if it has some password.
read_passwords() {
    first=none
    accepted=nopass
    [ -n "$password_file" ] || return 0
    [ -r "$password_file" ] || fail "$password_file cannot be read: mount the password there"
    [ -z "$(tr -cd '\000\376\377' <"$password_file" | tr '\000' 0)" ] || fail "$password_file is not UTF-8: save it as UTF-8"
    lines=$(sed -e "1s/^$(printf '\357\273\277')//" -e "s/$(printf '\r')\$//" -e 's/[\\"]/\\&/g' "$password_file")
    first=$(printf '%s\n' "$lines" | sed -n 1p)
    [ -n "$first" ] || fail "the first line of $password_file is empty: it holds no password"
    accepted=$(printf '%s\n' "$lines" | sed -e '1!{/^[[:blank:]]*$/d;}' -e 's/.*/">&"/' | tr '\n' ' ')
}

# The lines of the settings, without quotes. The last line of a file may have no end.
setting_lines() {
    for file in "$conf_dir"/*.conf; do
        [ ! -f "$file" ] || { tr -d "\"'\r" <"$file" && echo; }
    done
}

# Unless the settings define exactly this user, it needs the password. Redis ignores the case of settings, not of names.
defines_default_user() { setting_lines | grep -Eq '^[[:blank:]]*[Uu][Ss][Ee][Rr][[:blank:]]+default([[:blank:]]|$)'; }

has_aof() { [ -e "$data/appendonly.aof" ] || [ -n "$(ls "$data/appendonlydir" 2>/dev/null)" ]; }

# Refuses the files of anything but this shard. Each of them may be the only copy of some data.
check_volume() {
    cure="mount the volume of this node, or an empty one"
    if [ -e "$data/nodes.conf" ]; then
        id=$(sed -n 's/^\([0-9a-f]\{40\}\) [^ ]* myself.*/\1/p' "$data/nodes.conf")
        case $id in
        "$id_prefix"*) ;;
        '') fail "$data/nodes.conf is damaged: $cure" ;;
        ????"$hash"*) fail "$data belongs to shard $((0x$(echo "$id" | cut -c 1-4))), not to shard $shard: $cure" ;;
        *) fail "$data belongs to another cluster than $name: $cure" ;;
        esac
        [ -n "$appendfsync" ] || ! has_aof || fail "$data has an AOF, but this node would start empty: set REDIS_APPENDFSYNC"
    elif [ ! -e "$data/nodes.conf.new" ] && { has_aof || [ -e "$data/dump.rdb" ]; }; then
        fail "$data has data but no nodes.conf, so it is not from this cluster: $cure"
    fi
}

# Redis takes an RDB file under this name for the beginning of its AOF, and claims the slots of the keys.
restore() {
    case ${HIVE_POD_NAME:--0} in *-0) ;; *) return 0 ;; esac
    if [ -f "$restore_from" ]; then
        [ "$shard" -eq 0 ] || return 0
        file=$restore_from
    else
        set -- "$restore_from"/shard-0-of-*.rdb
        [ -f "$1" ] || fail "REDIS_RESTORE_FROM: $restore_from is neither the directory of a backup nor a file"
        count=${1##*-of-}
        count=${count%.rdb}
        shards=${HIVE_SHARDS:-$(cat "${HIVE_SHARDS_FILE:?}")}
        [ "$count" -le "$shards" ] || fail "$restore_from has $count shards: start the cluster with as many, not with $shards"
        [ "$shard" -lt "$count" ] || return 0
        file=$restore_from/shard-$shard-of-$count.rdb
    fi
    [ "$(head -c 5 "$file")" = REDIS ] || [ "$(head -c 6 "$file")" = VALKEY ] || fail "$file is missing, or is no RDB file"
    cp -- "$file" "$data/appendonly.aof" || fail "$file cannot be copied to $data"
    sync "$data/appendonly.aof"
}

# The draft marks a restore that is not complete. Without a shard-id, CLUSTER SHARDS of Valkey is empty.
create_node() {
    id=$id_prefix$(od -An -N14 -tx1 /dev/urandom | tr -d ' \n')
    printf '%s :0@0,,shard-id=%s myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n' "$id" "$id" \
        >"$data/nodes.conf.new"
    rm -f -- "$data/appendonly.aof"
    [ -z "$restore_from" ] || restore
    mv -- "$data/nodes.conf.new" "$data/nodes.conf"
}

settings() {
    # Defaults, which the files may change.
    printf '%s\n' 'cluster-node-timeout 5000' 'repl-backlog-size 16mb'
    for file in "$conf_dir"/*.conf; do
        [ ! -f "$file" ] || printf 'include "%s"\n' "$file"
    done
    if [ "${HIVE_REDIS_TLS:-false}" = true ]; then
        printf '%s\n' 'port 0' "tls-port ${HIVE_SIDE_PORT:-6378}" "cluster-announce-tls-port ${REDIS_PORT:-6379}" \
            'tls-cluster yes' 'tls-replication yes' "tls-ca-cert-file \"${HIVE_REDIS_CA-}\"" \
            "tls-cert-file \"${HIVE_REDIS_CERT-}\"" "tls-key-file \"${HIVE_REDIS_KEY-}\""
    else
        printf '%s\n' "port ${HIVE_SIDE_PORT:-6378}" "cluster-announce-port ${REDIS_PORT:-6379}"
    fi
    if [ -n "$appendfsync" ]; then
        printf '%s\n' 'appendonly yes' "appendfsync $appendfsync" 'no-appendfsync-on-rewrite no' 'aof-load-truncated yes'
    else
        echo 'appendonly no'
    fi
    printf '%s\n' \
        'cluster-enabled yes' \
        'cluster-config-file nodes.conf' \
        "cluster-port $bus_port" \
        "cluster-announce-bus-port $bus_port" \
        "cluster-announce-ip $ip" \
        "replica-announce-ip $ip" \
        "replica-announce-port ${REDIS_PORT:-6379}" \
        'cluster-require-full-coverage no' \
        'cluster-allow-replica-migration no' \
        'cluster-replica-validity-factor 5' \
        'cluster-replica-no-failover yes' \
        'repl-ping-replica-period 1' \
        'repl-diskless-sync yes' \
        'repl-diskless-sync-delay 0' \
        'repl-diskless-load disabled' \
        'save ""' \
        'dbfilename full-sync.rdb' \
        'appendfilename appendonly.aof' \
        'appenddirname appendonlydir' \
        'protected-mode no' \
        'daemonize no' \
        "dir \"$data\"" \
        "masteruser $replication_user" \
        "masterauth \"$first\"" \
        "user $replication_user on $accepted +psync +sync +replconf +ping"
    [ -z "$username" ] || printf 'user "%s" on %s %s\n' "$(quoted "$username")" "$accepted" \
        '+info +cluster +config|get +config|set +client|setname +client|list +acl +flushall +psync +sync +replconf'
    defines_default_user || printf 'user default on %s ~* &* +@all\n' "$accepted"
}

! setting_lines | grep -Eiq '^[[:blank:]]*(aclfile|requirepass|replicaof|slaveof|rename-command)[[:blank:]]' ||
    fail "$conf_dir must not set aclfile, requirepass, replicaof or rename-command: use REDIS_PASSWORD_FILE and --users-file"
read_passwords
if [ -n "$appendfsync" ]; then
    # A pod that was deleted by force still runs while its successor starts. Redis inherits the lock.
    exec 9>>"$data/redis.lock"
    flock 9
fi
check_volume
if [ -z "$appendfsync" ] || [ ! -e "$data/nodes.conf" ]; then
    create_node
fi
rm -f -- "$data/full-sync.rdb" "$data"/temp-*.rdb "$data/.settings"
# A pipe with a name: this process writes it and becomes the reader, so none stays behind.
mkfifo "$data/.settings"
exec 3<>"$data/.settings"
exec 4<"$data/.settings"
rm -f -- "$data/.settings"
settings >&3
exec 3>&- "$program" - <&4 4<&-

#!/bin/sh
# Starts Redis or Valkey so that it can never be a master by accident. The sidecar beside it decides what it becomes.
# - A node of a hive starts detached, and empty or with its AOF.
# - With HIVE_SHARD, a node of a cluster starts closed: it listens on a port that only its sidecar knows, and cannot be
#   elected. `redis-hive cluster` opens it when that is safe.
# The configuration goes in on standard input, so that no secret is ever an argument or in a file of the container.
#
# REDIS_CONF_DIR       more settings, *.conf, by name; in a hive redis.conf is the first. All of them are read
#                      before what follows here, so that they cannot undo it. `dir` and `logfile` have no effect
# REDIS_PASSWORD_FILE  passwords, one a line: the first is used, all are accepted; empty: none is asked for
# HIVE_REDIS_USERNAME  the ACL user as which the sidecar logs in, made here; empty or default: the default one
# HIVE_REDIS_MEMORY_LIMIT  the memory limit of this container, such as 1073741824 or 1GiB, from which the limit for the
#                      buffers of clients is derived; empty or 0: clients have no limit
# REDIS_DATA           the working directory of Redis
# REDIS_APPENDFSYNC    everysec or always; always in the settings wins. In a cluster it keeps the data and the node's ID
#                      in REDIS_DATA, and empty starts a new, empty node. Empty in a hive: as in the settings, else everysec
# REDIS_MODULES        the folders, separated by colons, whose modules (*.so) are loaded, as the official images of Redis and
#                      valkey-bundle do; empty: none
# REDIS_EXPORTER_LOGIN_FILE  where the password of a user for redis_exporter is written, as JSON; empty: there is no such user
#
# Only for a hive:
# HIVE_PERSISTENCE     as the sidecar has it: aof keeps the data in REDIS_DATA; off or empty starts without data
#
# Only for a cluster:
# HIVE_NAME, HIVE_SHARD, HIVE_ADVERTISE or POD_IP    as the sidecar has them; required
# HIVE_SIDE_PORT, HIVE_ANNOUNCE_HOSTNAME             as the sidecar has them
# HIVE_REDIS_CA, HIVE_REDIS_CERT, HIVE_REDIS_KEY     with HIVE_REDIS_TLS=true: TLS for clients, replication and the bus
# REDIS_PORT           the port of --redis
# REDIS_ANNOUNCE_PORT  the port at which clients reach this node under that name, with Valkey 9; empty: REDIS_PORT
# REDIS_SERVER         the program; empty: redis-server or valkey-server
# REDIS_RESTORE_FROM   the directory of a backup, or the RDB file of a hive, which a new volume begins with. It needs
#                      HIVE_SHARDS or HIVE_SHARDS_FILE. Only the first node of a shard may load it: that is a node
#                      without HIVE_POD_NAME, or with one that ends in -0
set -eu
umask 077

carriage_return=$(printf '\r')
byte_order_mark=$(printf '\357\273\277')
line_end='
'
# With a volume: the file in which the sidecar finds what it has to report or to undo.
notes=
# The process for which this script waits.
child=

# As the first process of a container, a shell ignores these signals unless it has a trap.
trap '[ -z "$child" ] || kill -KILL "$child" 2>/dev/null; exit 1' TERM INT

warn() { printf 'start-redis: %s\n' "$1" >&2; }

# A full disk must not keep Redis from starting.
note() { # KIND [TEXT]
    [ -z "$notes" ] || (umask 027 && printf '%s %s\n' "$1" "${2-}" >>"$notes") 2>/dev/null || true
}

fail() {
    warn "$1"
    [ -z "$notes" ] || rm -f -- "$notes" 2>/dev/null || true
    note failed "$1"
    exit 64
}

# Leaves no note, because the files are not this node's to change.
fail_untouched() {
    notes=
    fail "$1"
}

is_cluster() { [ -n "${HIVE_SHARD+set}" ]; }

# Stops a hive. Earlier versions started a cluster with this fault, and an update must not stop it.
fail_hive() { if is_cluster; then warn "$1"; else fail "$1"; fi; }

# A file of variables that was saved on Windows leaves a carriage return at the end of each value.
for name in REDIS_CONF_DIR REDIS_PASSWORD_FILE HIVE_REDIS_USERNAME HIVE_REDIS_MEMORY_LIMIT REDIS_EXPORTER_LOGIN_FILE REDIS_DATA \
    HIVE_PERSISTENCE REDIS_APPENDFSYNC REDIS_MODULES ${HIVE_SHARD+HIVE_NAME HIVE_SHARD HIVE_SHARDS HIVE_SHARDS_FILE \
    HIVE_ADVERTISE POD_IP HIVE_POD_NAME HIVE_SIDE_PORT HIVE_REDIS_TLS HIVE_REDIS_CA HIVE_REDIS_CERT HIVE_REDIS_KEY \
    HIVE_ANNOUNCE_HOSTNAME REDIS_ANNOUNCE_PORT REDIS_PORT REDIS_SERVER REDIS_RESTORE_FROM}; do
    eval "value=\${$name-}"
    # shellcheck disable=SC2154
    case $value in
    *["$carriage_return$line_end"]*[!"$carriage_return$line_end"]*) fail "$name has a line end in its value: remove it" ;;
    *["$carriage_return$line_end"]) eval "$name=\${value%%[\$carriage_return\$line_end]*}" ;;
    esac
done

conf_dir=${REDIS_CONF_DIR-/etc/redis-hive}
password_file=${REDIS_PASSWORD_FILE-}
username=${HIVE_REDIS_USERNAME-}
# Applications log in as this user too, so it must not be made with the few rights of a sidecar.
[ "$username" != default ] || username=
data=${REDIS_DATA:-/data}
record=$data/redis-hive.record
nodes=$data/nodes.conf
aof_name=appendonly.aof
aof_dir=$data/appendonlydir
aof=$aof_dir/$aof_name
persistence=${HIVE_PERSISTENCE:-off}
modules_dirs=${REDIS_MODULES-/usr/local/lib/redis/modules:/usr/lib/valkey}
# The most passwords that the hive takes.
passwords_max=4
# The most characters of files that Redis does not read itself. A pipe holds 64 KiB.
passed_max=32000
passed=0
# The most bytes of an AOF without data, as Redis writes it at its first start.
empty_base_max=256
# The most tenths of a second for a trial load of the AOF, because a probe of a hive waits for the port.
polls_max=200
# What the user of the hive may do: docs/reference/redis.md.
rights='-@all +info +replicaof +config|get +config|set +client|setname +client|no-evict +client|list +client|pause +client|unpause +client|kill +shutdown +psync +sync +replconf +acl|users +acl|list +acl|setuser +acl|deluser +@pubsub resetchannels &redis-hive:*'
cluster_rights='+info +cluster +config|get +config|set +client|setname +client|no-evict +client|list +client|kill +shutdown +acl +flushall +function +psync +sync +replconf +readonly +xread %R~redis-hive:*'
# What redis_exporter runs, also with its options for keys, clients and scripts.
exporter_rights='~* -@all +@read +ping +select +info +config|get +client|setname +client|list +slowlog +latency +eval +evalsha'
exporter_file=${REDIS_EXPORTER_LOGIN_FILE-}
mib=1048576
# The default of a cluster.
node_timeout='cluster-node-timeout 5000'
# The line of settings, or of a file of users, that defines the user default.
quote="[\"']\{0,1\}"
default_user="^[[:blank:]]*${quote}[Uu][Ss][Ee][Rr]${quote}[[:blank:]]\{1,\}${quote}default$quote\([[:space:]].*\)\{0,1\}\$"
# What is appended to that line in the settings, as a replacement of sed.
lent_rights=
# Set if Redis must not rewrite the AOF that it loads.
rewrite_min_size=
# A line that precedes the settings of the user, so that they can change it.
bus_default=

# Calls this with each file of settings, in the order in which Redis reads them.
each_conf() { # COMMAND...
    first_conf=$conf_dir/redis.conf
    ! is_cluster || first_conf=
    [ ! -f "$first_conf" ] || "$@" "$first_conf"
    for conf in "$conf_dir"/*.conf; do
        [ "$conf" = "$first_conf" ] || [ ! -f "$conf" ] || "$@" "$conf"
    done
}

# A file without the mark that editors of Windows write before it, and without the settings that belong to the
# container. Their lines stay, so that Redis names the right one in an error.
settings_in() { # FILE
    sed -e "1s/^$byte_order_mark//" -e "s/^[[:blank:]]*[\"']\{0,1\}[Dd][Ii][Rr][\"']\{0,1\}[[:blank:]].*//" \
        -e "s/^[[:blank:]]*[\"']\{0,1\}[Ll][Oo][Gg][Ff][Ii][Ll][Ee][\"']\{0,1\}[[:blank:]].*//" \
        -e "s/$default_user/&$lent_rights/" "$1"
    # The last line may have no end.
    echo
}

# The lines of a file without quotes and comments.
lines_in() { # FILE
    sed -e "1s/^$byte_order_mark//" -e 's/^[[:blank:]]*#.*//' "$1" | tr -d "\"'\r"
    echo
}

# Redis reads a file itself where it can. It judges `dir` and `logfile` while it reads them, so nothing could undo them.
pass_on() { # FILE
    kept=$(settings_in "$1")
    if [ "$kept" = "$(sed '' "$1")" ]; then
        printf 'include "%s"\n' "$1"
        return 0
    fi
    kept=$(printf '%s\n' "$kept" | sed 's/^[[:blank:]]*#.*//')
    # Redis reads a longer one itself, and refuses it unless these settings suit the container.
    if [ $((passed + ${#kept})) -gt "$passed_max" ]; then
        printf 'include "%s"\n' "$1"
        return 0
    fi
    passed=$((passed + ${#kept}))
    printf '%s\n' "$kept"
}

# The settings in a file, one a line as "NAME FIRST-ARGUMENT": small letters, without quotes.
names_in() { # FILE
    lines_in "$1" | tr '[:upper:]' '[:lower:]' | while read -r name first _; do
        case $name in
        '') continue ;;
        slave*) name=replica${name#slave} ;;
        esac
        printf '%s %s\n' "$name" "$first"
    done
}

# The arguments of a setting as the files have it; Redis takes the last one. Empty: it is not set.
arguments_of() { # NAME, as a pattern for either case
    each_conf lines_in | sed -n "s/^[[:blank:]]*$1[[:blank:]]\{1,\}//p" | {
        last=
        while read -r arguments; do last=$arguments; done
        printf '%s\n' "$last"
    }
}

# Refuses what would keep the sidecar from controlling Redis. What a file includes is not looked at.
check() { # FILE
    names_in "$1" | while read -r name first; do
        case ${HIVE_SHARD+cluster}:$name in
        *:include) fail_hive "$1 includes $first: put that file into $conf_dir, which is read as a whole" ;;
        cluster:aclfile | cluster:requirepass | cluster:replicaof | cluster:rename-command)
            fail "$conf_dir must not set aclfile, requirepass, replicaof or rename-command: use REDIS_PASSWORD_FILE and --users-file"
            ;;
        cluster:cluster-announce-client-ipv[46])
            fail "$1 sets $name, with which the cluster never forms: remove it, and set HIVE_ANNOUNCE_HOSTNAME"
            ;;
        :rename-command)
            case $first in
            acl | auth | client | config | hello | info | ping | psync | replconf | replicaof | role | script | slaveof)
                fail "$1 renames $first, which the hive needs; take the right from users by ACL instead"
                ;;
            esac
            ;;
        esac
    done
}

# A value as Redis reads it between double quotes.
quoted() { printf '%s' "$1" | sed 's/[\\"]/\\&/g'; }

# The hive reads its file by the same rules. Sets `first` and, as words of an ACL rule, `accepted`.
read_passwords() {
    accepted=
    marked=
    count=0
    lines=0
    [ -r "$password_file" ] || fail "$password_file cannot be read: mount the password there"
    # UTF-8 has none of these bytes, UTF-16 with Latin letters has many.
    [ -z "$(tr -cd '\000\376\377' <"$password_file" | tr '\000' 0)" ] ||
        fail "$password_file holds a password in UTF-16, as editors of Windows save it: save it as UTF-8"
    while IFS= read -r line; do
        take "${line%"$carriage_return"}"
    done <"$password_file"
    # What follows the last end of a line.
    [ -z "$line" ] || take "$line"
    [ "$count" -gt 0 ] || fail "$password_file holds no password"
    [ "$count" -le "$passwords_max" ] || fail_hive "$password_file holds more than $passwords_max passwords"
    # Nodes of earlier versions take the mark for a part of the password.
    [ -z "$marked" ] || accept "$marked"
    take_without_carriage_returns "${line#"$byte_order_mark"}"
}

# A carriage return ends the last line, and every line of a file without a line feed. Nodes of earlier versions take it
# for a part of the password, so that form stays the first one, with which Redis logs in to them.
take_without_carriage_returns() { # WHAT FOLLOWS THE LAST LINE FEED
    rest=${1%"$carriage_return"}
    if [ "$lines" -eq 1 ] && [ "$rest" != "${rest#*"$carriage_return"}" ]; then
        unsplit=$rest$carriage_return
        while [ -n "$unsplit" ]; do
            take "${unsplit%%"$carriage_return"*}"
            unsplit=${unsplit#*"$carriage_return"}
        done
    fi
    [ "$rest" = "$1" ] || take "$rest"
}

take() { # LINE
    lines=$((lines + 1))
    if [ "$lines" -eq 1 ] && [ "${1#"$byte_order_mark"}" != "$1" ]; then
        marked=$1
        set -- "${1#"$byte_order_mark"}"
    fi
    if [ -z "$1" ]; then
        [ "$lines" -gt 1 ] || fail "the first line of $password_file is empty: it holds no password"
        return 0
    fi
    case $lines:$1 in
    # Further down a line of blanks is a slip, and would let everybody in.
    1:* | *:*[![:space:]]*) accept "$1" ;;
    esac
}

accept() { # PASSWORD
    word=$(quoted "$1")
    [ "$count" -gt 0 ] || first=$word
    accepted="$accepted \">$word\""
    count=$((count + 1))
}

# Whether a file sets this to that, both in small letters.
is_set() { # NAME FIRST-ARGUMENT
    case $names in
    *"$line_end$1 $2$line_end"*) return 0 ;;
    *) return 1 ;;
    esac
}

# Sets `value` to the first argument of a setting, in small letters. Fails if no file has the setting.
find_setting() { # NAME
    case $names in
    *"$line_end$1 "*) value=${names##*"$line_end$1 "} && value=${value%%"$line_end"*} ;;
    *) value= && return 1 ;;
    esac
}

# Sets `bytes` to a size of the settings, 0 if it is not set. Fails for a spelling that is left to Redis to judge.
find_size() { # NAME
    bytes=0
    ! find_setting "$1" || parse_size "$value"
}

# Sets `bytes` to a size in the units of Redis.
parse_size() { # SIZE, in small letters
    number=${1%%[!0-9]*}
    case $number:${1#"$number"} in
    :* | 0?*:*) return 1 ;;
    *: | *:b) bytes=$number ;;
    *:k) bytes=$((number * 1000)) ;;
    *:kb) bytes=$((number * 1024)) ;;
    *:m) bytes=$((number * 1000000)) ;;
    *:mb) bytes=$((number * mib)) ;;
    *:g) bytes=$((number * 1000000000)) ;;
    *:gb) bytes=$((number * 1024 * mib)) ;;
    *) return 1 ;;
    esac
}

# With the 1 MB that Redis keeps by default, a link that breaks during a burst of writes needs a full sync. The backlog
# counts toward maxmemory, so that grows by as much: the data keeps its room.
backlog_settings() {
    ! find_setting repl-backlog-size || return 0
    backlog=$((maxmemory == 0 ? 16 * mib : maxmemory > 4096 * mib ? 256 * mib : maxmemory / 16))
    [ "$backlog" -gt "$mib" ] || return 0
    echo "repl-backlog-size $backlog"
    [ "$maxmemory" -gt 0 ] || return 0
    warn "repl-backlog-size is not set: it becomes $backlog bytes, which are added to maxmemory"
    maxmemory=$((maxmemory + backlog))
    echo "maxmemory $maxmemory"
}

# Unless Redis disconnects clients whose buffers grow, they take it past the limit of its container, and then follow each
# failover to the next server. Redis checks maxmemory-clients only between commands, so the reply that it is building needs
# a limit of its own. Each of the two gets half of the room above maxmemory.
client_settings() {
    # The variable has the units of the sidecar, whose MB and MiB are m and mb for Redis.
    limit=$(printf '%s' "${HIVE_REDIS_MEMORY_LIMIT:-0}" | tr '[:upper:]' '[:lower:]' | sed -e 's/ //g' -e 's/b$//' -e 's/i$/b/')
    [ "$limit" != 0 ] && has_client_eviction && ! find_setting maxmemory-clients || return 0
    if ! parse_size "$limit" || [ "$bytes" -le "$maxmemory" ]; then
        warn "the buffers of clients have no limit, because HIVE_REDIS_MEMORY_LIMIT is '$HIVE_REDIS_MEMORY_LIMIT': give the memory limit of this container as a whole number above maxmemory, such as 1536MiB"
        return 0
    fi
    share=$((maxmemory == 0 ? bytes / 4 : (bytes - maxmemory) / 2))
    # A maxmemory close to the limit must not disconnect ordinary clients.
    share=$((share < bytes / 8 ? bytes / 8 : share))
    echo "maxmemory-clients $share"
    own_limit=$(each_conf lines_in | tr '[:upper:]' '[:lower:]' | sed -n '/^[[:blank:]]*client-output-buffer-limit.*normal/p')
    [ -n "$own_limit" ] || echo "client-output-buffer-limit normal $share 0 0"
    # Valkey 9 refers to large strings instead of copying them into a reply, and no limit counts those of a subscriber that
    # has stopped reading. These settings are hidden, so only the answer to a wrong value shows that a server has them.
    for name in min-string-size-avoid-copy-reply min-string-size-avoid-copy-reply-threaded min-io-threads-avoid-copy-reply; do
        case $("$program" --port 0 "--$name" unknown </dev/null 2>&1) in
        *integer*) find_setting "$name" || echo "$name 0" ;;
        esac
    done
}

has_client_eviction() {
    case $("$program" --version </dev/null) in *' v='[1-6].*) return 1 ;; esac
}

# Whether Redis would listen for its own machine alone, as the redis.conf of Debian and of Redis has it.
# Other addresses of 127.0.0.0/8 are those of a hive on one machine.
is_loopback_only() ( # ADDRESSES
    # One of them may be a star.
    set -f
    # shellcheck disable=SC2086
    set -- $1
    [ "$#" -gt 0 ] || return 1
    for address; do
        case ${address#-} in
        127.0.0.1 | ::1 | localhost) ;;
        *) return 1 ;;
        esac
    done
)

# Whether other nodes could not connect to the address of this node.
is_unreachable() { is_loopback_only "$bind" && ! { is_cluster && is_loopback_only "$ip"; }; }

# Whether the file of users has a rule for this one.
has_rule() { # USER
    while read -r word name _ || [ -n "$word" ]; do
        [ "$word" != user ] || [ "$name" != "$1" ] || return 0
    done <"$acl_file"
    return 1
}

# Redis reads all users from this file. One that it cannot read it reports itself.
check_acl_file() {
    [ -r "$acl_file" ] || return 0
    has_rule default ||
        fail "$acl_file has no rule for the user default, so Redis would let everybody in without a password: add the line 'user default off ~* &* +@all', or one with a password"
    [ -z "$username" ] || has_rule "$username" ||
        fail "$acl_file has no rule for the user $username, as whom redis-hive and the replicas log in: add it with the passwords of $password_file"
}

# Loads what the entrypoint of the official image would load, but for what the settings load already.
modules() (
    IFS=:
    for folder in $modules_dirs; do
        for module in "$folder"/*.so; do
            if [ ! -f "$module" ] || [ ! -s "$module" ] || [ ! -r "$module" ] || [ ! -x "$module" ]; then
                continue
            fi
            file=$(printf '%s' "${module##*/}" | tr '[:upper:]' '[:lower:]')
            case $names in
            *"/$file$line_end"*) ;;
            *) printf 'loadmodule "%s"\n' "$module" ;;
            esac
        done
    done
)

# The exporter reads its file only at its start, so a restarted Redis keeps the password. Its versions look the password
# up by the address with or without the user.
read_exporter_password() {
    if [ ! -s "$exporter_file" ]; then
        read -r random </proc/sys/kernel/random/uuid
        entries=
        for start in redis:// rediss:// redis://redis-hive-exporter@ rediss://redis-hive-exporter@; do
            entries="$entries, \"${start}127.0.0.1:6379\": \"$random\""
        done
        (umask 027 && printf '{%s}\n' "${entries#, }" >"$exporter_file")
    fi
    exporter_password=$(sed 's/.*"\([^"]*\)"}$/\1/' "$exporter_file")
}

# Whether the settings define exactly this user. Redis ignores the case of settings, not of names.
defines_user() { # USER
    each_conf lines_in | {
        while read -r word name _; do
            case $word:$name in [Uu][Ss][Ee][Rr]:"$1") exit 0 ;; esac
        done
        exit 1
    }
}

check_login() {
    if [ -z "$password_file" ]; then
        ! is_unreachable ||
            fail_hive "$conf_dir has 'bind $bind', so no other node could connect to Redis: set a password, or write 'bind * -::*' to let everybody in without one"
        return 0
    fi
    read_passwords
    [ -z "$exporter_file" ] || read_exporter_password
    if [ -n "$acl_file" ]; then
        check_acl_file
    elif defines_user "${username:-default}"; then
        fail_hive "$conf_dir has the user ${username:-default}, who is made of $password_file"
    fi
}

# As whom this Redis logs in to its master, and who may log in here.
hive_users() {
    printf 'masterauth "%s"\n' "$first"
    [ -z "$username" ] || printf 'masteruser "%s"\n' "$(quoted "$username")"
    # Beside such a file Redis takes no user from elsewhere.
    [ -z "$acl_file" ] || return 0
    [ -z "$username" ] || printf 'user "%s" on%s %s\n' "$(quoted "$username")" "$accepted" "$rights"
    [ -z "$exporter_file" ] || printf 'user redis-hive-exporter on >%s %s\n' "$exporter_password" "$exporter_rights"
    ! defines_user default || return 0
    printf 'requirepass "%s"\n' "$first"
    [ "$count" -eq 1 ] || printf 'user default on ~* &* +@all%s\n' "$accepted"
}

# A replica only logs in if it has some password.
cluster_users() {
    [ -n "$password_file" ] || first=none accepted=' nopass'
    replication_user=$cluster-shard-$shard
    # Valkey needs SYNC for dual-channel replication. Redis sends it to a busy master, and gets a copy without an offset.
    case $version in *Valkey*) sync=' +sync' ;; *) sync= ;; esac
    printf '%s\n' "masteruser $replication_user" "masterauth \"$first\"" \
        "user $replication_user on$accepted +psync$sync +replconf +ping"
    [ -z "$username" ] || printf 'user "%s" on%s %s\n' "$(quoted "$username")" "$accepted" "$cluster_rights"
    [ -z "$password_file" ] || [ -z "$exporter_file" ] ||
        printf 'user redis-hive-exporter on >%s %s\n' "$exporter_password" "$exporter_rights +cluster|info +cluster|slots +cluster|nodes"
    defines_user default || printf 'user default on%s ~* &* +@all\n' "$accepted"
}

# The number of bytes in these files, of which some may be missing.
bytes_in() { # FILE...
    total=0
    for file; do
        [ ! -f "$file" ] || total=$((total + $(wc -c <"$file")))
    done
    echo "$total"
}

ends_in_zeros() { # FILE COUNT
    [ "$(tail -c "$2" "$1" | tr -d '\000' | head -c 1 | wc -c)" -eq 0 ]
}

# After a power cut a file can have its new length without the new bytes, and Redis refuses it. A whole command ends
# in a line end, so no zero at the end belongs to one.
remove_trailing_zeros() { # FILE
    [ -s "$1" ] && [ -r "$1" ] && ends_in_zeros "$1" 1 || return 0
    size=$(bytes_in "$1")
    zeros=1
    too_many=$((size + 1))
    while [ $((too_many - zeros)) -gt 1 ]; do
        count=$(((zeros + too_many) / 2))
        if ends_in_zeros "$1" "$count"; then zeros=$count; else too_many=$count; fi
    done
    warn "$1 ends in $zeros zeros, as after a power cut: they are removed"
    dd if=/dev/null of="$1" bs=1 seek=$((size - zeros)) 2>/dev/null || fail "$1 cannot be shortened: let this user write to it"
}

# Sets `default_at` to the file and line that define the user default, and `default_rules` to its rules.
find_default_user() { # FILE
    found=$(lines_in "$1" | sed -n "/$default_user/{=;p;}" | tr '[:upper:]' '[:lower:]')
    [ -n "$found" ] || return 0
    default_at="line ${found%%"$line_end"*} of $1"
    default_rules=${found#*default}
}

# Prints what these rules allow: `all` writes, or else `off` or `some`. Rules with selectors are not evaluated.
classify_rules() ( # RULES
    set -f
    state=off commands='' keys='' databases=all selectors=''
    for rule in $(printf '%s' "$1" | sed 's/([^)]*)/(/g'); do
        case $rule in
        '(') selectors=yes ;;
        on) state=some ;;
        off) state=off ;;
        reset) state=off commands='' keys='' databases=all ;;
        +@all | allcommands) commands=all ;;
        '~*' | '%rw~*' | allkeys) keys=all ;;
        resetkeys) keys= ;;
        alldbs) databases=all ;;
        resetdbs | db=*) databases= ;;
        # No AOF has these commands.
        -@admin | -@pubsub | -acl* | -bg* | -client* | -cluster* | -config* | -debug | -failover | -keys | -module* | -monitor) ;;
        -replicaof | -save | -shutdown | -slaveof) ;;
        -* | nocommands) commands= ;;
        esac
    done
    [ -z "$selectors" ] || state=some
    [ "$commands$keys$databases" != allallall ] || state=all
    echo "$state"
)

# Before Redis 8.8, and in Valkey, a server replays the transactions and scripts of its AOF with the rights of the user
# default, and skips what that user may not do.
allow_replay() {
    case $version in
    Redis*' v=8.'[89].* | Redis*' v=8.'[1-9][0-9].* | Redis*' v=9.'* | Redis*' v='[1-9][0-9].*) return 0 ;;
    esac
    default_at=
    if [ -r "$acl_file" ]; then find_default_user "$acl_file"; else each_conf find_default_user; fi
    [ -n "$default_at" ] || return 0
    case $(classify_rules "$default_rules"):$acl_file in
    all:*) return 0 ;;
    off:)
        # Nobody can log in as this user. The sidecar takes the rights back when Redis has loaded the AOF, so that the user
        # does not have them if it is switched on later.
        lent_rights=' (~* \&* +@all)'
        note lent
        return 0
        ;;
    esac
    cure="end $default_at with '~* &* +@all'"
    [ -s "$aof.manifest" ] || [ -s "$record" ] || { is_cluster && [ -e "$nodes" ]; } ||
        fail "after a restart Redis would skip the transactions and scripts in its AOF, because the user default may not write everything: $cure"
    warn "Redis skips the transactions and scripts in its AOF, because the user default may not write everything: $cure"
    note denied "$cure"
    # Redis may rewrite a large AOF as soon as it has loaded it, and the skipped writes would be gone for good.
    rewrite_min_size=$(($(bytes_in "$aof".*) + 64 * mib))
    ! find_size auto-aof-rewrite-min-size || [ "$bytes" -lt "$rewrite_min_size" ] || rewrite_min_size=
}

# A file that cannot be read looks empty or missing, so other files could be taken for the only data.
check_readable() { # FILE...
    for file; do
        [ ! -e "$file" ] || { [ -r "$file" ] && { [ ! -d "$file" ] || [ -x "$file" ]; }; } ||
            fail_untouched "$file cannot be read: give the files of the volume to the user of Redis"
    done
}

check_version_and_directory() {
    version=$("$program" --version)
    case $version in
    *' v='[1-6].*) fail "$program is too old: a volume or a cluster needs Redis 7.0 or later, or Valkey" ;;
    esac
    [ -w "$data/." ] || fail "$data is not a directory that this user may write to: mount the volume there"
}

choose_appendfsync() {
    find_setting appendfsync || value=everysec
    appendfsync=$(printf '%s' "${REDIS_APPENDFSYNC:-$value}" | tr '[:upper:]' '[:lower:]')
    case $appendfsync:$value in
    # The chart and Compose set the variable even if the user has not.
    everysec:always)
        warn "REDIS_APPENDFSYNC is everysec, and $conf_dir has 'appendfsync always': always counts"
        appendfsync=always
        ;;
    everysec:* | always:*) ;;
    *) fail "appendfsync is '$appendfsync': set REDIS_APPENDFSYNC to everysec or always" ;;
    esac
}

lock_volume() {
    command -v flock >/dev/null || fail "a volume needs the program flock: use an image that has it"
    # The sidecar reads these files, and may be another user of the same group.
    umask 027
    # A pod that was deleted by force still runs while its successor starts. Redis inherits the lock.
    exec 9>>"$data/redis.lock"
    flock -n 9 || {
        warn "another Redis uses $data: waiting until it has ended"
        # A trap does not interrupt a command in the foreground.
        flock 9 &
        child=$!
        wait "$child"
        child=
    }
}

has_loadable_aof() { [ -s "$aof.manifest" ] || [ -f "$data/$aof_name" ]; }

check_manifest() {
    ! has_loadable_aof || return 0
    if [ "$(bytes_in "$aof" "$aof".*.incr.aof)" -gt 0 ] || [ "$(bytes_in "$aof".*.base.*)" -gt "$empty_base_max" ] ||
        { [ -s "$record" ] && [ "$(bytes_in "$aof".*.base.*)" -gt 0 ]; }; then
        fail "$aof.manifest is missing or empty, so Redis would start empty and overwrite the files beside it. Write it again, or move ${HIVE_SHARD+$nodes and }$aof_dir away: docs/operate/volumes.md#faults-of-disks"
    fi
}

# Any file may hold the only copy of the data, so only files that Redis has never completed are deleted.
tidy_volume() {
    for file in "$data"/*.rdb; do
        case ${file##*/} in '*.rdb' | full-sync.rdb | temp-*) continue ;; esac
        if is_cluster; then
            [ "$file" = "$restore_from" ] || warn "$file is not loaded: REDIS_RESTORE_FROM loads such a file into a new cluster"
            continue
        fi
        has_loadable_aof || [ -s "$record" ] || fail "Redis would start empty beside $file: rename that file to dump.rdb, or move it away"
        warn "$file is not loaded: \`redis-hive restore\` loads such a file"
    done
    for file in "$aof".*.incr.aof; do
        remove_trailing_zeros "$file"
    done
    # The sidecar of a cluster writes temp-record.rdb. Earlier versions delete it, which shows that they have used the volume.
    for file in "$data"/temp-*.rdb "$data"/temp-rewriteaof-*.aof "$aof_dir/temp-$aof_name.incr"; do
        [ "$file" = "$data/temp-record.rdb" ] || [ ! -e "$file" ] || rm -f -- "$file"
    done
}

record_values() { # FIELD
    tr -d '\000' <"$record" | sed -n "s/^$1 \([0-9]*\)\$/\1/p"
}

# Replaces a file with the output of a command, so that a power cut leaves one of the two versions.
save_output() { # FILE COMMAND
    "$2" >"$1.new" && sync "$1.new" && mv -- "$1.new" "$1" && sync "$data" && return 0
    warn "$1 cannot be written: make room on the volume"
}

# Prints the lengths that the files of the AOF have had at each start with the present record, after its sequence number.
aof_lengths() {
    for sequence in $(record_values sequence); do
        [ ! -f "$lengths" ] || sed -n "/^$sequence /p" "$lengths" || return 1
        for file in "$aof".*.aof; do
            [ ! -f "$file" ] || echo "$sequence ${file##*/} $(bytes_in "$file")" || return 1
        done
    done
}

# What Redis appends or rewrites by itself would hide from the sidecar that a file is shorter than its record says.
note_lengths() {
    lengths=$data/start-redis.lengths
    if [ -r "$record" ]; then save_output "$lengths" aof_lengths; else rm -f -- "$lengths"; fi
}

warn_of_ignored_aof() { # CURE
    ! is_set appendonly yes ||
        warn "$conf_dir has 'appendonly yes', which is switched off: the data is only in memory. To keep it on a volume, set $1"
}

# A node of a hive

# The IDs that create_node makes begin with the number of the shard.
refuse_cluster() {
    [ -z "${HIVE_SHARDS-}${HIVE_SHARDS_FILE-}" ] ||
        fail "HIVE_SHARDS or HIVE_SHARDS_FILE is set, but HIVE_SHARD is not: give the number of this node's shard, from 0"
    [ ! -f "$nodes" ] || [ -z "$(sed -n '/^00[0-6][0-9a-f]* [^ ]* myself/p' "$nodes")" ] ||
        fail "$data belongs to a node of a cluster: set HIVE_SHARD, or mount the volume of a hive or an empty one"
}

prepare_hive() {
    if [ "$persistence" = off ]; then
        warn_of_ignored_aof 'HIVE_PERSISTENCE=aof for Redis and for the sidecar'
        # The data of an earlier Redis would be loaded as if it were fresh.
        rm -f -- "$data"/*.rdb
        return 0
    fi
    [ "$persistence" = aof ] || fail "HIVE_PERSISTENCE is '$persistence': set it to off or aof"
    check_version_and_directory
    choose_appendfsync
    value=$(arguments_of '[Aa][Pp][Pp][Ee][Nn][Dd][Ff][Ii][Ll][Ee][Nn][Aa][Mm][Ee]')
    aof_name=${value:-$aof_name}
    value=$(arguments_of '[Aa][Pp][Pp][Ee][Nn][Dd][Dd][Ii][Rr][Nn][Aa][Mm][Ee]')
    aof_dir=$data/${value:-appendonlydir}
    aof=$aof_dir/$aof_name
    check_readable "$aof_dir" "$aof_dir"/* "$data/$aof_name" "$data"/*.rdb "$record"
    lock_volume
    rm -f -- "$notes"
    allow_replay
    check_manifest
    if ! has_loadable_aof && [ -f "$data/dump.rdb" ] && [ ! -s "$record" ]; then
        # With an AOF switched on, Redis ignores an RDB file, but it loads one under this name.
        warn "$data has only a dump.rdb: it becomes the AOF"
        mv -- "$data/dump.rdb" "$data/$aof_name"
    fi
    tidy_volume
    note_lengths
}

hive_settings() {
    # A full sync overwrites the RDB file, so on a volume it must not be a dump.rdb that somebody has put there.
    if [ "$persistence" = off ]; then echo 'dbfilename dump.rdb'; else echo 'dbfilename full-sync.rdb'; fi
    printf '%s\n' 'replicaof 127.0.0.1 1' 'replica-serve-stale-data no' 'repl-backlog-ttl 0' 'rdb-del-sync-files yes'
}

# A node of a cluster

read_cluster_variables() {
    cluster=${HIVE_NAME-}
    shard=$HIVE_SHARD
    ip=${HIVE_ADVERTISE:-${POD_IP-}}
    port=${REDIS_PORT:-6379}
    side_port=${HIVE_SIDE_PORT:-6378}
    hostname=${HIVE_ANNOUNCE_HOSTNAME-}
    client_port=${REDIS_ANNOUNCE_PORT-}
    restore_from=${REDIS_RESTORE_FROM-}
    program=${REDIS_SERVER-}
    if [ -n "${REDIS_APPENDFSYNC-}" ]; then persistence=aof; else persistence=off; fi
    case $cluster in '' | *[!A-Za-z0-9._-]*) fail "HIVE_NAME is '$cluster': give letters, digits, dots, dashes or underscores" ;; esac
    case $shard in '' | *[!0-9]* | 0?* | ???*) fail "HIVE_SHARD is '$shard': give the number of the shard, from 0" ;; esac
    [ -n "$ip" ] || fail "set HIVE_ADVERTISE or POD_IP to the address at which other nodes reach this one"
    [ -z "$restore_from" ] || [ "$persistence" = aof ] || fail "REDIS_RESTORE_FROM needs a volume: set REDIS_APPENDFSYNC"
    case $hostname in *[!A-Za-z0-9.-]*) fail "HIVE_ANNOUNCE_HOSTNAME is '$hostname': give letters, digits, dots or dashes" ;; esac
    case $client_port in *[!0-9]* | 0* | ??????*) false ;; *) [ "${client_port:-1}" -le 65535 ] ;; esac ||
        fail "REDIS_ANNOUNCE_PORT is '$client_port': give the number of a port"
    [ -z "$client_port" ] || [ -n "$hostname" ] || fail "REDIS_ANNOUNCE_PORT needs the name that has this port: set HIVE_ANNOUNCE_HOSTNAME"
    # The sidecar derives the same values from the name.
    hash=$(printf '%s' "$cluster" | sha1sum | cut -c 1-8)
    bus_port=$((16384 + 0x${hash%????} % 16384))
    id_prefix=$(printf '%04x' "$shard")$hash
}

# The lines of nodes.conf, without the padding that Redis skips.
node_lines() { tr -d '\000\r' <"$nodes" | sed '/^$/d'; }

exists() { # FILE...
    for file; do [ ! -e "$file" ] || return 0; done
    return 1
}

# Redis replaces nodes.conf without syncing it, unless an epoch or a slot has changed. So a power cut can leave the file
# empty, or with zeros. The sidecar keeps a link to the last file that it has synced, and temp-record.rdb shows that no
# earlier version has used the volume since.
recover_nodes() {
    [ -e "$nodes" ] && [ -s "$nodes.synced" ] && [ -e "$data/temp-record.rdb" ] || return 0
    [ ! -s "$nodes" ] || [ -n "$(tr -cd '\000' <"$nodes" | tr '\000' 0)" ] || return 0
    ! ln -f -- "$nodes.synced" "$nodes" 2>/dev/null || warn "$nodes is torn, as after a power cut: $nodes.synced replaces it"
}

# Refuses the files of anything but this shard. Each of them may be the only copy of some data.
check_owner() {
    cure="mount the volume of this node, or an empty one"
    if [ ! -e "$nodes" ]; then
        # Beside a draft of create_node, appendonly.aof is the incomplete copy of a backup.
        if exists "$aof_dir"/* "$data"/*/*.manifest || { [ ! -e "$nodes.new" ] && exists "$data/$aof_name" "$data/dump.rdb"; }; then
            fail_untouched "$data has data but no nodes.conf, so it is not from this cluster: $cure"
        fi
        return 0
    fi
    id=$(node_lines | sed -n 's/^\([0-9a-f]\{40\}\) [^ ]* myself.*/\1/p')
    case $id in
    '' | *"$line_end"*) fail "$nodes is damaged, it must name this node once: $cure" ;;
    "$id_prefix"*) ;;
    ????"$hash"*) fail_untouched "$data belongs to shard $((0x$(echo "$id" | cut -c 1-4))), not to shard $shard: $cure" ;;
    *) fail_untouched "$data belongs to another cluster than $cluster: $cure" ;;
    esac
    if [ "$persistence" = off ]; then
        ! exists "$data/$aof_name" "$aof_dir"/* || fail "$data has an AOF, but this node would start empty: set REDIS_APPENDFSYNC"
        return 0
    fi
    # Redis ends the file with its epochs. It would load a file that was cut off, and forget slots and votes.
    [ "$(node_lines | sed -E -e '$s/^vars currentEpoch [0-9]+ lastVoteEpoch [0-9]+( .*)?$/whole/' \
        -e '/^[0-9a-f]{40} [^ ]*:[0-9]+@[^ ]+ [^ ]+ (-|[0-9a-f]{40})( [0-9]+){3} (dis)?connected( [[0-9][^ ]*)* *$/d')" = whole ] ||
        fail "$nodes is damaged, a line is malformed or missing: $cure"
}

# Sets `backup` to the file with which this node begins. Empty: it begins without data.
find_backup() {
    backup=
    [ -n "$restore_from" ] || return 0
    case ${HIVE_POD_NAME:--0} in *-0) ;; *) return 0 ;; esac
    if [ -f "$restore_from" ]; then
        [ "$shard" -eq 0 ] || return 0
        backup=$restore_from
    else
        set -- "$restore_from"/shard-0-of-*.rdb
        [ -f "$1" ] || fail "REDIS_RESTORE_FROM: $restore_from is neither the directory of a backup nor a file"
        files=${1##*-of-}
        files=${files%.rdb}
        shards=${HIVE_SHARDS:-$(cat "${HIVE_SHARDS_FILE-}" 2>/dev/null)} ||
            fail "REDIS_RESTORE_FROM needs the number of shards: set HIVE_SHARDS, or HIVE_SHARDS_FILE to a file that has it"
        shards=${shards%"$carriage_return"}
        [ "$files" -le "$shards" ] || fail "$restore_from has $files shards: start the cluster with as many, not with $shards"
        [ "$shard" -lt "$files" ] || return 0
        backup=$restore_from/shard-$shard-of-$files.rdb
    fi
    case $(head -c 6 "$backup" 2>/dev/null) in REDIS? | VALKEY) ;; *) fail "$backup is missing, cannot be read, or is no RDB file" ;; esac
}

# Prints nodes.conf without the addresses of other nodes, and without nodes that have not completed their handshake.
# They get an address that refuses connections. With the flag noaddr, Redis would count them for its majority for ever,
# and Valkey would stay down for two node timeouts after it has met them.
without_addresses() {
    node_lines | sed -E -e '/^[^ ]+ [^ ]+ [^ ]*handshake/d' -e '/^vars |^[^ ]+ [^ ]+ myself/b' \
        -e 's/ [^ ,]+/ 0.0.0.0:0@0/' -e 's/^([^ ]+ [^ ]+ [^ ]+),noaddr/\1/'
}

# Renames a file to nodes.conf, so that a power cut leaves the old or the new one.
install_nodes() { # FILE
    sync "$1" && mv -- "$1" "$nodes" && sync "$data"
}

# Whether this node has never had slots, peers or writes. Its AOF is then at most a backup that Redis has not loaded.
is_unused() {
    [ "$(node_lines | sed -E '/ myself,master - [0-9]+ [0-9]+ 0 connected$/d')" = 'vars currentEpoch 0 lastVoteEpoch 0' ] &&
        ! exists "$aof".*.base.* && [ "$(bytes_in "$aof".*.incr.aof)" -eq 0 ]
}

# The draft marks a restore that is not complete. Without a shard-id, CLUSTER SHARDS of Valkey is empty.
create_node() {
    find_backup
    id=$id_prefix$(od -An -N14 -tx1 /dev/urandom | tr -d ' \n')
    printf '%s :0@0,,shard-id=%s myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n' "$id" "$id" >"$nodes.new" ||
        fail "$nodes.new cannot be written: make room on the volume"
    if exists "$aof" "$data/$aof_name"; then
        warn "Redis has never loaded the backup in $data: it is ${backup:+replaced by }${backup:-removed}"
        # The last attempt may have ended late in a large file.
        polls_max=36000
    fi
    rm -f -- "$record" "$nodes.synced" "$aof.manifest" "$aof" "$aof".*.incr.aof "$data/$aof_name"
    # Redis takes an RDB file under this name for the beginning of its AOF, and claims the slots of the keys.
    [ -z "$backup" ] || { cat -- "$backup" >"$data/$aof_name" && sync "$data/$aof_name"; } || fail "$backup cannot be copied to $data"
    install_nodes "$nodes.new" || fail "$nodes cannot be written: check the volume"
}

# Another node may have an old address by now. Redis would credit its epoch to the node that it expects there, and an old
# replica could then replace newer data. The sidecars introduce the nodes again.
forget_addresses() {
    kept=$(without_addresses)
    [ "$kept" != "$(cat -- "$nodes")" ] || return 0
    printf '%s\n' "$kept" 2>/dev/null >"$nodes.next" && install_nodes "$nodes.next" && return 0
    rm -f -- "$nodes.next"
    fail "$nodes cannot be replaced: make room on the volume"
}

# Prints the time of the record, and when each file of the AOF got its last write: by the timestamps of Redis near its end,
# or else by the file system.
write_times() {
    record_values time | sed 's/^/time /' || return 1
    for file in "$aof".*.aof "$aof".*.rdb; do
        [ -f "$file" ] || continue
        written=$(tail -c "$mib" "$file" | tr -d '\000\r' | sed -n 's/^#TS:\([0-9]\{10\}\)$/\1/p' | tail -n 1)
        [ -n "$written" ] || written=$(date -r "$file" +%s) || return 1
        echo "written $written" || return 1
    done
}

# A closed master deletes expired keys, and may rewrite its AOF. That must not look like later writes of clients, or this
# disk would win over a replica that has more. So the note of the first start stays until the sidecar opens Redis.
note_last_write() {
    last_write=$data/start-redis.last-write
    [ -r "$record" ] && [ ! -e "$last_write" ] && [ -n "$(record_values time)" ] || return 0
    save_output "$last_write" write_times
}

# A Redis with this setting may refuse a bus without TLS by default, and a server without the setting refuses the line.
# Patch releases have added it, so the version tells nothing, but the answer to a wrong value does. With port 0, no server starts.
allow_bus_without_tls() {
    case $("$program" --port 0 --cluster-bus-port-protected-mode unknown </dev/null 2>&1) in
    *"must be 'yes' or 'no'"*) bus_default='cluster-bus-port-protected-mode no' ;;
    esac
}

prepare_cluster() {
    check_version_and_directory
    [ "${HIVE_REDIS_TLS:-false}" = true ] || allow_bus_without_tls
    case $client_port:$version in
    :* | *:Valkey*' v=9.'* | *:Valkey*' v='[1-9][0-9].*) ;;
    *) fail "REDIS_ANNOUNCE_PORT needs Valkey 9 or later, and this is ${version%% sha=*}: remove the variable, and give each node a name of its own" ;;
    esac
    backup=
    if [ "$persistence" = off ]; then
        warn_of_ignored_aof REDIS_APPENDFSYNC
        check_owner
        create_node
    else
        choose_appendfsync
        check_readable "$nodes" "$aof_dir" "$aof" "$aof".* "$data/$aof_name"
        lock_volume
        recover_nodes
        check_owner
        rm -f -- "$notes"
        allow_replay
        if [ ! -e "$nodes" ] || is_unused; then
            create_node
        fi
        check_manifest
        note_last_write
        # Earlier versions made these files for their owner alone.
        chmod -R g+rX "$nodes" "$aof_dir" 2>/dev/null || true
    fi
    tidy_volume
    note_lengths
    rm -f -- "$data/full-sync.rdb"
}

cluster_settings() {
    if [ "${HIVE_REDIS_TLS:-false}" = true ]; then
        printf '%s\n' 'port 0' "tls-port $side_port" "cluster-announce-tls-port $port" \
            'tls-cluster yes' 'tls-replication yes' "tls-ca-cert-file \"${HIVE_REDIS_CA-}\"" \
            "tls-cert-file \"${HIVE_REDIS_CERT-}\"" "tls-key-file \"${HIVE_REDIS_KEY-}\""
    else
        printf '%s\n' "port $side_port" "cluster-announce-port $port"
    fi
    # The sidecar switches redirects to names once all nodes have one. Until then they would name "?".
    [ -z "$hostname" ] || printf '%s\n' "cluster-announce-hostname $hostname" 'cluster-preferred-endpoint-type ip'
    [ -z "$client_port" ] || printf '%s\n' "cluster-announce-client-port $client_port" "cluster-announce-client-tls-port $client_port"
    # After a power cut, the times show the sidecar whether a running replica may replace this AOF.
    [ "$persistence" = off ] || [ "$appendfsync" = always ] || echo 'aof-timestamp-enabled yes'
    find_setting include || find_setting cluster-node-timeout || echo "$node_timeout"
    printf '%s\n' \
        'cluster-enabled yes' \
        'cluster-config-file nodes.conf' \
        "cluster-port $bus_port" \
        "cluster-announce-bus-port $bus_port" \
        "cluster-announce-ip $ip" \
        "replica-announce-ip $ip" \
        "replica-announce-port $port" \
        'cluster-require-full-coverage no' \
        'cluster-allow-replica-migration no' \
        'cluster-replica-validity-factor 5' \
        'cluster-replica-no-failover yes' \
        'repl-ping-replica-period 1' \
        'dbfilename full-sync.rdb' \
        "appendfilename $aof_name" \
        'appenddirname appendonlydir'
}

# The start

# What follows the settings of the user, and wins.
own_settings() {
    if [ "$persistence" = off ]; then
        echo 'appendonly no'
    else
        printf '%s\n' 'appendonly yes' "appendfsync $appendfsync" 'no-appendfsync-on-rewrite no' 'aof-load-truncated yes'
        [ -z "$rewrite_min_size" ] || echo "auto-aof-rewrite-min-size $rewrite_min_size"
    fi
    if is_cluster; then cluster_settings; else hive_settings; fi
    # The protected mode refuses other nodes and clients as long as the default user has no password.
    printf '%s\n' \
        'save ""' \
        'repl-diskless-sync yes' \
        'repl-diskless-sync-delay 0' \
        'repl-diskless-load disabled' \
        'protected-mode no' \
        'daemonize no' \
        'logfile ""' \
        "dir \"$data\""
    [ -z "$password_file" ] || ! is_unreachable || echo 'bind * -::*'
    if is_cluster; then cluster_users; elif [ -n "$password_file" ]; then hive_users; fi
    # An included file may set the sizes, or load the modules, and Redis ends if it loads one twice.
    ! find_setting include || return 0
    if find_size maxmemory; then
        maxmemory=$bytes
        backlog_settings
        client_settings
    fi
    modules
}

report_overridden() {
    overridden=$(printf '%s\n' "$own" | tr -d '"' | tr '[:upper:]' '[:lower:]' | while read -r name first _; do
        case $name in user | loadmodule | maxmemory | client-output-buffer-limit) continue ;; esac
        ! find_setting "$name" || [ "$value" = "$first" ] || printf ', %s' "$name"
    done)
    [ -z "$overridden" ] || warn "these settings of $conf_dir are overridden: ${overridden#, }. See docs/reference/redis.md#the-start-script"
}

# Leaves all settings, and these lines, in a pipe that is open as descriptor 4. The pipe has a name, so that this process
# can write it and become the reader, and no other process stays behind. Some volumes cannot hold a pipe.
open_settings() { # LINE...
    for pipe in "$data/.settings" "/dev/shm/start-redis.$$" "/tmp/start-redis.$$" ''; do
        [ -n "$pipe" ] || fail "no pipe can be made in $data, /dev/shm or /tmp: let this user write to one of them"
        { rm -f -- "$pipe" && mkfifo "$pipe"; } 2>/dev/null || continue
        break
    done
    # shellcheck disable=SC2094
    exec 3<>"$pipe" 4<"$pipe"
    rm -f -- "$pipe"
    # Only a cluster starts with an included file, which may change these defaults.
    ! find_setting include || printf '%s\n' "$node_timeout" 'repl-backlog-size 16mb' >&3
    [ -z "$bus_default" ] || echo "$bus_default" >&3
    each_conf pass_on >&3
    printf '%s\n' "$own" "$@" >&3
    exec 3>&-
}

# Lets a Redis without a port load the AOF. Sets `reason` to its words if it gives up, and `polls` to more than
# `polls_max` if it needs longer.
try_loading() {
    reason='' polls=0 log=/dev/shm/start-redis.$$.log
    (: >"$log") 2>/dev/null || return 0
    set -- 'port 0' "unixsocket $log.socket" 'unixsocketperm 700' 'loglevel notice' 'auto-aof-rewrite-percentage 0'
    ! find_setting tls-port || set -- "$@" 'tls-port 0'
    if is_cluster; then
        # Redis insists on a bus. Other nodes do not look for one on the side port, and the copy has no address of theirs.
        without_addresses >"$log.nodes"
        set -- "$@" "cluster-config-file $log.nodes" "cluster-port $side_port"
        [ "${HIVE_REDIS_TLS:-false}" != true ] || set -- "$@" 'tls-port 0'
    fi
    open_settings "$@"
    "$program" - <&4 >"$log" 2>&1 &
    child=$!
    while [ $((polls += 1)) -le "$polls_max" ] && kill -0 "$child" 2>/dev/null && [ -z "$(sed -n '/eady to accept/p' "$log")" ]; do
        sleep 0.1
    done
    kill -KILL "$child" 2>/dev/null ||
        reason=$(sed -n -E -e '/Changing databases/d' -e 's/^[^#]* # (.*(RDB|AOF|append only|databases|crashed by).*)/\1;/p' "$log" |
            head -n 3 | tr '\n' ' ')
    wait "$child" 2>/dev/null || true
    child=
    rm -f -- "$log" "$log".*
}

# The reason why Redis ends while it loads is only in its log, and no command can be run in a container that has ended.
# So after such a start this finds the reason, and waits a minute for a person. The sidecar removes the file `loading`
# when Redis has loaded its data. A backup is tried before its first start.
explain_failed_load() {
    loading=$data/start-redis.loading
    if is_cluster && [ -n "$backup" ]; then
        try_loading
        cure="use a complete file that this version of the server can read"
        case $reason in
        *databases*) cure="it has keys outside of database 0, which a cluster lacks. Move or delete them, and take a new backup" ;;
        *crashed*) cure="use a complete file without keys outside of database 0, on which Redis 7.0 crashes" ;;
        esac
        [ -z "$reason" ] || fail "REDIS_RESTORE_FROM: Redis cannot load $backup: $cure. Redis reports: ${reason%; }"
    elif [ -e "$loading" ] && [ -s "$aof.manifest" ]; then
        aside=$data/rescued/$(date -u +%Y%m%dT%H%M%SZ)
        cure="Start it with the version, modules and commands that wrote the AOF. Or, if another node has the data, set the files aside in the container of Redis: sh -c 'mkdir -p $aside && mv ${HIVE_SHARD+$nodes }$aof_dir $aside'"
        try_loading
        [ "$polls" -le "$polls_max" ] || note failed "it has ended while it loaded its AOF, and its log has the reason. $cure"
        if [ -n "$reason" ]; then
            warn "Redis cannot load its AOF: ${reason%; }. $cure"
            note failed "it cannot load its AOF: ${reason%; }. $cure"
            seconds=0
            while [ -e "$aof.manifest" ]; do
                [ $((seconds += 1)) -le 60 ] || exit 1
                sleep 1
            done
            exec /bin/sh "$0"
        fi
    fi
    (: >"$loading") 2>/dev/null || true
}

program=
if is_cluster; then read_cluster_variables; else refuse_cluster; fi
[ "$persistence" != aof ] || notes=$data/start-redis.notes
program=${program:-$(command -v redis-server || command -v valkey-server)} || fail "neither redis-server nor valkey-server is here"
command -v "$program" >/dev/null || fail "REDIS_SERVER is '$program': give a program that exists"
each_conf check
names=$line_end$(each_conf names_in)$line_end
bind=$(arguments_of '[Bb][Ii][Nn][Dd]')
acl_file=$(arguments_of '[Aa][Cc][Ll][Ff][Ii][Ll][Ee]')
case $acl_file in
'' | /*) ;;
*) acl_file=$data/$acl_file ;;
esac
check_login
if is_cluster; then prepare_cluster; else prepare_hive; fi
own=$(own_settings)
# Redis refuses a user that is defined twice. Only the line of the sidecar's user has quotes around the name.
case $own in
*"${line_end}user $username "*) fail "HIVE_REDIS_USERNAME is '$username', a user that this script makes for another purpose: choose another name" ;;
esac
report_overridden
[ "$persistence" = off ] || explain_failed_load
open_settings
! is_cluster || forget_addresses
exec "$program" - <&4 4<&-

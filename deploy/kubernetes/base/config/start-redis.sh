#!/bin/sh
# Starts Redis or Valkey so that it can never be a master by accident: detached, and empty or with its AOF. The hive
# beside it decides what it becomes. The configuration goes in on standard input, so that no secret is ever an
# argument or in a file of the container.
#
# REDIS_CONF_DIR       more settings, *.conf: redis.conf, then the others by name; all of them are read
#                      before what follows here, so that they cannot undo it. `dir` and `logfile` have no effect
# REDIS_PASSWORD_FILE  passwords, one a line: the first is used, all are accepted; empty: none is asked for
# HIVE_REDIS_USERNAME  the ACL user as which hive and replicas log in, made here; empty: the default one
# HIVE_USERS_FILE      as the sidecar has it; if it is set, the user of the hive may change users
# REDIS_EXPORTER_LOGIN_FILE  where the password of a user for redis_exporter is written, as JSON; empty: there is no such user
# REDIS_DATA           the working directory of Redis
# HIVE_PERSISTENCE     as the sidecar has it: aof keeps the data in REDIS_DATA; off or empty starts without data
# REDIS_APPENDFSYNC    with aof: everysec or always; always in the settings wins; empty: as the settings have it, else everysec
# REDIS_MODULES        the folders, separated by colons, whose modules (*.so) are loaded, as the official images of Redis and
#                      valkey-bundle do; empty: none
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

# A file of variables that was saved on Windows leaves a carriage return at the end of each value.
for name in REDIS_CONF_DIR REDIS_PASSWORD_FILE HIVE_REDIS_USERNAME HIVE_USERS_FILE REDIS_EXPORTER_LOGIN_FILE REDIS_DATA \
    HIVE_PERSISTENCE REDIS_APPENDFSYNC REDIS_MODULES; do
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
data=${REDIS_DATA-/data}
persistence=${HIVE_PERSISTENCE:-off}
modules_dirs=${REDIS_MODULES-/usr/local/lib/redis/modules:/usr/lib/valkey}
# The most passwords that the hive takes.
passwords_max=4
# The most characters of files that Redis does not read itself. A pipe holds 64 KiB.
passed_max=32000
passed=0
# The most bytes of an AOF without data, as Redis writes it at its first start.
empty_base_max=256
# What the user of the hive may do: docs/reference/redis.md.
rights='-@all +info +replicaof +config|get +config|set +client|setname +client|list +client|pause +client|unpause +client|kill +psync +sync +replconf +acl|users +@pubsub resetchannels &redis-hive:*'
[ -z "${HIVE_USERS_FILE-}" ] || rights="$rights +acl|setuser +acl|deluser"
# What redis_exporter runs, also with its options for keys, clients and scripts.
exporter_rights='~* -@all +@read +ping +select +info +config|get +client|setname +client|list +slowlog +latency +eval +evalsha'
exporter_file=${REDIS_EXPORTER_LOGIN_FILE-}
mib=1048576
# The line of settings, or of a file of users, that defines the user default.
quote="[\"']\{0,1\}"
default_user="^[[:blank:]]*${quote}[Uu][Ss][Ee][Rr]${quote}[[:blank:]]\{1,\}${quote}default$quote\([[:space:]].*\)\{0,1\}\$"
# What is appended to that line in the settings, as a replacement of sed.
lent_rights=
# Set if Redis must not rewrite the AOF that it loads.
rewrite_min_size=

server() {
    command -v redis-server || command -v valkey-server || fail "neither redis-server nor valkey-server is here"
}

# Calls this with each file of settings, in the order in which Redis reads them.
each_conf() { # COMMAND...
    [ ! -f "$conf_dir/redis.conf" ] || "$@" "$conf_dir/redis.conf"
    for conf in "$conf_dir"/*.conf; do
        [ "$conf" = "$conf_dir/redis.conf" ] || [ ! -f "$conf" ] || "$@" "$conf"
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

# The hive controls Redis by these commands, under their own names. What a file includes is not looked at.
check() { # FILE
    names_in "$1" | while read -r name first; do
        case $name in
        include) fail "$1 includes $first: put that file into $conf_dir, which is read as a whole" ;;
        rename-command) ;;
        *) continue ;;
        esac
        case $first in
        acl | auth | client | config | hello | info | ping | psync | replconf | replicaof | role | script | slaveof)
            fail "$1 renames $first, which the hive needs; take the right from users by ACL instead"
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
    # UTF-8 has none of these bytes, UTF-16 with Latin letters has many.
    [ -z "$(tr -cd '\000\376\377' <"$password_file" | tr '\000' 0)" ] ||
        fail "$password_file holds a password in UTF-16, as editors of Windows save it: save it as UTF-8"
    while IFS= read -r line; do
        take "${line%"$carriage_return"}"
    done <"$password_file"
    # What follows the last end of a line.
    [ -z "$line" ] || take "$line"
    [ "$count" -gt 0 ] || fail "$password_file holds no password"
    [ "$count" -le "$passwords_max" ] || fail "$password_file holds more than $passwords_max passwords"
    # Nodes of earlier versions take the mark for a part of the password.
    [ -z "$marked" ] || accept "$marked"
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
    1:* | *:*[![:blank:]]*) accept "$1" ;;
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
    find_setting "$1" || return 0
    number=${value%%[!0-9]*}
    case $number:${value#"$number"} in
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
    ! find_setting repl-backlog-size && find_size maxmemory || return 0
    backlog=$((bytes == 0 ? 16 * mib : bytes > 4096 * mib ? 256 * mib : bytes / 16))
    [ "$backlog" -gt "$mib" ] || return 0
    echo "repl-backlog-size $backlog"
    [ "$bytes" -gt 0 ] || return 0
    warn "repl-backlog-size is not set: it becomes $backlog bytes, which are added to maxmemory"
    echo "maxmemory $((bytes + backlog))"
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

# Other nodes and clients connect from outside.
open_to_others() {
    # This mode refuses them as long as the default user has no password.
    echo 'protected-mode no'
    ! is_loopback_only "$bind" || echo 'bind * -::*'
}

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

# As whom this Redis logs in to its master, and who may log in here.
users() {
    printf 'masterauth "%s"\n' "$first"
    [ -z "$username" ] || printf 'masteruser "%s"\n' "$(quoted "$username")"
    # Beside such a file Redis takes no user from elsewhere.
    [ -z "$acl_file" ] || return 0
    ! defines_user "${username:-default}" || fail "$conf_dir has the user ${username:-default}, who is made of $password_file"
    [ -z "$username" ] || printf 'user "%s" on%s %s\n' "$(quoted "$username")" "$accepted" "$rights"
    [ -z "$exporter_file" ] || printf 'user redis-hive-exporter on >%s %s\n' "$exporter_password" "$exporter_rights"
    ! defines_user default || return 0
    printf 'requirepass "%s"\n' "$first"
    [ "$count" -eq 1 ] || printf 'user default on ~* &* +@all%s\n' "$accepted"
}

# Deletes the data of an earlier Redis, which would be loaded as if it were fresh.
prepare_memory() {
    ! is_set appendonly yes ||
        warn "$conf_dir has 'appendonly yes', which is switched off: the data is only in memory. To keep it on a volume, set HIVE_PERSISTENCE=aof for Redis and for the sidecar"
    rm -f -- "$data"/*.rdb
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
        # does not have them if it is switched on later. Then the sidecar drops its own right to do that.
        lent_rights=' (~* \&* +@all)'
        note lent
        if [ -n "$password_file" ] && [ -n "$username" ] && [ -z "${HIVE_USERS_FILE-}" ]; then
            rights="$rights +acl|setuser"
            note granted
        fi
        return 0
        ;;
    esac
    cure="change $default_at to 'user default off ~* &* +@all', or end it with '~* &* +@all'"
    [ -s "$aof.manifest" ] || [ -s "$record" ] ||
        fail "after a restart Redis would skip the transactions and scripts in its AOF, because the user default may not write everything: $cure"
    warn "Redis skips the transactions and scripts in its AOF, because the user default may not write everything: $cure"
    note denied "$cure"
    # Redis may rewrite a large AOF as soon as it has loaded it, and the skipped writes would be gone for good.
    rewrite_min_size=$(($(bytes_in "$aof".*) + 64 * mib))
    ! find_size auto-aof-rewrite-min-size || [ "$bytes" -lt "$rewrite_min_size" ] || rewrite_min_size=
}

# A file that cannot be read looks empty or missing, so other files could be taken for the only data.
check_readable() {
    for file in "$aof_dir" "$aof_dir"/* "$data/$aof_name" "$data"/*.rdb "$record"; do
        [ ! -e "$file" ] || { [ -r "$file" ] && { [ ! -d "$file" ] || [ -x "$file" ]; }; } || {
            notes=
            fail "$file cannot be read: give the files of the volume to the user of Redis"
        }
    done
}

# Makes the volume ready to be loaded. Any file there may hold the only copy of the data, so only files that Redis has
# never completed are deleted.
prepare_volume() {
    version=$("$program" --version)
    case $version in
    *' v='[1-6].*) fail "HIVE_PERSISTENCE=aof needs Redis 7.0 or later, or Valkey" ;;
    esac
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
    aof_name=$(arguments_of '[Aa][Pp][Pp][Ee][Nn][Dd][Ff][Ii][Ll][Ee][Nn][Aa][Mm][Ee]')
    aof_name=${aof_name:-appendonly.aof}
    aof_dir=$(arguments_of '[Aa][Pp][Pp][Ee][Nn][Dd][Dd][Ii][Rr][Nn][Aa][Mm][Ee]')
    aof_dir=$data/${aof_dir:-appendonlydir}
    aof=$aof_dir/$aof_name
    record=$data/redis-hive.record
    [ -w "$data/." ] || fail "$data is not a directory that this user may write to: mount the volume there"
    check_readable
    command -v flock >/dev/null || fail "HIVE_PERSISTENCE=aof needs the program flock: use an image that has it"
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
    rm -f -- "$notes"
    allow_replay
    if [ -s "$aof.manifest" ] || [ -f "$data/$aof_name" ]; then
        : # Redis loads this AOF.
    elif [ "$(bytes_in "$aof" "$aof".*.incr.aof)" -gt 0 ] || [ "$(bytes_in "$aof".*.base.*)" -gt "$empty_base_max" ] ||
        { [ -s "$record" ] && [ "$(bytes_in "$aof".*.base.*)" -gt 0 ]; }; then
        fail "$aof.manifest is missing or empty, so Redis would start empty and overwrite the files beside it. Write it again, or move $aof_dir away: docs/operate/volumes.md#faults-of-disks"
    elif [ -f "$data/dump.rdb" ] && [ ! -s "$record" ]; then
        # With an AOF switched on, Redis ignores an RDB file, but it loads one under this name.
        warn "$data has only a dump.rdb: it becomes the AOF"
        mv -- "$data/dump.rdb" "$data/$aof_name"
    fi
    for file in "$data"/*.rdb; do
        case ${file##*/} in '*.rdb' | full-sync.rdb | temp-*) continue ;; esac
        [ -s "$aof.manifest" ] || [ -f "$data/$aof_name" ] || [ -s "$record" ] ||
            fail "Redis would start empty beside $file: rename that file to dump.rdb, or move it away"
        warn "$file is not loaded: \`redis-hive restore\` loads such a file"
    done
    for file in "$aof".*.incr.aof; do
        remove_trailing_zeros "$file"
    done
    rm -f -- "$data"/temp-*.rdb "$data"/temp-rewriteaof-*.aof "$aof_dir/temp-$aof_name.incr"
}

persistence_settings() {
    if [ "$persistence" = off ]; then
        printf '%s\n' 'appendonly no' 'dbfilename dump.rdb'
        return 0
    fi
    # A full sync overwrites the RDB file, so it must not be a dump.rdb that somebody has put there.
    printf '%s\n' \
        'appendonly yes' \
        "appendfsync $appendfsync" \
        'no-appendfsync-on-rewrite no' \
        'aof-load-truncated yes' \
        'dbfilename full-sync.rdb'
    [ -z "$rewrite_min_size" ] || echo "auto-aof-rewrite-min-size $rewrite_min_size"
}

# What follows the settings of the user, and wins.
own_settings() {
    persistence_settings
    backlog_settings
    printf '%s\n' \
        'replicaof 127.0.0.1 1' \
        'replica-serve-stale-data no' \
        'save ""' \
        'repl-diskless-sync yes' \
        'repl-diskless-sync-delay 0' \
        'repl-backlog-ttl 0' \
        'rdb-del-sync-files yes' \
        'repl-diskless-load disabled' \
        'daemonize no' \
        'logfile ""' \
        "dir \"$data\""
    open_to_others
    [ -z "$password_file" ] || users
    modules
}

report_overridden() {
    overridden=$(printf '%s\n' "$own" | tr -d '"' | tr '[:upper:]' '[:lower:]' | while read -r name first _; do
        case $name in user | loadmodule | maxmemory) continue ;; esac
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
    each_conf pass_on >&3
    printf '%s\n' "$own" "$@" >&3
    exec 3>&-
}

# Lets a Redis without a port load the AOF, for at most 20 s, because a probe waits for the port. Sets `reason` to its
# words if it gives up, and `polls` to more than 200 if it needs longer.
try_loading() {
    reason='' polls=0 log=/dev/shm/start-redis.$$.log
    (: >"$log") 2>/dev/null || return 0
    tls_off=
    ! find_setting tls-port || tls_off='tls-port 0'
    open_settings 'port 0' "$tls_off" "unixsocket $log.socket" 'unixsocketperm 700' 'loglevel notice' 'auto-aof-rewrite-percentage 0'
    "$program" - <&4 >"$log" 2>&1 &
    child=$!
    while [ $((polls += 1)) -le 200 ] && kill -0 "$child" 2>/dev/null && [ -z "$(sed -n '/eady to accept/p' "$log")" ]; do
        sleep 0.1
    done
    kill -KILL "$child" 2>/dev/null ||
        reason=$(sed -n -E 's/^[^#]* # (.*(RDB|AOF|append only|databases).*)/\1;/p' "$log" | head -n 3 | tr '\n' ' ')
    wait "$child" 2>/dev/null || true
    child=
    rm -f -- "$log" "$log.socket"
}

# The reason why Redis ends while it loads is only in its log, and no command can be run in a container that has ended.
# So after such a start this finds the reason, and waits a minute for a person. The sidecar removes the file `loading`
# when Redis has loaded its data.
explain_failed_load() {
    loading=$data/start-redis.loading
    if [ -e "$loading" ] && [ -s "$aof.manifest" ]; then
        aside=$data/rescued/$(date -u +%Y%m%dT%H%M%SZ)
        cure="Start it with the version, modules and commands that wrote the AOF. Or, if another node has the data, set the files aside in the container of Redis: sh -c 'mkdir -p $aside && mv $aof_dir $aside'"
        try_loading
        [ "$polls" -le 200 ] || note failed "it has ended while it loaded its AOF, and its log has the reason. $cure"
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

[ "$persistence" != aof ] || notes=$data/start-redis.notes
program=$(server)
each_conf check
names=$line_end$(each_conf names_in)$line_end
bind=$(arguments_of '[Bb][Ii][Nn][Dd]')
acl_file=$(arguments_of '[Aa][Cc][Ll][Ff][Ii][Ll][Ee]')
case $acl_file in
'' | /*) ;;
*) acl_file=$data/$acl_file ;;
esac
if [ -n "$password_file" ]; then
    read_passwords
    [ -z "$exporter_file" ] || read_exporter_password
    [ -z "$acl_file" ] || check_acl_file
elif is_loopback_only "$bind"; then
    fail "$conf_dir has 'bind $bind', so no other node could connect to Redis: set a password, or write 'bind * -::*' to let everybody in without one"
fi
case $persistence in
off) prepare_memory ;;
aof) prepare_volume ;;
*) fail "HIVE_PERSISTENCE is '$persistence': set it to off or aof" ;;
esac
own=$(own_settings)
report_overridden
[ "$persistence" = off ] || explain_failed_load
open_settings
exec "$program" - <&4 4<&-

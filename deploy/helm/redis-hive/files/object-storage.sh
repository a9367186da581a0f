#!/bin/sh
# Moves backups of a hive or a cluster between a directory and an S3 bucket. It runs in the image of rclone.
#
# Usage: object-storage.sh upload    stores the files that redis-hive has written below WORK_DIR, and deletes old backups
#        object-storage.sh download  puts a backup into WORK_DIR, unless the release has data already
#
# A backup is a folder FOLDER/backup-TIME with dump.rdb, or with shard-I-of-N.rdb for each shard. Its file SHA256SUMS is
# written last and deleted first, so a folder without that file is unfinished.
#
# RCLONE_CONFIG_STORE_*  the settings of rclone: at least ENDPOINT, ACCESS_KEY_ID and SECRET_ACCESS_KEY
# CA_CERT                the CA certificates of the endpoint, as PEM; empty: those of the image
# SECRET_NAME            the Secret with the credentials, for messages
# BUCKET, WORK_DIR       required
# FOLDER                 the folder of a release in the bucket. For a download it may also be one backup
# KEEP                   upload: how many backups stay; 0: all
# DATA_DIR, PEERS_URL    download: the volume of Redis, and the HTTP port of the release's sidecars
# SHARD, POD_NAME        download: only in a cluster
set -eu
export LC_ALL=C

backup_pattern='backup-[0-9]{8}T[0-9]{6}Z'
rdb_pattern='(dump|shard-[0-9]+-of-[0-9]+)\.rdb'
: "${BUCKET:?}" "${FOLDER:?}" "${WORK_DIR:?}"
# The sidecar ignores hidden files when it looks for a backup.
scratch=$WORK_DIR/.scratch

export RCLONE_CONFIG=/dev/null RCLONE_CONFIG_STORE_TYPE=s3
export RCLONE_CONFIG_STORE_PROVIDER="${RCLONE_CONFIG_STORE_PROVIDER:-Other}"
# Otherwise a mistyped name would create a bucket.
export RCLONE_CONFIG_STORE_NO_CHECK_BUCKET=true
# By default rclone tries for many minutes before it reports an endpoint that does not answer.
export RCLONE_CONTIMEOUT="${RCLONE_CONTIMEOUT:-10s}" RCLONE_TIMEOUT="${RCLONE_TIMEOUT:-1m}"
export RCLONE_LOW_LEVEL_RETRIES="${RCLONE_LOW_LEVEL_RETRIES:-3}"

fail() {
    printf 'ERROR: %s %s\n' "$1" "$consequence" >&2
    exit 1
}

# Runs rclone. If it fails, names the likely cause below rclone's own words, and ends the script.
store() { # ACTION ARGUMENT...
    action=$1
    shift
    rclone "$@" 2>"$scratch/error" && return 0
    tail -n 3 "$scratch/error" >&2
    case $(cat "$scratch/error") in
    *InvalidAccessKeyId* | *SignatureDoesNotMatch*) cause="The server refuses the credentials. Correct them in the Secret $SECRET_NAME." ;;
    *AccessDenied* | *Forbidden*) cause="The server denies access. Check the credentials in the Secret $SECRET_NAME, and their rights on the bucket." ;;
    *NoSuchBucket* | *'directory not found'*) cause="The bucket does not exist. Create it, or correct backup.objectStorage.bucket." ;;
    *x509:*) cause="The server's certificate is not accepted. If a private CA has signed it, add that CA as CA_CERT to the Secret $SECRET_NAME." ;;
    *'dial tcp'*) cause="The server cannot be reached. Check backup.objectStorage.endpoint, and that NetworkPolicies allow the connection." ;;
    *) cause="The lines above have the reason." ;;
    esac
    fail "Cannot $action in the bucket $BUCKET at $RCLONE_CONFIG_STORE_ENDPOINT. $cause"
}

prepare_access() {
    # Without an endpoint, rclone would send the credentials and the data to Amazon.
    [ -n "${RCLONE_CONFIG_STORE_ENDPOINT-}" ] || fail "There is no endpoint. Set backup.objectStorage.endpoint."
    if [ -z "${RCLONE_CONFIG_STORE_ACCESS_KEY_ID-}" ] || [ -z "${RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY-}" ]; then
        fail "There are no credentials. Create the Secret $SECRET_NAME with the keys RCLONE_CONFIG_STORE_ACCESS_KEY_ID and RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY."
    fi
    mkdir -p "$scratch"
    [ -n "${CA_CERT-}" ] || return 0
    printf '%s\n' "$CA_CERT" >"$scratch/ca.crt"
    export RCLONE_CA_CERT="$scratch/ca.crt"
}

# Writes two lists: `files`, with the files that this script may have stored, and `complete`, with the backups, oldest first.
list_backups() { # FOLDER
    # Without the last slash rclone begins with a HEAD request, whose refusal has no reason.
    store "list $1" lsf --recursive --max-depth 2 --files-only "store:$BUCKET/$1/" >"$scratch/listing"
    grep -Ex "$backup_pattern/($rdb_pattern|SHA256SUMS)" "$scratch/listing" | sort >"$scratch/files"
    sed -n 's|/SHA256SUMS$||p' "$scratch/files" >"$scratch/complete"
}

# Prints `keys`, `empty`, or `unknown` for a newer format. The size does not tell, because a file without keys can hold
# functions and data of modules. This skips all that precedes the first key.
contents_of() { # RDB-FILE
    od -An -v -tu1 "$1" 2>/dev/null | awk '
        function finish(result) { print result; exit }
        function byte() {
            if (column >= NF) { if ((getline) <= 0) finish("unknown"); column = 0 }
            return $(++column) + 0
        }
        function skip(count) { while (count-- > 0) byte() }
        # A length. The special encodings of strings are returned as -1 to -4.
        function number(    first, count, value) {
            first = byte()
            if (first < 64) return first
            if (first < 128) return (first - 64) * 256 + byte()
            if (first >= 192) return 191 - first
            for (count = (first == 128 ? 4 : 8); count > 0; count--) value = value * 256 + byte()
            return value
        }
        function skip_string(    size) {
            size = number()
            if (size == -4) { size = number(); number() }
            else if (size < 0) size = (size == -3 ? 4 : -size)
            skip(size)
        }
        function skip_module_data(    type) {
            number()
            while ((type = number()) != 0) {
                if (type == 5) skip_string()
                else if (type > 2) skip(type == 3 ? 4 : 8)
                else number()
            }
        }
        BEGIN {
            skip(9)
            while ((opcode = byte()) != 255) {
                if (opcode == 250) { skip_string(); skip_string() }     # AUX
                else if (opcode == 245) skip_string()                   # FUNCTION2
                else if (opcode == 247) skip_module_data()              # MODULE_AUX
                else if (opcode == 254) { number(); in_database = 1 }   # SELECTDB
                else if (opcode == 251) { number(); number() }          # RESIZEDB
                else finish(in_database ? "keys" : "unknown")
            }
            finish("empty")
        }'
}

# Deletes backups and unfinished uploads that are older than the last KEEP backups up to the new one. Later ones, as after a
# wrong clock, neither push out good backups nor are deleted.
prune() { # NEW-BACKUP
    oldest_kept=$({ awk -v new="$1" '$0 < new' "$scratch/complete" && echo "$1"; } | tail -n "$KEEP" | head -n 1)
    awk -F / -v kept="$oldest_kept" '$1 < kept' "$scratch/files" >"$scratch/old"
    # SHA256SUMS is sorted before the other files of its backup.
    while read -r file; do
        store "delete $FOLDER/$file" deletefile "store:$BUCKET/$FOLDER/$file"
        echo "Deleted $FOLDER/$file"
    done <"$scratch/old"
}

upload() {
    consequence='No backup was stored, and none was deleted.'
    prepare_access
    list_backups "$FOLDER"
    cd "$WORK_DIR"
    # The files of a cluster are in a directory of their own.
    [ -f dump.rdb ] || cd ./*/
    is_empty=true doubtful=
    for file in *.rdb; do
        contents=$(contents_of "$file")
        [ "$contents" = empty ] || is_empty=false
        [ "$contents" = keys ] || doubtful=$file
    done
    ! $is_empty || fail "Redis has no keys. If it has lost its data, restore a backup: docs/operate/restore.md#from-object-storage."
    name=backup-$(date -u +%Y%m%dT%H%M%SZ)
    target=store:$BUCKET/$FOLDER/$name
    sha256sum -- *.rdb >"$scratch/SHA256SUMS"
    store "write $FOLDER/$name" copy --immutable --include '/*.rdb' . "$target"
    # Not every server has a checksum of a large or encrypted object, so the files are read back.
    store "verify $FOLDER/$name" check --download --include '/*.rdb' . "$target"
    store "write $FOLDER/$name" copyto "$scratch/SHA256SUMS" "$target/SHA256SUMS"
    echo "Stored and verified $FOLDER/$name in the bucket $BUCKET."
    consequence='The new backup is complete.'
    [ "$KEEP" -gt 0 ] || return 0
    if [ -n "$doubtful" ]; then
        echo "Old backups are not deleted, because no keys were found in $doubtful. They may have data that is missing now."
    else
        prune "$name"
    fi
}

# Prints nothing if no sidecar answers. Unlike wget, rclone tries all addresses of the name.
ask_sidecar() { # PATH
    NO_PROXY='*' rclone copyurl --stdout --retries 1 --low-level-retries 1 --timeout 10s "$PEERS_URL$1" 2>/dev/null || true
}

# An AOF proves nothing, because Redis also writes one in a restore that fails.
volume_has_data() {
    if [ -z "${SHARD-}" ]; then
        [ -s "$DATA_DIR/redis-hive.record" ]
    else
        grep -qsEv ' myself,master - [0-9]+ [0-9]+ 0 connected$|^vars |^$' "$DATA_DIR/nodes.conf"
    fi
}

# In a cluster that is being restored, some slots have no owner until every shard has loaded its file.
other_pods_have_data() {
    if [ -z "${SHARD-}" ]; then
        ask_sidecar /metrics | grep -Eq '^redis_hive_copies\{state="(current|complete)"\} [1-9]'
    else
        ask_sidecar /status | grep -Eo '"slots": *[0-9]+' | awk -F : '{ sum += $2 } END { exit (sum < 16384) }'
    fi
}

skip_download() { # REASON
    echo "Nothing is restored in this pod, because $1."
    exit 0
}

# Sets `origin` and `name` to the folder and the name of the backup that FOLDER stands for.
choose_backup() {
    origin=$FOLDER name=
    if echo "${FOLDER##*/}" | grep -Eqx "$backup_pattern"; then
        origin=${FOLDER%/*} name=${FOLDER##*/}
    fi
    list_backups "$origin"
    [ -s "$scratch/complete" ] ||
        fail "The bucket $BUCKET has no complete backup in $origin. Set backup.objectStorage.restoreFrom to NAMESPACE/RELEASE of the release that wrote the backups, after its prefix if it had one."
    name=${name:-$(tail -n 1 "$scratch/complete")}
    grep -qx "$name" "$scratch/complete" ||
        fail "$origin/$name is missing or unfinished. The newest complete backups in $origin are: $(tail -n 5 "$scratch/complete" | xargs)."
}

fetch_file() { # FILE DESTINATION
    store "read $origin/$name/$1" copyto "store:$BUCKET/$origin/$name/$1" "$scratch/$1"
    (cd "$scratch" && grep " $1\$" SHA256SUMS | sha256sum -c >/dev/null 2>&1) ||
        fail "$origin/$name/$1 is missing or damaged: it does not match its checksum. Name an older backup in backup.objectStorage.restoreFrom."
    mv "$scratch/$1" "$2"
    echo "Downloaded and verified $origin/$name/$1."
}

download() {
    consequence='Nothing was restored, and this pod does not start without the backup.'
    rm -rf "$scratch" "${WORK_DIR:?}"/*
    # These checks come first, so that a pod of a running release starts without the bucket.
    case ${POD_NAME:--0} in *-0) ;; *) skip_download "the first pod of its shard loads the backup" ;; esac
    ! volume_has_data || skip_download "its volume has data"
    ! other_pods_have_data || skip_download "the release is already running with its own data"
    prepare_access
    choose_backup
    store "read $origin/$name" cat "store:$BUCKET/$origin/$name/SHA256SUMS" >"$scratch/SHA256SUMS"
    shards=$(sed -n 's/.* shard-0-of-\([0-9]*\)\.rdb$/\1/p' "$scratch/SHA256SUMS")
    if [ -z "${SHARD-}" ]; then
        [ -z "$shards" ] || fail "$origin/$name is the backup of a cluster. Restore it with the chart redis-hive-cluster."
        # If the pods find different backups, the sidecars choose by the time in this name.
        fetch_file dump.rdb "$WORK_DIR/$name.rdb"
    else
        [ -n "$shards" ] || fail "$origin/$name is the backup of a hive. Restore it with the chart redis-hive."
        [ "$SHARD" -lt "$shards" ] || skip_download "the backup has only $shards shards"
        mkdir "$WORK_DIR/shards"
        # start-redis.sh reads the number of shards from the name of the first file.
        : >"$WORK_DIR/shards/shard-0-of-$shards.rdb"
        fetch_file "shard-$SHARD-of-$shards.rdb" "$WORK_DIR/shards/"
    fi
}

case ${1-} in
upload) upload ;;
download) download ;;
*) echo 'Usage: object-storage.sh upload|download' >&2 && exit 64 ;;
esac

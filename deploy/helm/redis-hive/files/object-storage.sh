#!/bin/sh
# Moves backups of a hive or a cluster between a directory and a bucket. It runs in the image of rclone. An init container
# has copied redis-hive to WORK_DIR/.redis-hive, which reads the RDB files and the status, and decides what is deleted.
#
# Usage: object-storage.sh upload    stores the files that redis-hive has written below WORK_DIR, and deletes old backups
#        object-storage.sh download  puts a backup into WORK_DIR, unless the release has data already
#
# A backup is a folder FOLDER/backup-TIME with dump.rdb, or with shard-I-of-N.rdb for each shard. Its file SHA256SUMS is
# written last and deleted first, so a folder without that file is unfinished.
#
# RCLONE_CONFIG_STORE_*  the settings of rclone: ENDPOINT, a key, and TYPE: s3 (the default), gcs or azureblob
# WORKLOAD_IDENTITY      true: log in with the cloud identity of the pod, and not with a key
# CA_CERT                the CA certificates of the endpoint, as PEM; empty: those of the image
# SECRET_NAME            the Secret with the credentials, for messages
# BUCKET, WORK_DIR       required
# FOLDER                 the folder of a release in the bucket. For a download it may also be one backup
# KEEP                   upload: how many backups stay; 0: all
# KEEP_LARGEST           upload: false also deletes the largest backup from before a collapse of the data
# RETRY_SECONDS          how long refused connections are tried again (30)
# DATA_DIR, PEERS_URL    download: the volume of Redis, and the HTTP port of the release's sidecars
# SHARD, POD_NAME        download: only in a cluster
set -eu
export LC_ALL=C

backup_pattern='backup-[0-9]{8}T[0-9]{6}Z'
: "${BUCKET:?}" "${FOLDER:?}" "${WORK_DIR:?}" "${RETRY_SECONDS:=30}"
# The sidecar ignores hidden files when it looks for a backup.
scratch=$WORK_DIR/.scratch

fail() {
    printf 'ERROR: %s %s\n' "$1" "$consequence" >&2
    exit 1
}

program() { "$WORK_DIR/.redis-hive" object-storage "$@"; }

# Exports each variable that the Secret has not set.
defaults() { # NAME=VALUE...
    for setting; do eval "export ${setting%%=*}=\"\${${setting%%=*}:-${setting#*=}}\""; done
}

# Runs rclone, and prints its output. If it fails, names the likely cause below rclone's own words, and ends the script.
store() { # ACTION ARGUMENT...
    action=$1
    shift
    until rclone "$@" >"$scratch/output" 2>"$scratch/error"; do
        # Some network plugins refuse the connections of a new pod for its first seconds.
        grep -q 'dial tcp' "$scratch/error" && [ "$(date +%s)" -lt "$retry_until" ] && sleep 1 && continue
        tail -n 3 "$scratch/error" >&2
        fail "Cannot $action in the bucket $BUCKET at $RCLONE_CONFIG_STORE_ENDPOINT. $(likely_cause)"
    done
    cat "$scratch/output"
}

likely_cause() {
    case $(cat "$scratch/error") in
    *x509:*) echo "The server's certificate is not accepted. If a private CA has signed it, add that CA as CA_CERT to the Secret $SECRET_NAME." ;;
    *'dial tcp'*) echo "The server cannot be reached. Check backup.objectStorage.endpoint, and that NetworkPolicies allow the connection." ;;
    *'failed to refresh cached credentials'* | *oauth2* | *'metadata: '* | *'default credentials'* | *IdentityCredential*)
        echo "The cloud has issued no token. Check $login." ;;
    *InvalidAccessKeyId* | *SignatureDoesNotMatch* | *AuthenticationFailed*) echo "The server refuses the credentials. Check $login." ;;
    *AccessDenied* | *[Ff]orbidden* | *'Error 403'* | *AuthorizationPermissionMismatch*)
        echo "The server denies access. Check $login, and the rights on the bucket and on its encryption key." ;;
    *NoSuchBucket* | *'directory not found'*) echo "The bucket does not exist. Create it, or correct backup.objectStorage.bucket." ;;
    *) echo "The lines above have the reason." ;;
    esac
}

# Sets what each type of storage needs. `key` is empty without a static key, and `key_names` says how to give one.
configure_rclone() {
    export RCLONE_CONFIG=/dev/null
    # Otherwise a mistyped name would create a bucket.
    export RCLONE_CONFIG_STORE_NO_CHECK_BUCKET=true RCLONE_CONFIG_STORE_NO_CHECK_CONTAINER=true
    # By default rclone tries for many minutes before it reports an endpoint that does not answer.
    defaults RCLONE_CONFIG_STORE_TYPE=s3 RCLONE_CONTIMEOUT=10s RCLONE_TIMEOUT=1m RCLONE_LOW_LEVEL_RETRIES=3
    # A pod that has no identity must not fall back to that of its Kubernetes node.
    defaults AWS_EC2_METADATA_DISABLED=true AZURE_TOKEN_CREDENTIALS=WorkloadIdentityCredential
    case $RCLONE_CONFIG_STORE_TYPE in
    gcs)
        RCLONE_CONFIG_STORE_ENDPOINT=${RCLONE_CONFIG_STORE_ENDPOINT%%/storage/v1*}
        RCLONE_CONFIG_STORE_ENDPOINT=${RCLONE_CONFIG_STORE_ENDPOINT%/}/storage/v1/
        # A bucket with uniform access refuses an object that has an ACL.
        defaults RCLONE_CONFIG_STORE_BUCKET_POLICY_ONLY=true
        key=${RCLONE_CONFIG_STORE_SERVICE_ACCOUNT_CREDENTIALS-} key_names=RCLONE_CONFIG_STORE_SERVICE_ACCOUNT_CREDENTIALS
        ;;
    azureblob)
        key=${RCLONE_CONFIG_STORE_ACCOUNT:+${RCLONE_CONFIG_STORE_KEY-}}${RCLONE_CONFIG_STORE_SAS_URL-}
        key_names='RCLONE_CONFIG_STORE_ACCOUNT and RCLONE_CONFIG_STORE_KEY'
        ;;
    *)
        defaults RCLONE_CONFIG_STORE_PROVIDER=Other
        # rclone does not pass its region on to the token exchange, which fails without one.
        export AWS_REGION="${AWS_REGION:-${RCLONE_CONFIG_STORE_REGION:-us-east-1}}"
        # With SSE-KMS an ETag is no MD5, and rclone would report a damaged file. This script compares the contents instead.
        defaults RCLONE_IGNORE_CHECKSUM=true RCLONE_CONFIG_STORE_USE_MULTIPART_ETAG=false
        # Google changes this header before it checks the signature, and refuses this parameter. S3 requires neither.
        defaults RCLONE_CONFIG_STORE_SIGN_ACCEPT_ENCODING=false RCLONE_CONFIG_STORE_USE_X_ID=false
        key=${RCLONE_CONFIG_STORE_ACCESS_KEY_ID:+${RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY-}}
        key_names='RCLONE_CONFIG_STORE_ACCESS_KEY_ID and RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY'
        ;;
    esac
}

prepare_access() {
    # Without an endpoint, rclone would send the credentials and the data to Amazon.
    [ -n "${RCLONE_CONFIG_STORE_ENDPOINT-}" ] || fail "There is no endpoint. Set backup.objectStorage.endpoint."
    configure_rclone
    if [ "${WORKLOAD_IDENTITY-}" = true ]; then
        export RCLONE_CONFIG_STORE_ENV_AUTH=true
        login="the cloud identity of this pod's ServiceAccount (docs/operate/bucket-access.md)"
        # rclone would prefer a key that is still in the Secret, and a test of the identity would prove nothing.
        unset RCLONE_CONFIG_STORE_ACCESS_KEY_ID RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY RCLONE_CONFIG_STORE_SERVICE_ACCOUNT_CREDENTIALS
    else
        login="the credentials in the Secret $SECRET_NAME"
        [ -n "$key" ] ||
            fail "There are no credentials. Create the Secret $SECRET_NAME with $key_names, or set backup.objectStorage.workloadIdentity."
    fi
    retry_until=$(($(date +%s) + RETRY_SECONDS))
    mkdir -p "$scratch"
    [ -n "${CA_CERT-}" ] || return 0
    printf '%s\n' "$CA_CERT" >"$scratch/ca.crt"
    export RCLONE_CA_CERT="$scratch/ca.crt"
}

list() { # FOLDER COMMAND...
    folder=$1
    shift
    # Without the last slash rclone begins with a HEAD request, whose refusal has no reason.
    store "list $folder" "$@" --recursive --max-depth 2 --files-only "store:$BUCKET/$folder/" >"$scratch/listing"
}

prune() { # NEW-BACKUP
    list "$FOLDER" lsjson --no-modtime --no-mimetype
    program expired "$scratch/listing" "$1" "$KEEP" "${KEEP_LARGEST:-true}" >"$scratch/old" || fail "No old backup was deleted."
    while read -r file; do
        store "delete $FOLDER/$file" deletefile "store:$BUCKET/$FOLDER/$file"
        echo "Deleted $FOLDER/$file"
    done <"$scratch/old"
}

upload() {
    consequence='No backup was stored, and none was deleted.'
    prepare_access
    # Of all requests, this one gets the clearest error if a setting is wrong.
    list "$FOLDER" lsf
    cd "$WORK_DIR"
    # The files of a cluster are in a directory of their own.
    [ -f dump.rdb ] || cd ./*/
    has_keys=$(program has-keys ./*.rdb) || fail "The new backup cannot be read."
    [ "$has_keys" = true ] || fail "Redis has no keys. If it has lost its data, restore a backup: docs/operate/restore.md#after-a-flushall."
    name=backup-$(date -u +%Y%m%dT%H%M%SZ)
    target=store:$BUCKET/$FOLDER/$name
    sha256sum -- *.rdb >"$scratch/SHA256SUMS"
    store "write $FOLDER/$name" copy --immutable --include '/*.rdb' . "$target"
    # Not every server has a checksum of a large or encrypted object, so the files are read back.
    store "verify $FOLDER/$name" check --download --include '/*.rdb' . "$target"
    store "write $FOLDER/$name" copyto "$scratch/SHA256SUMS" "$target/SHA256SUMS"
    store "verify $FOLDER/$name" check --download --include /SHA256SUMS "$scratch" "$target"
    echo "Stored and verified $FOLDER/$name in the bucket $BUCKET."
    consequence='The new backup is complete.'
    [ "$KEEP" -eq 0 ] || prune "$name"
}

# An AOF proves nothing, because Redis also writes one in a restore that fails.
volume_has_data() {
    if [ -z "${SHARD-}" ]; then
        [ -s "$DATA_DIR/redis-hive.record" ]
    else
        grep -qsEv ' myself,master - [0-9]+ [0-9]+ 0 connected$|^vars |^$' "$DATA_DIR/nodes.conf"
    fi
}

skip_download() { # REASON
    echo "This pod downloads no backup, because $1. \`redis-hive status\` says whether the backup was loaded."
    exit 0
}

# Sets `origin` and `name` to the folder and the name of the backup that FOLDER stands for.
choose_backup() {
    origin=$FOLDER name=
    if echo "${FOLDER##*/}" | grep -Eqx "$backup_pattern"; then
        origin=${FOLDER%/*} name=${FOLDER##*/}
    fi
    list "$origin" lsf
    sed -En "s|^($backup_pattern)/SHA256SUMS\$|\\1|p" "$scratch/listing" | sort >"$scratch/complete"
    if [ ! -s "$scratch/complete" ]; then
        others=$(rclone lsf --dirs-only "store:$BUCKET/${origin%/*}/" 2>/dev/null | head -n 20 | xargs)
        fail "The bucket $BUCKET has no complete backup in $origin. Set backup.objectStorage.restoreFrom to the folder of the release that wrote the backups: NAMESPACE/RELEASE, after its prefix if it had one. For a subchart, or with nameOverride or fullnameOverride, it is NAMESPACE/RELEASE_FULLNAME.${others:+ The folders in ${origin%/*} are: $others.}"
    fi
    name=${name:-$(tail -n 1 "$scratch/complete")}
    grep -qx "$name" "$scratch/complete" ||
        fail "$origin/$name is missing or unfinished. The newest complete backups in $origin are: $(tail -n 5 "$scratch/complete" | xargs)."
}

fetch_file() { # FILE DESTINATION
    store "read $origin/$name/$1" copyto "store:$BUCKET/$origin/$name/$1" "$scratch/$1"
    (cd "$scratch" && grep " $1\$" SHA256SUMS | sha256sum -c >/dev/null 2>&1) ||
        fail "$origin/$name/$1 is missing or damaged: it does not match its checksum. Name an older backup in backup.objectStorage.restoreFrom."
    mv "$scratch/$1" "$2"
    echo "Downloaded $origin/$name/$1, but it is not loaded yet, and will not be if another pod has data." \
        "\`redis-hive status\` says whether the backup was loaded."
}

download() {
    consequence='Nothing was restored, and this pod does not start without the backup.'
    rm -rf "$scratch" "${WORK_DIR:?}"/*
    # These checks come first, so that a pod of a running release starts without the bucket.
    case ${POD_NAME:--0} in *-0) ;; *) skip_download "the first pod of its shard loads the backup" ;; esac
    ! volume_has_data || skip_download "its volume has data"
    echo "Asking for up to $RETRY_SECONDS s whether other pods have data."
    [ "$(program has-data "$PEERS_URL" "$RETRY_SECONDS")" != true ] || skip_download "other pods are running with data"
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

#!/bin/sh
# Refuses a `helm rollback` that changes the members in a way that `helm upgrade` refuses (templates/_members.tpl).
# Helm renders no template for a rollback, so this script asks the running nodes for their members.
#
# MEMBERS  the --members of the revision that would return; empty: it has none
# PODS     the member names of its pods, separated by commas
# NODES    where its pods answer HTTP, as HOST:PORT, separated by blanks
# RETRY_SECONDS  how long to wait for a first answer, because some network plugins reject a new pod at first
set -eu
# As the first process of a container, a shell ignores these signals unless it has a trap.
trap 'exit 1' TERM INT

# The images of Redis have either wget (Alpine) or bash (Debian).
fetch_status() { # HOST:PORT
    if command -v wget >/dev/null; then
        timeout 3 wget -qO- "http://$1/status"
    else
        # shellcheck disable=SC2016
        timeout 3 bash -c 'exec 3<>"/dev/tcp/${0%:*}/${0##*:}" && printf "GET /status HTTP/1.0\r\n\r\n" >&3 && cat <&3' "$1"
    fi
}

# Succeeds if the connection is accepted, and then closed or reset without an answer.
drops_connection() { # HOST:PORT
    if command -v wget >/dev/null; then
        # Only the message tells this from a refused connection. The first one is that of BusyBox.
        case $(timeout 3 wget -O /dev/null "http://$1/status" 2>&1) in
        *'error getting response'* | *'No data received'* | *'reset by peer'*) ;;
        *) false ;;
        esac
    else
        # shellcheck disable=SC2016
        timeout 3 bash -c 'trap "" PIPE; exec 3<>"/dev/tcp/${0%:*}/${0##*:}" && ! { printf "GET /status HTTP/1.0\r\n\r\n" >&3 && read -r <&3; }' "$1" 2>/dev/null
    fi
}

# Prints the names that the second list lacks, one a line.
missing_from() { # NAMES LIST
    for name in $(echo "$1" | tr , ' '); do
        case ,$2, in *",$name,"*) ;; *) echo "$name" ;; esac
    done
}

members=$(echo "${MEMBERS-}" | sed 's/:witness//g')
first_pod=${PODS%%,*} has_answer='' has_leader='' refused=''
deadline=$(($(date +%s) + RETRY_SECONDS))
while true; do
    for node in $NODES; do
        status=$(fetch_status "$node" | tr -d ' "\r\n')
        [ -z "$status" ] || has_answer=yes
        case $status in *listed:\[*) ;; *) continue ;; esac
        case ${status#*,leader:} in null*) ;; *) has_leader=yes ;; esac
        listed=$(echo "$status" | sed -e 's/.*listed:\[\([^]]*\)].*/\1/' -e 's/:witness//g')
        changes=$({ missing_from "$members" "$listed" && missing_from "$listed" "$members"; } | wc -l)
        if [ "$changes" -eq 0 ]; then
            # The rollback undoes a rollout that is not complete.
            echo "$node has the members of this revision"
            exit
        fi
        # The rollback deletes no member of another site.
        deleted=$(missing_from "$listed" "$members,$PODS" | sed -n -E "/^${first_pod%-0}-(witness-)?[0-9]+\$/p")
        if [ -n "$deleted" ] || { [ -n "$members" ] && [ "$changes" -gt 1 ]; }; then
            refused=$listed
        fi
    done
    if [ -n "$has_answer" ] || [ "$(date +%s)" -ge "$deadline" ]; then break; fi
    sleep 1
done
# The nodes may be healthy behind a proxy that refuses this pod.
for node in $NODES; do
    if [ -z "$has_answer" ] && drops_connection "$node"; then
        echo "$node accepts the connection and closes it without an answer, so nothing was checked. A service mesh that demands mTLS does that:" \
            "let it admit plain connections to this port, as docs/connect/networks.md#in-a-service-mesh describes" >&2
        exit 1
    fi
done
# A hive without a leader has no clients to protect, and may need any change.
if [ -n "$refused" ] && [ -n "$has_leader" ]; then
    echo "the hive would have no leader if its members ($refused) changed like this in one step." \
        "Run \`helm upgrade\` with the values of that revision, which names the steps: docs/operate/upgrade.md#undo-a-change-of-the-members" >&2
    exit 1
fi
echo "no node with a leader has members that this rollback would endanger"

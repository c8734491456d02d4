#!/bin/sh
# Installs this directory's files into /etc/remora, then starts or reloads the agent.
set -eu
usage="usage: sudo $0 [--force] [--remove APP]... [--restore BACKUP]
  --force           install although the existing agent seems to be another one
  --remove APP      drop an installed app that this directory lacks
  --restore BACKUP  after the loss of all servers, on the first one only"
etc=/etc/remora
data=/var/lib/remora
previous=$etc.previous
rules=/etc/polkit-1/rules.d/50-remora-install.rules
socket=/run/remora/control.sock
secrets="join-token management-token api-ca.key"
# Not the server or the token of an administrator who installs on their own machine.
export REMORA_HTTP_ADDR=unix:$socket
unset REMORA_TOKEN REMORA_TOKEN_FILE CONSUL_HTTP_TOKEN CONSUL_HTTP_TOKEN_FILE

fail() {
    printf '%s\n' "$0: $*" >&2
    exit 1
}

refuse_argument() {
    printf '%s\n' "$0: $1" "$usage" >&2
    exit 2
}

parse_arguments() {
    force='' removed='' backup=''
    while [ $# -gt 0 ]; do
        case $1 in
        --force) force=yes ;;
        --remove)
            [ -n "${2:-}" ] || refuse_argument "--remove needs an app"
            removed="$removed $(echo "$2" | tr '[:upper:]' '[:lower:]')"
            shift
            ;;
        --restore)
            [ -f "${2:-}" ] || refuse_argument "--restore needs a backup file"
            backup=$(realpath -- "$2")
            shift
            ;;
        -h | --help) echo "$usage" && exit ;;
        *) refuse_argument "unknown argument $1" ;;
        esac
        shift
    done
}

# Prints the top-level keys $1 of the config $2 with their contents, without comments and quotes.
section() {
    [ ! -e "$2" ] || tr -d "\"'\r" <"$2" | awk -v keys="^($1):" '
        { sub(/(^| )#.*/, ""); sub(/ +$/, "") }
        /^[a-z_]+:/ { inside = $0 ~ keys }
        inside'
}

setting() { # KEY CONFIG
    section "$1" "$2" | sed -n "s/^$1: *//p"
}

# Prints the services of a config. Checks and metadata have names too, but are nested deeper.
apps() {
    section services "$1" | awk '
        !indent && match($0, /^ *- +/) { indent = RLENGTH }
        { entry = substr($0, indent + 1); sub(/^services: *\[/, "", entry) }
        entry ~ /^(name:| *[{])/ {
            while (gsub(/: *(\[[^][]*\]|[{][^{}]*[}])/, "", entry)) continue
            for (n = split(entry, fields, / *[{},] */); n; n--)
                if (sub(/^name: */, "", fields[n])) print tolower(fields[n])
        }' | sort -u
}

is_running() {
    systemctl is-active --quiet remora
}

has_data() {
    [ -n "$(ls -A --ignore=lost+found $data 2>/dev/null)" ]
}

check_apps() {
    for app in $removed; do
        ! apps remora.yaml | grep -qxFe "$app" || fail "--remove $app: this directory has that app"
    done
    lost=
    for app in $(apps $etc/remora.yaml); do
        case "$removed $(apps remora.yaml | xargs) " in *" $app "*) ;; *) lost="$lost $app" ;; esac
    done
    [ -z "$lost" ] || fail "nothing was installed, because this host would lose these apps:$lost
To keep them, write one directory for all apps of the host: remora app --file A.yaml --file B.yaml
To drop them, add$(echo "$lost" | sed 's/ / --remove /g')"
}

# An app's directory has the id of its cluster. A server's has secrets, which are rotated one at a time.
is_same_cluster() {
    if [ -e cluster-id ]; then
        ! grep -qs '"cluster":' $data/identity || grep -qF "\"$(cat cluster-id)\"" $data/identity
    else
        cmp -s join-token $etc/join-token || cmp -s api-ca.key $etc/api-ca.key ||
            cmp -s management-token $etc/management-token
    fi
}

check_identity() {
    role=$(setting role $etc/remora.yaml)
    if [ -e cluster-id ] && { [ "$role" = server ] || [ "$role" = relay ]; }; then
        fail "this host runs a $role, which an app's edge would replace: install the app on another host"
    fi
    if ! is_same_cluster || [ "$(setting node remora.yaml)" != "$(setting node $etc/remora.yaml)" ]; then
        fail "this host has an agent with another join token or name. If it belongs to another cluster, stop it and move
$data away. To give it these files and keep its data, add --force"
    fi
}

# An invalid config must not replace a working one.
check_config() {
    trap 'rm -f .check.yaml' EXIT
    sed -E "s#$etc/(join-token|management-token|api-ca.key|templates/)#./\\1#g" remora.yaml >.check.yaml
    chmod -R go-rwx .
    remora check-config .check.yaml >/dev/null || fail "remora.yaml is invalid on this host; nothing was installed"
    # polkit 0.105 ignores rules in JavaScript.
    [ -z "$(polkit_rules remora.yaml)" ] || pkaction --version 2>/dev/null | grep -qv ' 0\.105$' ||
        fail "a template's systemctl command needs polkit 0.106 or later (apt install polkitd); nothing was installed"
}

# Prints a rule for each command `systemctl VERB UNIT` of a config. The pattern keeps code out of it.
polkit_rules() {
    section 'templates|files|reloads' "$1" | tr -d '[],' |
        sed -nE 's/^[ -]*(-|reload:|command:) (sh -c )?systemctl (reload|restart|reload-or-restart) (\w[[:alnum:]_.@:-]*)$/\3 \4/p' |
        sed -E '/\.(service|socket|target|timer|path|mount)$/!s/$/.service/' | LC_ALL=C sort -u |
        while read -r verb unit; do
            cat <<RULE
// Remora's installer derives this from $etc/remora.yaml, and overwrites changes.
polkit.addRule(function (action, subject) {
    if (subject.user == "remora" && action.id == "org.freedesktop.systemd1.manage-units" &&
        action.lookup("unit") == "$unit" && action.lookup("verb") == "$verb")
        return polkit.Result.YES;
});
RULE
        done
}

update_polkit() {
    wanted=$(polkit_rules $etc/remora.yaml)
    [ "$wanted" != "$(cat $rules 2>/dev/null)" ] || return 0
    rm -f $rules
    [ -z "$wanted" ] || echo "$wanted" | install -D -m 0644 /dev/stdin $rules
    # polkit notices the change by itself, but possibly after the agent's first command.
    if systemctl is-active --quiet polkit; then
        systemctl reset-failed polkit
        systemctl try-restart polkit
    fi
}

create_directories() {
    [ -e directories ] || return 0
    while IFS= read -r directory; do
        [ -e "$directory" ] || install -d -o remora -g remora "$directory"
        runuser -u remora -- test -w "$directory" ||
            fail "the user remora cannot write rendered files to $directory: allow that, or choose another directory"
    done <directories
}

check_restore() {
    [ "$(setting role remora.yaml)" = server ] || fail "--restore needs the directory of a server"
    if has_data || is_running; then
        fail "--restore needs an empty server: stop the agent, and move $data away"
    fi
}

restore() {
    install -d -o remora -g remora -m 0700 $data
    configured=$(section cluster remora.yaml | sed -nE 's/.*backup_key_file: *([^,}]*[^ ,}]).*/\1/p')
    for key in authority "$configured" api-ca.key; do
        [ -e "$key" ] || continue
        section cluster remora.yaml | grep -oE '([[:alnum:].-]+|\[[[:xdigit:]:]+\]):[0-9]+' | sed 's/^/--join=/' |
            xargs remora recover --data-dir $data --backup "$backup" --key "$key" --node "$(setting node remora.yaml)" >/dev/null &&
            return
    done
    fail "the backup was not restored, and nothing was installed"
}

any_differs() { # FILE...
    for file; do
        [ ! -e "$file" ] || cmp -s "$file" "$etc/$file" || return 0
    done
    return 1
}

destinations() { # CONFIG
    section templates "$1" | sed -n 's#^[ -]*destination: /#/#p'
}

# The copy outlasts an interrupted run, whose files may be the broken ones.
save_previous() {
    [ ! -d $previous ] || return 0
    rm -rf $previous.partial
    cp -aT $etc $previous.partial
    # Not as root: the agent's user controls these directories, and could plant links.
    destinations remora.yaml | while IFS= read -r file; do
        [ -e "$file" ] || { printf '%s\n' "$file" >>$previous.partial/.new-destinations && continue; }
        destinations $etc/remora.yaml | grep -qxFe "$file" || printf '%s\n' "$file" "$(realpath "$file")"
    done | sort -u | (umask 077 && runuser -u remora -- tar -cP --verbatim-files-from -T - -f - >$previous.partial/.replaced.tar) ||
        fail "the user remora cannot back up a file that a new template would replace; nothing was installed"
    mv $previous.partial $previous
}

copy_files() {
    # A reload reads no secrets. The marker outlasts an interrupted run.
    for secret in $secrets; do
        ! any_differs "$secret" || install -D /dev/null $etc/.restart
    done
    for file in $secrets templates/* remora.yaml; do
        [ ! -e "$file" ] || install -D --compare --backup=numbered -g remora -m 0640 "$file" "$etc/$file"
    done
    # The secrets must survive a power loss once the agent has used them.
    find $etc \( -type f -o -type d \) -exec sync $etc/.. {} +
}

read_status() {
    status=$(remora status --json 2>/dev/null)
}

# Prints the entries of the status board whose "LEVEL SUBJECT" matches $1, and fails if there are none.
# Unlike the problems that a server lists, the board is only about this host.
board() {
    printf '%s\n' "$status" | awk -F '"' -v pattern="^($1)" '
        /^  "/ { inside = $2 == "board" }
        { value = $0; sub(/^[^:]*: "/, "", value); sub(/",?$/, "", value); entry[$2] = value }
        inside && /^    }/ && (entry["level"] " " entry["subject"]) ~ pattern {
            sub(/^files\/(reload\/)?/, "", entry["subject"])
            gsub(/\\n/, " ", entry["text"]); gsub(/\\"/, "\"", entry["text"])
            print entry["subject"] ": " entry["text"]
        }' | grep .
}

apply_files() {
    # A restart also retries a failed command at once.
    if [ ! -e $etc/.restart ] && is_running && remora ready >/dev/null 2>&1 &&
        read_status && ! board 'failed files/' >/dev/null; then
        reloaded=$(remora reload) || roll_back reload "the agent has rejected the config"
        case $reloaded in *"needs a restart"*) ;; *) applied_by=reload && return ;; esac
    fi
    systemctl restart remora || roll_back restart "the agent cannot start: see journalctl -u remora"
    rm -f $etc/.restart
}

# Sets $outcome to ready, bootstrapping, failed or late. $reason explains the last two.
await_agent() {
    deadline=$(($(date +%s) + 60))
    while [ "$(date +%s)" -lt $deadline ]; do
        outcome=failed
        reason=$(remora ready --wait 1s 2>&1) && reason=
        is_running || { reason="the agent has exited: see journalctl -u remora" && return; }
        case $reason in
        *"of another cluster"*) return ;;
        *"met "[0-9]*" of "[0-9]*" agents"*) outcome=bootstrapping && return ;;
        esac
        if read_status && ! printf '%s\n' "$status" | grep -q '^  "files_pending": true'; then
            failures=$(board 'failed files/') && reason=$failures && return
            # The probe names only the files.
            case $reason in
            *": not written "*) reason=$(board 'warning files/' | grep -v 'the first sync$' || echo "$reason") ;;
            esac
            # An agent stays ready while the servers refuse it or its new token, or a new template lacks data.
            [ -n "$reason" ] || reason=$(board 'warning cluster/(token|admission)$' ||
                board 'warning files/' | grep ': waiting for ') || { outcome=ready && return; }
        fi
        sleep 0.2
    done
    outcome=late
    reason=${reason:-a template or its command has not finished}
}

# No previous template would repair these files, and a broken one could keep its app from starting.
revert_new_destinations() {
    runuser -u remora -- tar -xPpf - <$previous/.replaced.tar || true
    [ ! -s $previous/.new-destinations ] || runuser -u remora -- xargs -d '\n' rm -f <$previous/.new-destinations || true
}

# Returns to the files of the agent that was running, by a reload or restart ($1), and fails with $2.
roll_back() {
    [ -d $previous ] || fail "$2"
    for file in $secrets templates/* .restart; do
        [ -e "$previous/$file" ] || rm -f "$etc/$file"
    done
    cp -aT $previous $etc
    rm -f $etc/.new-destinations $etc/.replaced.tar
    revert_new_destinations
    update_polkit
    systemctl "$1" remora || fail "$2. The previous config is back, but the $1 has failed"
    # The agent may have written them again. Stopping it first would close its upstreams' sockets.
    revert_new_destinations
    rm -rf $previous
    await_agent
    [ $outcome = ready ] || fail "$2. The previous config is back, but: $reason"
    fail "$2. The previous config is back"
}

# A loop over the servers must not stop the next one while the quorum depends on it.
await_failure_tolerance() {
    if ! command -v curl >/dev/null; then
        echo "curl is missing: wait until \`remora status\` passes before you continue with the next server"
        return
    fi
    curl -qfs --retry 60 --retry-delay 1 --retry-max-time 60 --max-time 10 --noproxy '*' \
        --unix-socket $socket 'http://localhost/readyz?startup' >/dev/null ||
        fail "the files are installed, but no other server may stop now: see remora status"
}

parse_arguments "$@"
cd "$(dirname "$0")"
[ "$(id -u)" = 0 ] || fail "run it as root"
{ command -v remora && id remora; } >/dev/null 2>&1 || fail "install the remora package first"
[ -z "$backup" ] || check_restore
check_config
check_apps
if [ -z "$force" ] && has_data; then check_identity; fi
create_directories
[ -z "$backup" ] || restore

was_running=
! is_running || was_running=yes
# shellcheck disable=SC2086 # $secrets is a list.
if [ -n "$was_running" ] && any_differs $secrets templates/* remora.yaml; then save_previous; fi
copy_files
update_polkit
systemctl is-enabled --quiet remora || systemctl enable --quiet remora
result=unchanged applied_by=restart
# Equal files are not in effect after an interrupted run, or after a reload that was not applied.
if [ -z "$was_running" ] || [ -d $previous ] || [ -e $etc/.restart ] ||
    { read_status && board '[a-z]+ config$' >/dev/null; }; then
    apply_files
    result=installed
    # The new files may come to work after this run has ended, so no later run may return to the copy.
    if [ -d $previous ]; then mv -T $previous $previous.partial && previous=$previous.partial; fi
fi

await_agent
is_running || applied_by=restart
[ $outcome != failed ] || roll_back $applied_by "$reason"
rm -rf $previous $previous.partial
[ $outcome != late ] || fail "the files are installed, but $reason"
if [ $outcome = bootstrapping ]; then
    echo "$result; this server waits for the others"
else
    if [ "$(setting role remora.yaml)" = server ]; then await_failure_tolerance; fi
    if read_status && reason=$(board 'warning settings/datacenter$'); then fail "the files are installed, but ${reason#*: }"; fi
    echo "$result; the agent is ready"
    remora status
fi
echo "$PWD holds secrets: delete it, unless it is your original"

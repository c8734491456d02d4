#!/bin/sh
# Installs this directory's files into /etc/remora, then starts or reloads the agent.
#
# usage: sudo ./install [--force]          --force replaces the join token or the name of an existing agent
#        sudo ./install --restore BACKUP   after the loss of all servers, on the first one only
set -eu
backup=
[ "${1:-}" != --restore ] || backup=$(realpath -e "${2:?--restore needs a backup}")
cd "$(dirname "$0")"
etc=/etc/remora
# Not the server or the token of an administrator who installs on their own machine.
export REMORA_HTTP_ADDR=unix:/run/remora/control.sock
unset REMORA_TOKEN REMORA_TOKEN_FILE CONSUL_HTTP_TOKEN CONSUL_HTTP_TOKEN_FILE

fail() {
    echo "$0: $*" >&2
    exit 1
}

[ "$(id -u)" = 0 ] || fail "run it as root"
{ command -v remora && id remora; } >/dev/null 2>&1 || fail "install the remora package first"

if [ "${1:-}" != --force ] && [ -n "$(ls -A --ignore=lost+found /var/lib/remora 2>/dev/null)" ]; then
    if ! cmp -s join-token $etc/join-token || [ "$(grep '^node:' remora.yaml)" != "$(grep -s '^node:' $etc/remora.yaml)" ]; then
        fail "this host has an agent with another join token or name. If it belongs to another cluster, stop it and move
/var/lib/remora away. To give it these files and keep its data, add --force"
    fi
fi

# An invalid config must not replace a working one.
sed -E "s#$etc/(join-token|management-token|api-ca.key|templates/)#./\\1#g" remora.yaml >.check.yaml
trap 'rm -f .check.yaml' EXIT
chmod -R go-rwx .
remora check-config .check.yaml >/dev/null || fail "remora.yaml is invalid on this host; nothing was installed"

if [ -e directories ]; then
    while IFS= read -r directory; do
        [ -e "$directory" ] || install -d -o remora -g remora "$directory"
        runuser -u remora -- test -w "$directory" ||
            fail "the user remora cannot write rendered files to $directory: allow that, or choose another directory"
    done <directories
fi

if [ -n "$backup" ]; then
    key=api-ca.key
    [ ! -e authority ] || key=authority
    install -d -o remora -g remora -m 0700 /var/lib/remora
    remora recover --data-dir /var/lib/remora --backup "$backup" --key $key \
        --node "$(sed -n 's/^node: *//p' remora.yaml | tr -d "\"'")" >/dev/null
fi

# The copy outlasts an interrupted run, whose files may be the broken ones.
previous=$etc.previous
if [ ! -d $previous ] && systemctl is-active --quiet remora; then
    cp -aT $etc $previous.partial
    mv $previous.partial $previous
fi

# Returns to the files of the agent that was running, with `systemctl $1`.
roll_back() {
    [ -d $previous ] || fail "$2"
    cp -aT $previous $etc
    rm -r $previous
    systemctl "$1" remora
    fail "$2. Its previous config is back"
}

# A reload reads no secrets. The marker outlasts an interrupted run.
for file in join-token management-token api-ca.key; do
    [ ! -e $file ] || cmp -s $file $etc/$file || install -D /dev/null $etc/.restart
done
for file in join-token management-token api-ca.key templates/* remora.yaml; do
    [ ! -e "$file" ] || install -D --compare --backup=numbered -g remora -m 0640 "$file" "$etc/$file"
done

# The secrets must survive a power loss once the agent has used them.
find $etc \( -type f -o -type d \) -exec sync $etc/.. {} +
systemctl enable --quiet remora
if [ ! -e $etc/.restart ] && systemctl is-active --quiet remora && remora ready >/dev/null 2>&1; then
    reloaded=$(remora reload) || roll_back reload "the agent has rejected the config"
    case $reloaded in *"needs a restart"*) systemctl restart remora ;; esac
else
    systemctl restart remora
fi
rm -f $etc/.restart

for _ in $(seq 15); do
    if reason=$(remora ready --wait 4s 2>&1); then
        echo "installed; the agent is ready"
        status=$(remora status)
        printf '%s\n' "$status"
        case $status in *"critical  file "*) roll_back restart "a file cannot be rendered" ;; esac
        rm -rf $previous
        exit
    fi
    systemctl is-active --quiet remora || roll_back restart "the agent has exited: see journalctl -u remora"
    case $reason in
    *"of another cluster"*) break ;;
    *"met "[0-9]*" of "[0-9]*" agents"*)
        rm -rf $previous
        echo "installed; this server waits for the others"
        exit
        ;;
    esac
done
fail "the files are installed, but $reason"

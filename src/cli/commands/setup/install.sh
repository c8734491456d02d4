#!/bin/sh
# Installs this directory's files into /etc/remora, then starts or reloads the agent.
#
# usage: sudo ./install [--force]     --force replaces the join token or the name of an existing agent
set -eu
cd "$(dirname "$0")"
etc=/etc/remora

fail() {
    echo "$0: $*" >&2
    exit 1
}

[ "$(id -u)" = 0 ] || fail "run it as root"
{ command -v remora && id remora; } >/dev/null 2>&1 || fail "install the remora package first"

action=reload-or-restart
if [ "${1:-}" = --force ]; then
    action=restart
elif [ -n "$(ls -A /var/lib/remora 2>/dev/null)" ]; then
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

for file in join-token management-token api-ca.key templates/* remora.yaml; do
    [ ! -e "$file" ] || install -D --compare --backup=numbered -g remora -m 0640 "$file" "$etc/$file"
done

systemctl enable --quiet remora
systemctl $action remora
if remora ready --wait 5s >/dev/null 2>&1; then
    echo "installed; the agent is ready"
else
    echo "installed; the agent is not ready yet. New servers wait for each other; otherwise see: systemctl status remora"
fi

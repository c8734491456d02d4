# shellcheck shell=bash
# Hosts for the deployment guide: namespaces on a bridge, with stand-ins for ssh, scp and systemctl.
# Source it as root in a sandbox with its own network, processes and /etc, as scripts/check-docs has.

hosts=$(mktemp -d -p "$PWD" .hosts.XXXX)
stand_ins=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
last_host=1
id remora >/dev/null 2>&1 || useradd --system --user-group --no-log-init remora
ip link add hosts type bridge
ip addr add 10.1.0.1/24 dev hosts
ip link set hosts up

add_host() { # NAME: an empty host with the package installed
    local pid address=10.1.0.$((++last_host))
    echo "$address $1" >>/etc/hosts
    mkdir "$hosts/$1"
    # shellcheck disable=SC2016
    read -r pid < <(unshare --net --mount --uts sh -c 'echo $$; exec sleep infinity')
    echo "$pid" >"$hosts/$1.pid"
    ip link add "host$last_host" master hosts up type veth peer name eth0 netns "$pid"
    # shellcheck disable=SC2087 # The host lacks these variables.
    ssh "$1" sh -e <<END
hostname ${1%%.*}
ip link set lo up
ip addr add $address/24 dev eth0
ip link set eth0 up
ip route add default via 10.1.0.1
mkdir -p /etc/remora /var/lib/remora
for dir in /run /etc/remora /var/lib/remora; do mount -t tmpfs -o mode=755 none \$dir; done
install -d -o remora -g remora /run/remora /var/lib/remora
install -D "$stand_ins/systemctl" /run/bin/systemctl
printf '#!/bin/sh\\nexec "\$@"\\n' >/run/bin/sudo
chmod +x /run/bin/sudo
touch /run/bin/remora
mount --bind "$(realpath "$(command -v remora)")" /run/bin/remora
END
}

ssh() { # [-t] HOST COMMAND...
    [ "$1" != -t ] || shift
    nsenter --target "$(cat "$hosts/$1.pid")" --net --mount --uts \
        env -i -C "$hosts/$1" PATH="/run/bin:$PATH" bash -c "${*:2}"
}

scp() { # -r DIRECTORY HOST:
    cp -r "$2" "$hosts/${3%:}/"
}

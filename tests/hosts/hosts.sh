# shellcheck shell=bash disable=SC2029,SC2087 # Commands are expanded before ssh sends them.
# Debian 12 hosts under systemd, on a bridge. Source it in the sandbox of tests/hosts/run, which
# is the administrator's machine, 10.1.0.1. The hosts get 10.1.0.2 and so on. Each has the repository,
# read-only, at $REPO, and the Debian package in /root. All state is in files, so subshells can add hosts.

: "${HOSTS_ROOT:?run this with tests/hosts/run}"
if [ ! -e "$WORK/cgroup" ]; then
    # Holds the hosts' disks, and hides the machine's own systemd.
    mount -t tmpfs -o mode=755 none /run
    mkdir /run/hosts
    ln -s "$(mktemp -d -p "/sys/fs/cgroup$HOSTS_CGROUP")" "$WORK/cgroup"
    echo '127.0.0.1 localhost' >/etc/hosts
    ip link add hosts address 02:00:00:00:00:01 up type bridge
    ip addr add 10.1.0.1/24 dev hosts
fi

host_address() { # NAME
    awk -v name="$1" '$2 == name { print $1 }' /etc/hosts | grep .
}

add_host() { # [--bare] NAME...: empty hosts, with the package installed unless they are bare
    local name disk job jobs=() install='dpkg --install remora_*.deb'
    [ "$1" != --bare ] || { install=true && shift; }
    for name; do
        disk=/run/hosts/$name
        mkdir "$disk" "$disk"/{upper,work,root} || return
        (
            flock 9
            host_address "$name" >/dev/null || echo "10.1.0.$(($(wc -l </etc/hosts) + 1)) $name ${name%%.*}" >>/etc/hosts
        ) 9</run/hosts
        mount -t overlay -o "lowerdir=$HOSTS_ROOT,upperdir=$disk/upper,workdir=$disk/work" none "$disk/root"
        echo "${name%%.*}" >"$disk/root/etc/hostname"
        systemd-id128 new >"$disk/root/etc/machine-id"
        boot_host "$name" && ssh "$name" "$install" >/dev/null &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job" || return; done
}

boot_host() { # NAME: starts a host that is off, and waits for the end of its boot
    local disk=/run/hosts/$1 address
    address=$(host_address "$1") || return
    # ip does not expect concurrent calls while it sets up /run/netns.
    flock /run/hosts ip netns add "$1" || return
    # The MAC address is fixed, because the other hosts have cached it.
    ip link add "host${address##*.}" master hosts up type veth \
        peer name eth0 address "$(printf 02:00:00:00:00:%02x "${address##*.}")" netns "$1"
    printf '%s\n' 'link set lo up' 'link set eth0 up' "addr add $address/24 dev eth0" \
        'route add default via 10.1.0.1' | ip -netns "$1" -batch -
    mkdir "$WORK/cgroup/$1"
    (
        echo 0 >"$WORK/cgroup/$1/cgroup.procs"
        setsid --fork systemd-nspawn --boot --directory="$disk/root" --machine="$1" --keep-unit --register=no \
            --network-namespace-path="/run/netns/$1" --resolv-conf=off --timezone=off --link-journal=no \
            --bind-ro=/etc/hosts --bind-ro="$REPO" --bind-ro="$PACKAGE:/root/${PACKAGE##*/}" --console=read-only
    ) </dev/null >"$disk/console" 2>&1
    await ssh "$1" systemctl is-active multi-user.target || { tail "$disk/console" && return 1; }
}

crash_host() { # NAME: stops a host at once and keeps its disk, including unsynced writes
    local address
    address=$(host_address "$1") || return
    # The link goes first, because a dead machine does not close its connections.
    ip link delete "host${address##*.}"
    echo 1 >"$WORK/cgroup/$1/cgroup.kill"
    await find "$WORK/cgroup/$1" -type d -delete
    ip netns delete "$1"
}

reboot_host() { # NAME: with an orderly shutdown
    local init
    init=$(host_init "$1") || return
    kill -s RTMIN+4 "$init" # systemd's signal to power off
    tail --pid="$init" --sleep-interval=0.1 --follow /dev/null
    crash_host "$1" && boot_host "$1"
}

remove_host() { # NAME: the machine and its disk are lost. The name keeps its address
    [ ! -d "$WORK/cgroup/$1" ] || crash_host "$1"
    umount "/run/hosts/$1/root" && rm -r "/run/hosts/$1"
}

host_init() { # NAME: the process id of its systemd
    local pid
    while read -r pid; do
        if grep -qsP '^NSpid:.*\t1$' "/proc/$pid/status"; then echo "$pid" && return; fi
    done 2>/dev/null <"$WORK/cgroup/$1/payload/init.scope/cgroup.procs"
    echo "the host $1 is not running" >&2
    return 1
}

ssh() ( # [-t] HOST [COMMAND...]: as root, in /root
    [ "$1" != -t ] || shift
    init=$(host_init "$1") || exit 255
    echo 0 >"$WORK/cgroup/$1/payload/init.scope/cgroup.procs"
    # The clock and the kernel are those of the real machine.
    exec nsenter --target "$init" --all /usr/bin/setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio \
        /usr/bin/env -i -C /root HOME=/root USER=root LANG=C.UTF-8 REPO="$REPO" \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin bash ${2+-c "${*:2}"}
)

scp() { # [-r] [-p] [HOST:]SOURCE... [HOST:]TARGET
    local argument init arguments=()
    for argument; do
        if [[ $argument =~ ^([^/:]+):(/?)(.*) ]]; then
            init=$(host_init "${BASH_REMATCH[1]}") || return
            argument=/proc/$init/root${BASH_REMATCH[2]:-/root/}${BASH_REMATCH[3]}
        fi
        arguments+=("$argument")
    done
    cp "${arguments[@]}"
}

on() { # HOST SCRIPT: like ssh, but stops at the first failure, and has the functions of a page
    ssh "$1" "mkdir -p /run/page && cat >/run/page/rows" <"$WORK/rows"
    ssh "$1" "set -eu; WORK=/run/page; $(declare -f await printed row dev); $2"
}

start_web() { # HOST: the app of the deployment guide, as web.service
    scp "$REPO/tests/hosts/web.service" "$1:/etc/systemd/system/"
    ssh "$1" 'mkdir -p www && echo hello >www/index.html && systemctl enable --now --quiet web'
    await ssh "$1" curl -fs localhost:8080
}

production_cluster() { # what docs/guides/deploy.md yields, by its own commands
    add_host {s1,s2,s3,web1}.example
    start_web web1.example
    # shellcheck source=/dev/null # tests/docs/run extracts it. Its line numbers are not the caller's.
    source "$WORK/deploy" 3>/dev/null
    await ssh web1.example curl -fs localhost:9000
    await remora status --check
}

start_calls() { # HOST SERVICE PORT: keeps calling the upstream on that port, and looking up the service
    local call="curl -fsS -m 5 localhost:$3" lookup="dig @127.0.0.1 -p 8600 +short +tries=1 +time=5 $2.service.remora | grep ^10"
    await ssh "$1" "$call && $lookup"
    ssh "$1" 'cat >calls.sh && systemd-run --quiet --unit calls -p StandardOutput=truncate:/root/calls.log sh /root/calls.sh' <<END
while sleep 0.1; do
    $call || date '+%T failed call'
    $lookup || date '+%T failed lookup'
done
END
    await ssh "$1" grep hello calls.log
}

stop_calls() { # HOST: fails if one of them has failed
    ssh "$1" 'systemctl is-active --quiet calls && ! grep -B 1 failed calls.log && systemctl stop calls'
}

start_writes() { # HOST: keeps writing a key through its agent, with the management token
    scp cluster/admin/management-token "$1:writes.token"
    ssh "$1" 'cat >writes.sh && systemd-run --quiet --unit writes -p StandardOutput=truncate:/root/writes.log sh /root/writes.sh' <<END
while sleep 0.1; do
    curl -fsS -m 30 -w '\\n' -H "X-Consul-Token: \$(cat /root/writes.token)" -X PUT -d yes localhost:8500/v1/kv/writes/$1 ||
        date '+%T failed write'
    [ ! -e /root/writes.stop ] || exit 0
done
END
    await ssh "$1" grep true writes.log
}

stop_writes() { # HOST: after one more write. Fails if one has failed, and deletes the key
    ssh "$1" 'systemctl is-active --quiet writes && touch writes.stop' || return
    await ssh "$1" '! systemctl is-active --quiet writes' || return
    ssh "$1" '! grep -B 1 failed writes.log && rm writes.*' && remora kv del "writes/$1"
}

define_push() { # the shell functions of docs/guides/operations.md, which other guides refer to
    eval "$(sed -nE '/^(push|settled)\(\)/,/^}/p' "$REPO/docs/guides/operations.md")"
}

# shellcheck shell=bash disable=SC2029 # Commands are expanded before ssh sends them.
# Functions that the scenarios share.

fails() { # PATTERN COMMAND...: the command must fail, and for that reason
    local output code=0
    output=$("${@:2}" 2>&1) || code=$?
    echo "$output"
    [ $code != 0 ] && grep -qEe "$1" <<<"$output"
}

deploy() { # DIRECTORY HOST [OPTION...]
    scp -r "$1" "$2:" && ssh "$2" "${1##*/}/install" "${@:3}"
}

footprint() { # HOST: changes with every restart, reload and installed file
    ssh "$1" 'systemctl show -p InvocationID remora; journalctl --sync; journalctl -u remora | grep -ci "reloaded"
        find /etc/remora* /etc/polkit-1 /etc/systemd/system -printf "%p %i %T@\n"'
}

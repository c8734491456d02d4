#!/bin/sh
# Installs this directory's files into /etc/remora, then starts or reloads the agent. See --help.
if ! remora install --help >/dev/null 2>&1; then
    echo "$0: install the remora package first, in version 0.5.0 or later" >&2
    exit 1
fi
exec remora install --dir "$(dirname "$(readlink -f "$0")")" "$@"

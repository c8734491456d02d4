# shellcheck shell=bash
# Runs in the sandbox for `tests/hosts/run --shell`, and gets the arguments for bash.
production_cluster >deploy.log
{ export -p && declare -p remora_{servers,admin,selected} && declare -f; } >"$WORK/environment"
cat >"$WORK/enter" <<END
#!/bin/sh
exec nsenter --target $SANDBOX_PID --mount --net --pid=/proc/$SANDBOX_PID/ns/pid_for_children \\
    env -C "$PWD" bash -c 'set -a; source "$WORK/environment"; exec bash "\$@"' bash "\$@"
END
chmod +x "$WORK/enter"
echo "the cluster is ready after $SECONDS s; for another shell: $WORK/enter [-c COMMAND | SCRIPT]" >&2
set -a
# shellcheck source=/dev/null # Exports the functions.
source "$WORK/environment"
bash "$@"

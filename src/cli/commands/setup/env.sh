# shellcheck shell=bash
# Connects remora, consul, etcdctl and curl to the cluster as its administrator.
#
# usage: source env             REMORA_SERVER=HOST selects another server than the first

remora_servers='@SERVERS@'
# Only bash and zsh reveal the path of a sourced file.
remora_admin=@DIRECTORY@
# shellcheck disable=SC2128
[ -z "${BASH_VERSION:-}${ZSH_VERSION:-}" ] || remora_admin=$(CDPATH='' cd "$(dirname "${BASH_SOURCE:-$0}")" && pwd)

# These would take precedence.
unset REMORA_TOKEN CONSUL_HTTP_TOKEN ETCDCTL_PASSWORD
remora_selected=${REMORA_SERVER:-${remora_servers%% *}}
export REMORA_HTTP_ADDR="https://$remora_selected:8501"
export REMORA_CACERT="$remora_admin/ca.crt" REMORA_TOKEN_FILE="$remora_admin/management-token"
export CONSUL_HTTP_ADDR="$REMORA_HTTP_ADDR" CONSUL_CACERT="$REMORA_CACERT" CONSUL_HTTP_TOKEN_FILE="$REMORA_TOKEN_FILE"
ETCDCTL_USER="token:$(cat "$REMORA_TOKEN_FILE")"
export ETCDCTL_USER ETCDCTL_ENDPOINTS="$REMORA_HTTP_ADDR" ETCDCTL_CACERT="$REMORA_CACERT"

unalias consul etcdctl curl 2>/dev/null || true

# The wrappers keep the token from other addresses. Scripts and programs such as `timeout` find them
# in PATH, and this shell even after a change of PATH.
remora_user_sum=$(printf %s "$ETCDCTL_USER" | cksum)
export remora_admin remora_servers remora_selected remora_user_sum
[ "${PATH%%:*}" = "$remora_admin/bin" ] || PATH=$remora_admin/bin:$PATH
consul() { sh "$remora_admin/bin/consul" "$@"; }
etcdctl() { sh "$remora_admin/bin/etcdctl" "$@"; }

# curl has no variable for a header. A call with a server's URL gets the token, and then trusts only
# the cluster's CA, so that no other URL of that call receives it. Other calls are unchanged.
curl() {
    for remora_argument; do
        remora_host=${remora_argument#https://}
        remora_host=${remora_host%%:8501*}
        case " $remora_servers |$remora_argument" in *" $remora_host "*"|https://$remora_host:8501"*)
            remora_header="Authorization: Bearer $(cat "$REMORA_TOKEN_FILE")"
            remora_option=
            for remora_value; do
                case "$remora_option $remora_value" in
                -*H\ [Aa]uthorization:* | --header\ [Aa]uthorization:* | *\ -H[Aa]uthorization:*) remora_header='' ;;
                esac
                case $remora_value in --oauth2-bearer | --user | -u* | -[fksSLv]*u) remora_header='' ;; esac
                remora_option=$remora_value
            done
            # Last, so that a header from a file of the call takes precedence.
            command curl "$@" --proto '=https' --cacert "$REMORA_CACERT" --capath "$remora_admin" -H @/dev/fd/3 3<<END
$remora_header
END
            return
            ;;
        esac
    done
    command curl "$@"
}

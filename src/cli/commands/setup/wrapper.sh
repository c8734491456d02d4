#!/bin/sh
# Runs the program of this name, consul or etcdctl, after `source ../env`. Its flags take precedence
# over the environment, and only the cluster's servers get the management token.

# usage: reaches_cluster FLAG DEFAULT ARGUMENT...
# Succeeds if every address that a call uses is one of the servers.
reaches_cluster() (
    flag=$1 default=$2 rest='' option=''
    shift 2
    for value; do
        [ "$value" != -- ] || break
        case $option in -"$flag" | --"$flag") rest="$rest$value," ;; esac
        case $value in -"$flag"=* | --"$flag"=*) rest="$rest${value#*=}," ;; esac
        option=$value
    done
    rest=${rest:-$default,}
    while [ -n "$rest" ]; do
        host=${rest%%,*}
        # Without a scheme, consul uses no TLS.
        [ "$flag" != http-addr ] || [ "$host" != "${host#https://}" ] || return 1
        host=${host#https://}
        host=${host%/}
        case " ${remora_servers:-} ${remora_selected:-} |$host" in *" ${host%:8501} "*:8501) ;; *) return 1 ;; esac
        rest=${rest#*,}
    done
)

if [ "${0##*/}" = consul ]; then
    if [ "${CONSUL_HTTP_TOKEN_FILE:-}" = "${remora_admin:-}/management-token" ]; then
        # A flag after an argument may be a value or a child's, so the default address must match too.
        reaches_cluster http-addr '' "-http-addr=${CONSUL_HTTP_ADDR:-}" "$@" || unset CONSUL_HTTP_TOKEN_FILE
        # consul would prefer the token file to the token that a call specifies.
        [ -z "${CONSUL_HTTP_TOKEN:-}" ] || unset CONSUL_HTTP_TOKEN_FILE
        for remora_argument; do
            case $remora_argument in
            -token | --token | -token=* | --token=*) unset CONSUL_HTTP_TOKEN_FILE ;;
            -*) ;;
            # Of two words in a row, the second is no flag's value, and the rest is the child's.
            *) case $1${remora_previous:--} in lock[!-]*) break ;; esac ;;
            esac
            remora_previous=$remora_argument
        done
    fi
else
    if [ "$(printf %s "${ETCDCTL_USER:-}" | cksum)" = "${remora_user_sum:-}" ]; then
        reaches_cluster endpoints "${ETCDCTL_ENDPOINTS:-}" "$@" || unset ETCDCTL_USER
    fi
    # etcdctl rejects a flag whose variable is set.
    for remora_argument; do
        case $remora_argument in
        --) break ;;
        --user*) unset ETCDCTL_USER ;;
        --endpoints*) unset ETCDCTL_ENDPOINTS ;;
        --cacert*) unset ETCDCTL_CACERT ;;
        esac
    done
fi

# PATH stays as it is for the program's own children. It may have the wrappers of several clusters.
remora_rest=$PATH:
while [ -n "$remora_rest" ]; do
    remora_program=${remora_rest%%:*}/${0##*/}
    if [ -f "$remora_program" ] && [ -x "$remora_program" ] && ! head -c 512 "$remora_program" | grep -q reaches_cluster; then
        exec "$remora_program" "$@"
    fi
    remora_rest=${remora_rest#*:}
done
echo "${0##*/}: command not found" >&2
exit 127

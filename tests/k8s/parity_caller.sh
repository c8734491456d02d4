#!/bin/sh
# The client of parity.py, for busybox. It never repeats a call, and logs "ok|failed KIND-ROUND-ROUTE ..." for each.
# usage: parity_caller.sh SERVICE-ADDRESS
service=$1
tcp=127.0.0.1:9000
http=127.0.0.1:9001

call () { # PATH ROUTE ADDRESS
    id=${1##*/}-$round-$2
    output=$(timeout 60 wget -qO- "http://$3/$1?$id" 2>&1)
    case $output in
        *complete) echo "ok $id" ;;
        *) echo "failed $id $(date +%T) $(echo "$output" | tr '\n' ' ')" ;;
    esac
}

# No two calls arrive at the same instant. The Service is called before and after the upstreams,
# so that an app which stops or starts in between is not counted against them.
call_short () {
    before=$(call short service "$service")
    call short tcp $tcp
    call short http $http
    case $before in
        ok*) call short service "$service" ;;
        *) echo "$before" ;;
    esac
}

round=0
while [ ! -e /tmp/stop ]; do
    call_short &
    [ $((round % 8)) != 0 ] || for path in cgi-bin/slow cgi-bin/stream; do
        call $path service "$service" &
        call $path tcp $tcp &
        call $path http $http &
    done
    round=$((round + 1))
    sleep 0.25
done >> /tmp/log
wait
touch /tmp/stopped

#!/bin/sh
# The app of parity.py, for busybox. SIGTERM lets its open requests finish; SIGUSR1 crashes it.
# /state outlasts the container. It lists the open calls, and those that a crash has dropped.
mkdir -p /state/open /tmp/www/cgi-bin
ls /state/open > /state/dropped
rm -f /state/open/*
echo $$ > /state/pid

echo complete > /tmp/www/short
cat > /tmp/www/cgi-bin/slow <<'END'
#!/bin/sh
trap 'rm "/state/open/$QUERY_STRING"' EXIT
trap exit PIPE
: > "/state/open/$QUERY_STRING"
case $0 in
    *slow) sleep 20; printf 'Content-Type: text/plain\r\n\r\n' ;;
    *stream) printf 'Content-Type: text/plain\r\n\r\n'; for _ in $(seq 10); do printf .; sleep 2; done ;;
esac
echo complete
END
chmod +x /tmp/www/cgi-bin/slow
cp /tmp/www/cgi-bin/slow /tmp/www/cgi-bin/stream

# Closes the listener, and waits for the requests, of which each is a process. Nobody reaps those any more.
# With `crash`, it waits only for the short ones, which could not be listed as dropped.
stop () {
    kill "$listener"
    while :; do
        running=$(ps -o stat,comm | awk '$1 !~ /Z/ && $2 == "httpd"' | wc -l)
        [ "$1" != crash ] || [ "$running" -gt "$(find /state/open -type f | wc -l)" ] || exit 1
        [ "$running" != 0 ] || exit 0
        sleep 0.2
    done
}

sleep "${START_SECONDS:?}"
httpd -f -p 8080 -h /tmp/www &
listener=$!
trap 'stop crash' USR1
trap 'stop gracefully' TERM
wait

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

sleep "${START_SECONDS:?}"
httpd -f -p 8080 -h /tmp/www &
listener=$!
# httpd forks for each request. A crash waits for the short ones, which are not listed as open.
trap 'kill $listener; while [ "$(pidof httpd | wc -w)" -gt "$(ls /state/open | wc -l)" ]; do :; done; exit 1' USR1
trap 'kill $listener; while pidof httpd > /dev/null; do sleep 1; done; exit 0' TERM
wait

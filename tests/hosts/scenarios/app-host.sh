# shellcheck shell=bash
# An app's host serves again after a reboot. Its replacement is empty and has the same address.
production_cluster
reboot_host web1.example
await ssh web1.example curl -fs localhost:9000
scp web1.example:/etc/web/web.conf .
grep -x 'color = blue' web.conf

address=$(host_address web1.example)
remove_host web1.example
add_host web1.example
on web1.example "[ ! -e /etc/remora/join-token ]; hostname -I | grep -wF $address"

# shellcheck shell=bash disable=SC2016 # The backticks are those of Markdown.
# An app's host serves again after a reboot. Its replacement is empty and has the same address.
production_cluster

# A restart of the agent changes no check, but a shutdown of the host drains it.
scp -r app-web web1.example:
on web1.example 'sed -i "s/^cluster:/&\n  presence_ttl: 1m/" app-web/remora.yaml; app-web/install'
await remora lookup web
before=$(curl -fs https://s1.example:8501/v1/health/node/web1)
start_calls web1.example web 9000
for _ in 1 2 3; do on web1.example 'systemctl restart remora; remora ready --wait'; done
stop_calls web1.example
[ "$(curl -fs https://s1.example:8501/v1/health/node/web1)" = "$before" ]
ssh web1.example 'mkdir -p /var/log/journal && journalctl --flush'
reboot_host web1.example
ssh web1.example journalctl -u remora | grep 'drained: this node'
drains_first() { # in the last shutdown
    ssh web1.example journalctl -o cat | grep -E '^(Stopped remora-drain|Stopping web)\.service' | tail -n 2 |
        sed -n 1p | grep remora-drain
}
drains_first
await ssh web1.example curl -fs localhost:9000
scp web1.example:/etc/web/web.conf .
grep -x 'color = blue' web.conf

# With the documented drop-in, the app outwaits both timeouts, which are shortened here. The boot ends meanwhile.
sed -n '/^```ini .*web.service.d/,/^```$/{/^```/d; s/--wait/& 1s/; p}' "$REPO/docs/reference/deployment.md" |
    ssh web1.example install -D -m 0644 /dev/stdin /etc/systemd/system/web.service.d/remora.conf
ssh web1.example 'echo DefaultTimeoutStartSec=10s >>/etc/systemd/system.conf'
for host in s{1,2,3}.example; do crash_host "$host"; done
reboot_host web1.example
await ssh web1.example 'journalctl -u web | grep "not ready" | sed -n 7p | grep .'
on web1.example '[ ! -e /run/nologin ]; systemctl is-active web | grep -x activating'
for host in s{1,2,3}.example; do boot_host "$host"; done
await ssh web1.example curl -fs localhost:9000
await ssh web1.example systemctl is-active remora-drain
reboot_host web1.example
drains_first

address=$(host_address web1.example)
remove_host web1.example
add_host web1.example
on web1.example "[ ! -e /etc/remora/join-token ]; hostname -I | grep -wF $address"

# shellcheck shell=bash disable=SC2016 # The host expands the commands.
# The package's life under systemd, as docs/reference/packages.md describes it.
# shellcheck source=tests/hosts/scenarios/common.bash
source "$REPO/tests/hosts/scenarios/common.bash"
host=a.example
add_host --bare $host
unit() { ssh $host systemctl show --value --property "$1" remora; }
has_data() { on $host 'remora ready --wait 60s; [ "$(remora kv get color)" = blue ]'; }

# An installation starts nothing.
on $host 'apt install -y ./remora_*.deb; [ "$(stat -c %U:%a /var/lib/remora)" = remora:700 ]'
[ "$(unit ActiveState) $(unit UnitFileState)" = "inactive disabled" ]
on $host 'systemctl enable --now remora; remora ready --wait 60s; remora kv put color blue'
reboot_host $host
has_data

# A reload fails unless it was applied. This agent has no control socket.
configure() { on $host "{ cat \$REPO/packaging/remora.yaml; echo '$1'; } >/etc/remora/remora.yaml"; }
busy_port='upstreams: [{ service: db, listen: "127.0.0.1:8080" }]'
start_web $host
before=$(unit InvocationID)
for line in 'unknown: key' "$busy_port" 'dns: { a_record_limit: 9 }'; do
    configure "$line"
    fails 'Job for remora.service failed' ssh $host systemctl reload remora
done
configure 'services: [{ name: db }]'
on $host 'systemctl reload remora; curl -fs localhost:8500/v1/agent/service/db'
[ "$(unit InvocationID)" = "$before" ]

# An upgrade fails until the agent can start. An invalid config leaves the old process running.
configure 'unknown: key'
fails 'rejects its config' ssh $host 'dpkg --install remora_*.deb'
[ "$(unit InvocationID)" = "$before" ]
configure "$busy_port"
for _ in 1 2; do fails 'has exited' ssh $host dpkg --configure remora; done
# Meanwhile systemd has restarted it in vain, and is waiting for the next attempt.
has_restarted() { [ "$(unit NRestarts)" != 0 ]; }
is_waiting() { [ "$(unit SubState)" = auto-restart ]; }
await has_restarted
on $host 'mkdir /run/systemd/system/remora.service.d
    printf "[Service]\nRestartSec=1h\n" >/run/systemd/system/remora.service.d/wait.conf
    systemctl daemon-reload'
await is_waiting
configure ''
ssh $host dpkg --configure remora
on $host 'rm -r /run/systemd/system/remora.service.d; systemctl daemon-reload'
has_data

# An upgrade restarts the agent with the new file, and keeps config and data.
before=$(unit InvocationID)
on $host 'echo "# edited" >>/etc/remora/remora.yaml
    for file in join-token api-ca.key.~1~ other; do install -g remora -m 0640 /dev/null /etc/remora/$file; done
    dpkg-deb --raw-extract remora_*.deb next
    sed -i "/^Version:/s/$/+1/" next/DEBIAN/control
    dpkg-deb -Znone --build next
    apt install -y ./next.deb'
[ "$(unit InvocationID)" != "$before" ]
[ "$(on $host "readlink /proc/$(unit MainPID)/exe")" = /usr/bin/remora ]
# It takes the secrets of earlier installers from the agent's group.
on $host 'cd /etc/remora; [ "$(stat -c %U:%a join-token api-ca.key.~1~ other | xargs)" = "remora:400 remora:400 root:640" ]'
has_data

# A removal stops the agent, and a later installation finds config and data.
on $host 'apt remove -y remora; [ ! -e /usr/bin/remora ]; [ "$(pgrep -cx remora)" = 0 ]'
on $host 'apt install -y ./next.deb; grep -x "# edited" /etc/remora/remora.yaml'
[ "$(unit ActiveState) $(unit UnitFileState)" = "inactive disabled" ]
on $host 'systemctl start remora'
has_data

on $host 'apt purge -y remora; [ ! -e /var/lib/remora ]; [ ! -e /etc/remora ]; [ "$(pgrep -cx remora)" = 0 ]'
[ "$(unit LoadState) $(unit ActiveState)" = "not-found inactive" ]

# Neither a masked unit nor a data disk fails a purge.
on $host 'dpkg --install next.deb; mount -t tmpfs none /var/lib/remora; systemctl start remora; remora ready --wait
    systemctl mask remora; dpkg --purge remora; [ -z "$(ls -A /var/lib/remora)" ]; [ "$(pgrep -cx remora)" = 0 ]'

# shellcheck shell=bash disable=SC2016 # The host expands the commands.
# The package's life under systemd, as docs/reference/packages.md describes it.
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

# An upgrade restarts the agent with the new file, and keeps config and data.
before=$(unit InvocationID)
on $host 'echo "# edited" >>/etc/remora/remora.yaml
    dpkg-deb --raw-extract remora_*.deb next
    sed -i "/^Version:/s/$/+1/" next/DEBIAN/control
    dpkg-deb -Znone --build next
    apt install -y ./next.deb'
[ "$(unit InvocationID)" != "$before" ]
[ "$(on $host "readlink /proc/$(unit MainPID)/exe")" = /usr/bin/remora ]
has_data

# A removal stops the agent, and a later installation finds config and data.
on $host 'apt remove -y remora; [ ! -e /usr/bin/remora ]; [ "$(pgrep -cx remora)" = 0 ]'
on $host 'apt install -y ./next.deb; grep -x "# edited" /etc/remora/remora.yaml'
[ "$(unit ActiveState) $(unit UnitFileState)" = "inactive disabled" ]
on $host 'systemctl start remora'
has_data

on $host 'apt purge -y remora; [ ! -e /var/lib/remora ]; [ ! -e /etc/remora ]; [ "$(pgrep -cx remora)" = 0 ]'
[ "$(unit LoadState) $(unit ActiveState)" = "not-found inactive" ]

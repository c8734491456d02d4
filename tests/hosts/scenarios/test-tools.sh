# shellcheck shell=bash disable=SC2016 # The host expands the commands.
# The test scripts install Debian's servers without starting or enabling them.
host=a.example
add_host --bare $host

# Two packages that, like Debian's servers, enable and start their unit when they are installed.
on $host 'for name in plain guarded; do
    mkdir -p $name/DEBIAN $name/lib/systemd/system
    printf "%s\n" "Package: $name" "Version: 1" "Architecture: all" "Maintainer: none" "Description: none" >$name/DEBIAN/control
    printf "%s\n" "#!/bin/sh" "deb-systemd-helper enable $name.service" "systemctl daemon-reload" \
        "deb-systemd-invoke start $name.service" | install /dev/stdin $name/DEBIAN/postinst
    printf "%s\n" [Service] "ExecStart=sleep infinity" [Install] WantedBy=multi-user.target >$name/lib/systemd/system/$name.service
    dpkg-deb -Znone --build $name
done'
state() { ssh $host systemctl show --value --property ActiveState,UnitFileState "$1" | xargs; }

on $host '$REPO/scripts/lib/apt-install ./guarded.deb'
[ "$(state guarded)" = "inactive disabled" ]

# Afterwards the machine installs packages as it did before.
on $host 'apt-get install -y ./plain.deb'
[ "$(state plain)" = "active enabled" ]

# shellcheck shell=bash disable=SC2016,SC2029 # The quotes choose which side expands a command.
# The installer on an app's host: exit codes, several apps, nginx, and the purge.
# shellcheck source=tests/hosts/scenarios/common.bash
source "$REPO/tests/hosts/scenarios/common.bash"
production_cluster
host=web1.example
rules=/etc/polkit-1/rules.d/50-remora-install.rules

# Unchanged files and refused runs change nothing.
before=$(footprint $host)
deploy app-web $host >log
grep '^unchanged' log
grep 'app-web holds secrets: delete it' log
for arguments in --froce '--force extra' --remove --restore '--restore missing'; do
    ssh $host "app-web/install $arguments; [ \$? = 2 ]"
done
fails 'directory of a server' deploy app-web $host --restore /etc/hostname
on $host 'ln -s /etc/remora linked; mkdir project; install -m 0644 app-web/remora.yaml project/'
for dir in /etc/remora linked /etc; do
    fails 'holds the installed files' ssh $host remora install --dir $dir
done
fails 'has no file `install`' ssh $host remora install --dir project
on $host 'runuser -u remora -- test -r /etc/remora/join-token; [ "$(stat -c %a project/remora.yaml)" = 644 ]'
fails 'has that app' deploy app-web $host --remove web
echo '{ service: "api:8080/", keys: [api/], group: api, template: ["api.j2:/etc/api/api.conf"] }' >api.yaml
echo '{{ key("api/size") }}' >api.j2
remora kv put api/size large
remora app --file api.yaml
for arguments in '' --force '--remove other'; do
    fails 'lose these apps: web$' deploy app-api $host "$arguments"
done
[ "$(footprint $host)" = "$before" ]

cp -r app-web app-foreign
printf '%032d\n' 7 >app-foreign/cluster-id
fails 'another join token' deploy app-foreign $host

# Apps are read from the config, so those of older installers and of edited files count.
for services in '\n  - name: "A" # first\n    checks:\n      - name: c\n  - { meta: { name: d }, name: b }' \
    ' [{ name: a, checks: [{ name: c }] }, { name: b }]'; do
    printf 'services:%b\n' "$services" | ssh $host 'cat >/etc/remora/remora.yaml'
    fails 'lose these apps: a b$' deploy app-web $host
done
scp app-web/remora.yaml $host:/etc/remora/

# A directory of the last release installs with its own script, and the next one replaces it.
cp -r app-web app-released
cp "$REPO/tests/hosts/install-0.3.0" app-released/install
echo 'meta: { installer: released }' >>app-released/remora.yaml
deploy app-released $host | grep '^installed; the agent is ready'
deploy app-web $host | grep '^installed; the agent is ready'

# A second app comes and goes, and a token is replaced by one of another CA.
echo '{ service: "web:8080/", keys: [web/] }' >web.yaml
remora app --file web.yaml --file api.yaml
fails 'install the app first' deploy app-api+web $host
ssh $host groupadd --system api
deploy app-api+web $host
on $host '[ "$(stat -c %G:%a /etc/api/api.conf)" = api:640 ]; runuser -u nobody -g api -- grep large /etc/api/api.conf'
on $host 'grep large /etc/api/api.conf; await remora lookup api; await remora lookup web'
deploy app-web $host --remove api
await fails api remora lookup api
remora agent-ca rotate
remora agent-ca finish
rm app-web/join-token
remora app --file web.yaml
deploy app-web $host

# A reload is not done while a template lacks its key.
echo '{{ key("web/late") }}' >late.j2
remora app web:8080/ --keys web/ --group www-data --template late.j2:/etc/web/late
fails 'installed, but.*waiting for the key' deploy app-web $host
remora kv put web/late 1
await ssh $host grep 1 /etc/web/late
# A later rollback returns to these files, not to older ones.
fails 'previous config is back$' on $host 'for it in app-web/templates/late*; do echo "{{ 1 // 0 }}" >$it; done; app-web/install'
ssh $host grep 1 /etc/web/late
remora app --file web.yaml
deploy app-web $host

# A file that everyone could read goes to its app's group, although its text stays the same.
echo '{{ key("web/color") }}' >color.j2
share() { remora app web:8080/ --keys web/ --template color.j2:/etc/web/color "$@" && deploy app-web $host; }
has_access() { [ "$(ssh $host stat -c %G:%a /etc/web/color)" = "$1" ]; }
fails '--group.*--mode' share
share --mode 0644
# Neither a mistyped group nor a failed installation locks the app out.
fails 'has no group www-dta' share --group www-dta
ssh $host '! getent group www-dta'
echo '{{ 1 // 0 }}' >broken.j2
fails 'previous config is back$' share --group games --template broken.j2:/etc/web/broken
has_access remora:644
share --group www-data
has_access www-data:640
ssh $host runuser -u www-data -- grep blue /etc/web/color
fails 'Permission denied' ssh $host runuser -u nobody -- cat /etc/web/color
share --group root
has_access www-data:600
fails 'privileged group sudo' share --group sudo
on $host '[ "$(id -Gn remora | grep -cwE "root|sudo")" = 0 ]'

# An edit cannot show keys to every user of the host.
fails 'may hold the values of keys' \
    on $host 'echo "files: [{ prefix: web/, directory: /etc/web/keys }]" >>app-web/remora.yaml; app-web/install'

# A failed installation leaves a file with the app that owns it.
on $host 'echo own >/etc/web/own; chown www-data:remora /etc/web/own; chmod 0660 /etc/web/own'
fails 'previous config is back$' share --group www-data --template color.j2:/etc/web/own
on $host '[ "$(stat -c %U:%G:%a /etc/web/own)" = www-data:remora:660 ]; grep own /etc/web/own'

# Nothing depends on the installer's umask, and a file under /run returns after a boot.
remora app web:8080/ --keys web/ --group 1500 --template color.j2:/run/remora/web/a/color
scp -r app-web $host:
on $host 'umask 077; app-web/install'
read_color='setpriv --reuid 1500 --regid 1500 --clear-groups grep blue /run/remora/web/a/color'
ssh $host "$read_color"
reboot_host $host
await ssh $host "$read_color"
remora app --file web.yaml
deploy app-web $host

# An edge may not register a service that its policies lack.
fails 'does not allow the service "db".*previous config is back$' \
    on $host 'sed -i "s/^\( *\)\(- \)\?name: web$/\1\2name: db/" app-web/remora.yaml; app-web/install --remove web'

# A failed installation puts the replaced secret back.
cp -r app-web app-rotated
remora join-token --policy app-web >app-rotated/join-token
echo 'templates: [{ contents: "{{ 1 // 0 }}", destination: /etc/web/broken, mode: "0600" }]' >>app-rotated/remora.yaml
fails 'previous config is back$' deploy app-rotated $host
ssh $host cat /etc/remora/join-token | cmp - app-web/join-token
on $host '[ "$(find /etc/remora* -name "join-token*")" = /etc/remora/join-token ]'

# The secrets belong to the user of the unit.
run_as() {
    on $host "mkdir -p /etc/systemd/system/remora.service.d; systemctl stop remora
        printf '[Service]\nUser=$1\nSupplementaryGroups=remora\n' >/etc/systemd/system/remora.service.d/user.conf; systemctl daemon-reload"
    deploy app-web $host
    [ "$(ssh $host stat -c %U:%a /etc/remora/join-token)" = "${1:-root}:400" ]
}
run_as www-data
# So do the groups and directories of rendered files.
remora app web:8080/ --keys web/ --group games --template color.j2:/etc/other-user/color
deploy app-web $host
[ "$(ssh $host stat -c %U:%G:%a /etc/other-user/color)" = www-data:games:640 ]
remora app --file web.yaml
run_as ''
run_as remora
on $host 'rm -r /etc/systemd/system/remora.service.d; systemctl daemon-reload'

# Rights are withdrawn only with --yes.
fails '- key_prefix "web/"' remora app web:8080/
remora app web:8080/ --yes --dry-run
ssh $host remora kv get web/color
remora app web:8080/ --yes
await fails . ssh $host remora kv get web/color

# A template or a slow command that fails is rolled back.
render() { # TEMPLATE COMMAND
    echo "$1" >upstreams.conf.j2
    remora app web:8080/ --template "upstreams.conf.j2:/etc/nginx/remora/upstreams.conf:$2" && deploy app-web $host
}
fails 'previous config is back$' render '{{ 1 // 0 }}' true
fails 'reload failed.*previous config is back$' render '# text' 'sleep 2; exit 1'

# nginx stays able to start after a broken config, be it the first or a later one.
on $host 'echo "include /etc/nginx/remora/*.conf;" >/etc/nginx/conf.d/remora.conf; systemctl start nginx'
good='upstream web { server 127.0.0.1:1 down;
    {% for it in service("web") %}server {{ it.address }}:{{ it.port }};{% endfor %} }
server { listen 81; location / { proxy_pass http://web; } }'
ssh $host mv /usr/bin/pkaction .
fails 'needs polkit' render "$good" 'systemctl reload nginx'
ssh $host mv pkaction /usr/bin/
fails 'previous config is back$' render broken 'systemctl reload nginx'
on $host "nginx -t; [ ! -e $rules ]"
on $host 'echo "# original" >/etc/nginx/remora/upstreams.conf'
fails 'previous config is back$' render broken 'systemctl reload nginx'
ssh $host grep original /etc/nginx/remora/upstreams.conf
for command in 'restart nginx.service' 'reload-or-restart nginx' 'reload nginx'; do
    render "$good # $command" "systemctl $command"
done
# A changed command is tried although its file stays the same, also if the agent restarts.
fails 'reload failed.*previous config is back$' render "$good # reload nginx" 'systemctl reload ngnix'
ssh $host systemctl stop remora
fails 'reload failed' deploy app-web $host
render "$good # reload nginx" 'systemctl reload nginx'
[ "$(ssh $host ls -A /etc/nginx/remora)" = upstreams.conf ]
await ssh $host curl -fs localhost:81
before=$(footprint $host)
deploy app-web $host
[ "$(footprint $host)" = "$before" ]
fails 'previous config is back$' render broken 'systemctl reload nginx'
on $host 'nginx -t; await curl -fs localhost:81'

# The rule allows nothing else, and lasts only as long as its command.
for command in 'remora systemctl restart nginx' 'remora systemctl reload remora' 'nobody systemctl reload nginx'; do
    fails 'authentication required|Access denied' ssh $host runuser -u "$command"
done
render "$good" 'true || systemctl reload nginx'
ssh $host test ! -e $rules

# Without a running agent there is nothing to return to. A second run changes nothing, and fails too.
ssh $host systemctl stop remora
fails 'reload failed' render broken 'systemctl reload nginx'
before=$(footprint $host)
fails 'reload failed' deploy app-web $host
[ "$(footprint $host)" = "$before" ]
render "$good" 'systemctl reload nginx'

# An unchanged run completes a reload that needed a restart.
sed -i 's/^dns:/&\n  a_record_limit: 9/' app-web/remora.yaml
scp app-web/remora.yaml $host:/etc/remora/
fails 'Job for remora.service failed' ssh $host systemctl reload remora
deploy app-web $host
ssh $host systemctl reload remora

for host in $host s1.example; do
    on "$host" 'apt purge -y remora; [ -z "$(find /etc /var/lib/remora /run/remora -name "*remora*" ! -path "/etc/nginx/*")" ]'
done

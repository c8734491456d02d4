# shellcheck shell=bash disable=SC2016,SC2029 # The quotes choose which side expands a command.
# The servers show an edge's problems, keep removed agents out, and are installed in turn or from a backup.
# shellcheck source=tests/hosts/scenarios/common.bash
source "$REPO/tests/hosts/scenarios/common.bash"
production_cluster
edge=web1.example
servers=(s{1,2,3}.example)
printf '%s_prefix "" { policy = "read" }\n' node service >catalog.hcl
remora acl policy create --name catalog --rules @catalog.hcl
token=$(curl -fs -X PUT -d '{"Policies": [{"Name": "catalog"}]}' https://s1.example:8501/v1/acl/token | grep -oP '"SecretID": *"\K[^"]+')

reports() { # SERVER PATTERN [OPTION...]
    remora status --verbose --http-addr "https://$1:8501" "${@:3}" | tr -s ' \n' ' ' | grep -E "$2"
}
counts() { # SERVER EDGES
    [ "$(curl -fs "https://$1:8501/metrics" | awk '/^remora_edges_(critical|warning) / { n += $2 } END { print n }')" = "$2" ]
}
shown() { # PATTERN
    for server in "${servers[@]}"; do
        await reports "$server" "$1"
        await counts "$server" 1
        reports "$server" leader --token "$token" >page
        fails '' grep 'on web1:' page
    done
}
cleared() {
    for server in "${servers[@]}"; do
        await counts "$server" 0
        await remora status --check --http-addr "https://$server:8501"
    done
}

echo '{{ 6 // (key("web/divisor") | int) }}' >n.j2
remora kv put web/divisor 1
remora app web:8080/ --keys web/ --group www-data --template 'n.j2:/etc/web/n:grep -qv 3 /etc/web/n'
deploy app-web $edge
remora kv put web/divisor 0
shown 'file /etc/web/n.*on web1:'

# That problem fails no install on a server, and each returns only once the next may stop.
for server in "${servers[@]}"; do
    sed -i 's/^dns:/&\n  a_record_limit: 9/' "cluster/$server/remora.yaml"
    deploy "cluster/$server" "$server"
    curl -fs "https://$server:8501/readyz?startup"
done
await reports s1.example 'on web1:'
deploy cluster/s1.example s1.example
remora kv put web/divisor 1
cleared

remora kv put web/divisor 2
shown 'on web1:.*reload failed'
remora kv put web/divisor 1
cleared

on $edge 'echo "upstreams: [{ service: db, listen: 127.0.0.1:5432 }]" >>/etc/remora/remora.yaml; systemctl reload remora'
shown 'upstream db.*on web1:'
deploy app-web $edge
cleared

fails failed on $edge 'echo "misspelled: key" >>/etc/remora/remora.yaml; systemctl reload remora'
shown 'on web1:.*misspelled'
deploy app-web $edge
cleared

# Agents disagree on a setting that must be equal.
fails 'installed, but.*it is dc2 here, but dc1 in the cluster' on $edge 'sed -i s/dc1/dc2/ app-web/remora.yaml; app-web/install'
shown 'on web1:.*`datacenter` must be equal'
deploy app-web $edge
cleared
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 | ssh s3.example 'cat >s3.example/api-ca.key; s3.example/install'
await reports s1.example '`http.tls.ca_key` must be equal.* on s3'
# A server can read every key, so its files need a mode too.
fails 'specify who can read it' on s3.example \
    'echo "files: [{ prefix: web/, directory: /etc/web }]" >>s3.example/remora.yaml; s3.example/install'
# No replaced secret stays, nor one that an earlier installer has kept. Configs keep their copies.
on s3.example 'install -g remora -m 0640 /etc/remora/management-token{,.~1~}'
deploy cluster/s3.example s3.example
on s3.example '[ -z "$(find /etc/remora* -name "*~" ! -name "remora.yaml.*")" ]; ls /etc/remora/remora.yaml.~1~'
cleared

for level in err:ERROR warning:WARN info:INFO; do
    ssh $edge journalctl -o cat -p "${level%:*}..${level%:*}" _COMM=remora >journal
    [ "$(grep -owE 'ERROR|WARN|INFO' journal | sort -u)" = "${level#*:}" ]
done

# The restore below needs this key.
openssl rand -hex 32 >backup.key
copy_backup_key() { ssh s1.example install -D -g remora -m 0640 /dev/stdin /etc/remora/backup.key <backup.key; }
copy_backup_key
sed -i '/^cluster:/a\  backup_key_file: /etc/remora/backup.key' cluster/s1.example/remora.yaml
deploy cluster/s1.example s1.example
# A member of the agent's group uses the control socket, and reads no secret.
as_member() { ssh s1.example runuser -u nobody -g remora -- "$@"; }
as_member remora kv get web/color
for secret in join-token management-token api-ca.key backup.key; do
    fails 'Permission denied' as_member cat /etc/remora/$secret
    ssh s1.example runuser -u remora -- test -r /etc/remora/$secret
done
fails 'runs a server' deploy app-web s1.example

# Removed agents stay out after a restart. The server exits, so systemd restarts it.
remora snapshot save last.backup
fails 's3.exmaple' remora servers remove s3.exmaple
fails 'without its data' on s3.example 'sed -i "s,^data_dir: .*,&/new," s3.example/remora.yaml; s3.example/install'
remora servers remove "s3=$(host_address s3.example)"
fails 'keep-token' remora revoke web1
ssh $edge systemctl restart remora
for host in s3.example $edge; do
    await ssh "$host" '{ remora ready; remora status --json; } 2>&1 | grep -e --undo'
done
remora members >listed
fails '' grep -E '^(s3|web1) ' listed
remora revoke --undo web1
deploy app-web $edge
remora members | grep '^web1 '

# A restore that fails leaves the host as it was, so that the next one can succeed.
scp last.backup s1.example:
fails 'needs an empty server' deploy cluster/s1.example s1.example --force --restore last.backup
remove_host s1.example
add_host s1.example
copy_backup_key
scp last.backup s1.example:
fails 'split the cluster' deploy cluster/s1.example s1.example --restore last.backup
for server in s{2,3}.example; do remove_host "$server"; done
remora init --dir other "${servers[@]}"
before=$(footprint s1.example)
fails 'another key' deploy other/s1.example s1.example --restore last.backup
fails 'not restored' deploy cluster/s1.example s1.example --restore /etc/hostname
[ "$(footprint s1.example)" = "$before" ]
cp other/s1.example/api-ca.key cluster/s1.example/authority # As if left from an earlier restore.
cp other/s1.example/management-token cluster/s1.example/ # As if rotated after the backup.
deploy cluster/s1.example s1.example --restore last.backup 2>&1 | tee log
grep "lacks this directory's management token" log
[ "$(remora kv get web/color)" = blue ]

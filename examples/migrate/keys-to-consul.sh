#!/usr/bin/env bash
# Rolls back a migration: makes Consul's keys equal to Remora's, including flags and deletions.
# Set REMORA_HTTP_ADDR, CONSUL_HTTP_ADDR and a management token for each side. Needs curl and jq.
# Leaves both exports, remora.json and consul.json, in the working directory.

# The variables in single quotes are jq's.
# shellcheck disable=SC2016
set -euo pipefail
# Flags pass through jq as text, because it may round large numbers.
quote() { sed -E 's/("flags": *)([0-9]+)/\1"\2"/g'; }
(
    : "${REMORA_HTTP_ADDR:?set it to the address of Remora}"
    unset "${!CONSUL_@}" REMORA_USER   # remora would fall back to them
    export REMORA_TOKEN=${REMORA_TOKEN:-$(cat "${REMORA_TOKEN_FILE:-/dev/null}")}
    reads_all=$(curl -fsS -H @- "$REMORA_HTTP_ADDR/status/caller" ${REMORA_CACERT:+--cacert "$REMORA_CACERT"} \
        ${REMORA_CLIENT_CERT:+--cert "$REMORA_CLIENT_CERT" --key "$REMORA_CLIENT_KEY"} <<< "X-Consul-Token: $REMORA_TOKEN" | jq .reads_all.key)
    [ "$reads_all" = true ] || { echo "REMORA_TOKEN may not read all keys of Remora" >&2; exit 1; }
    remora kv export
) | quote > remora.json
consul kv export | quote > consul.json
both() {
    jq -nj --slurpfile r remora.json --slurpfile c consul.json '
        def odd: .key64 or (.key | test("^/|//|(^|/)[.][.]?(/|$)|[^\\p{L}\\p{M}\\p{N}\\p{P}\\p{S} ]"))
            or (.value | rtrimstr("=") | rtrimstr("=") | length > 699051);
        def by_key: map(.key //= "base64:\(.key64)" | {(.key): {key, key64, flags, value}}) | add // {};
        ($r[0] | by_key) as $remora | ($c[0] | by_key) as $consul |
        [$remora[] | select(. != $consul[.key])] as $write | [$consul[] | select($remora[.key] | not)] as $delete | '"$1"
}
both '$write | map(select(odd | not))' | sed -E 's/("flags": *)"([0-9]+)"/\1\2/' | consul kv import -
both '$delete[] | select(odd | not) | .key + "\u0000"' | xargs -0 -r -n 1 consul kv delete --
both '$write[], $delete[] | select(odd) | "not carried back: \(.key | @json)\n"' | if grep .; then exit 1; fi

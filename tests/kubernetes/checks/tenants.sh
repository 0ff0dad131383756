# shellcheck shell=bash
# Checks that two API servers share a space. Each is the user that its certificate names, and has
# a role for its own prefix.

# usage: as NAME WORD...   Runs etcdctl with the certificate of that name.
as() {
    etcdctl --endpoints "$(store_url 1)" --dial-timeout 60s --command-timeout 60s \
        --cacert "$W/pki/ca.crt" --cert "$W/pki/$1.crt" --key "$W/pki/$1.key" "${@:2}"
}
certify() {
    local p=$W/pki
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$p/$1.key" \
        -subj "/CN=$1" | openssl x509 -req -CA "$p/ca.crt" -CAkey "$p/ca.key" -days 2 \
        -extfile "$p/extensions" -out "$p/$1.crt"
}
add_user() {
    must certify "$1" && must as "$1" user add "$1" --no-password && must as "$1" role add "$1" &&
        must as "$1" user grant-role "$1" "$1"
}
start_tenant() {
    # Compacting needs the role root, and a key outside the prefix.
    # shellcheck disable=SC2034 # start_api reads it.
    api_flags=(--etcd-prefix "/tenant-$1" --etcd-compaction-interval 0
        --etcd-certfile "$W/pki/tenant-$1.crt" --etcd-keyfile "$W/pki/tenant-$1.key")
    start_api "$1"
}
tenant() { KUBECONFIG=$W/kubeconfig-$1 kubectl -n kube-system "${@:2}"; }
# A list at version 0 comes from the cache, which only the API server's watch fills.
has_cached() { api "$1" '/api/v1/secrets?resourceVersion=0' | grep -q "\"of-$1\""; }
is_denied() {
    must as "$@"
    [[ $out == *'permission denied'* ]] || no "$1 may \`${*:2}\`: $out"
}

# It replaces the store, so it runs after the checks that share one.
check_tenants() {
    command -v etcdctl >/dev/null || skip 'there is no etcdctl' || return
    local n other
    crash "${!pid[@]}"
    rm -rf "$W/c" "$W"/m[123]
    [[ $store == etcd ]] || must "$DIFATO" cluster init "$W/c" \
        --trusted "$(three $((PORT + 4)))" --payload "$(three $((PORT + 7)))" || return
    start_store && add_user root || return
    for n in 1 2; do
        add_user "tenant-$n" &&
            must as root role grant-permission "tenant-$n" readwrite --prefix "/tenant-$n/" || return
    done
    must as root auth enable && start_tenant 1 && start_tenant 2 || return
    for n in 1 2; do
        await_api "$n" && must tenant "$n" create secret generic "of-$n" --from-literal a=b &&
            within 60 "API server $n has watched its Secret" has_cached "$n" || return
    done
    for n in 1 2; do
        other=$((3 - n))
        must tenant "$n" get secrets -A -o name || return
        [[ $out == "secret/of-$n" ]] || no "API server $n has these Secrets: $out" || return
        must as "tenant-$n" get --prefix --keys-only "/tenant-$n/secrets/" || return
        [[ $out == *"/of-$n" ]] || no "the prefix of tenant $n has these Secrets: $out" || return
        is_denied "tenant-$n" get "/tenant-$other/secrets/kube-system/of-$other" &&
            is_denied "tenant-$n" get --from-key "/tenant-$n/" &&
            is_denied "tenant-$n" put "/tenant-$other/key" value &&
            is_denied "tenant-$n" snapshot save "$W/stolen.db" || return
    done
}

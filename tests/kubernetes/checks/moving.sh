# shellcheck shell=bash
# Checks that a control plane moves from etcd to DifATo and back. Both serve at front end 1.

# usage: save FILE
save() {
    must env ETCDCTL_API=3 timeout 120 etcdctl --endpoints "$(store_url 1)" "${client_tls[@]}" \
        snapshot save "$1" || no "$(tail -1 <<<"$out")"
}
check_snapshot() {
    command -v etcdctl >/dev/null || skip 'there is no etcdctl' || return
    save "$W/snapshot.db" && must env ETCDCTL_API=3 etcdctl snapshot status "$W/snapshot.db"
}

# usage: start_lone_etcd FOLDER [SNAPSHOT]
start_lone_etcd() {
    local peer=http://127.0.0.1:$((PORT + 3))
    local member=(--name m --data-dir "$W/$1" --initial-cluster "m=$peer"
        --initial-advertise-peer-urls "$peer")
    [[ -z ${2-} ]] || must env ETCDCTL_API=3 etcdctl snapshot restore "$2" "${member[@]}" || return
    spawn front-1 "$ETCD" "${member[@]}" --logger zap --listen-peer-urls "$peer" \
        --listen-client-urls "$(store_url 1)" --advertise-client-urls "$(store_url 1)" \
        "${store_tls[@]}"
    await_front 1
}
to_difato() {
    rm -rf "$W/c" && start_store && must "$DIFATO" etcd import "$1" --dir "$W/c" --client 0 &&
        note "$(tail -1 <<<"$out")"
}
to_etcd() { start_lone_etcd restored "$1"; }

# Every key with its value, revisions, version and lease. The API server's own lease soon ends.
all_keys() {
    ask 1 /v3/kv/range '{"key": "AA==", "range_end": "AA=="}' |
        jq -ceS '.kvs[] | select(.key | @base64d | startswith("/registry/masterleases/") | not)'
}
versions() {
    local kinds=namespaces,nodes,deployments,replicasets,pods,configmaps,secrets,serviceaccounts
    kubectl get "$kinds,clusterroles,clusterrolebindings" -A -o json |
        jq -er '.items[].metadata | "\(.uid) \(.resourceVersion)"' | sort
}

# usage: move FUNCTION REPLICAS
move() {
    local before file=$W/$1.db
    crash manager-1 scheduler
    versions >"$W/versions" && crash api-1 && all_keys >"$W/keys" && before=$(revision) &&
        save "$file" && crash "${!pid[@]}" && "$1" "$file" || return
    all_keys | cmp -s - "$W/keys" || no "$1: the keys differ" || return
    (($(revision) >= before)) || no "$1: the revision fell from $before to $(revision)" || return
    start_api 1 && await_api 1 || return
    versions | cmp -s - "$W/versions" || no "$1: a resourceVersion differs" || return
    note "$1: $(wc -l <"$W/keys") keys are the same, and the API server shows the same" \
        "resourceVersion for $(wc -l <"$W/versions") objects"
    start_manager 1 && start_scheduler 1
    must kubectl -n moved scale deployment web --replicas "$2" && await_pods moved "$2" &&
        within 60 'the deployment counts its pods' has_replicas "$2"
}
has_replicas() {
    [[ $(kubectl -n moved get deployment web -o 'jsonpath={.status.replicas}') == "$1" ]]
}

# It replaces the store, so it runs after the checks that share one.
check_move() {
    [[ $store == difato ]] || skip 'it uses both stores by itself' || return
    type etcdctl "$ETCD" >/dev/null 2>&1 || skip 'there is no etcd or no etcdctl' || return
    crash "${!pid[@]}"
    # shellcheck disable=SC2034 # start_api reads it.
    api_flags=()
    start_lone_etcd original && start_api 1 && await_api 1 || return
    start_manager 1 && start_scheduler 1
    namespace moved && create_nodes && create_deployment moved 10 none &&
        map_of 500 && create 1 "$(maps moved)" 300 && map_of 900000 && create 1 "$(maps moved)" 2 &&
        must kubectl -n moved create secret generic password --from-literal a=b || return
    move to_difato 15 && move to_etcd 5
}

# shellcheck shell=bash
# Checks that a namespace comes back from a backup, while the control plane runs.

store_ctl() {
    must env ETCDCTL_API=3 timeout 120 etcdctl --endpoints "$(store_url 1)" "${client_tls[@]}" "$@"
}
objects_in() {
    kubectl -n "$1" get deployments,configmaps,secrets -o json |
        jq -r '.items[] | "\(.kind) \(.metadata.uid) \(.data)"' | sort
}
has_objects() { objects_in "$1" | cmp -s - "$2"; }
# The watch cache answers a list with this version.
cached_names() {
    api 1 "$(maps "$1")?labelSelector=test&resourceVersion=0" -f | jq -r '.items[].metadata.name'
}
caches_config_maps() { [[ $(cached_names "$1" | wc -l) == "$2" ]]; }

check_put_back() {
    [[ $store == difato ]] || skip 'etcd has no such command' || return
    command -v etcdctl >/dev/null || skip 'there is no etcdctl' || return
    local kind starts doomed
    [[ $(kubectl get nodes -o name) ]] || create_nodes || return
    namespace shop && namespace later && map_of 100 && create 1 "$(maps shop)" 50 &&
        create 1 "$(maps later)" 1 && doomed=$(names 1 later) &&
        must kubectl -n shop create secret generic password --from-literal a=b &&
        create_deployment shop 3 none &&
        within 60 'the controllers have filled the namespace' is_filled shop &&
        objects_in shop >"$W/shop" && must "$DIFATO" backup --dir "$W/c" "$W/shop.backup" || return
    starts=$(cache_starts 1)

    store_ctl del /registry/namespaces/shop || return
    for kind in deployments replicasets pods configmaps secrets serviceaccounts; do
        store_ctl del --prefix "/registry/$kind/shop/" || return
    done
    within 60 'the namespace is empty' caches_config_maps shop 0 &&
        create 1 "$(maps later)" 20 &&
        store_ctl compact "$(revision)" && create 1 "$(maps later)" 20 &&
        must kubectl -n later delete configmap "$doomed" &&
        objects_in later >"$W/later" || return

    must "$DIFATO" put-back --dir "$W/c" --backup "$W/shop.backup" --space etcd --client 0 \
        --prefix bytes:/registry/ --segment shop --yes || return
    note "$(tail -1 <<<"$out")"
    must kubectl get namespace shop &&
        within 60 'the watch cache has them' caches_config_maps shop 50 || return
    has_objects shop "$W/shop" || no 'the objects differ from those before the mistake' || return
    await_pods shop 3 || return
    has_objects later "$W/later" || no 'a later write is lost' || return
    (($(cache_starts 1) == starts)) || no 'the API server had to read the store again'
}
is_filled() {
    kubectl -n "$1" get configmap kube-root-ca.crt && kubectl -n "$1" get serviceaccount default
}

# shellcheck shell=bash
# Checks that a control plane does its ordinary work.

check_readyz() {
    must kubectl get --raw '/readyz?verbose' || return
    [[ $out == *'[+]etcd ok'* && $out == *'[+]etcd-readiness ok'* ]] || no "$out" || return
    must kubectl get --raw /livez/etcd
}

# The test that kubeadm 1.34 makes of an external etcd. This does not run kubeadm.
check_version_for_kubeadm() {
    version_is '. >= [3, 5, 24]' && return
    no "/version says $(ask 1 /version | jq -r .etcdserver), and kubeadm wants 3.5.24"
    [[ $store == etcd ]] && return $SKIP
}

check_namespace() {
    must kubectl create namespace apps &&
        within 120 'the default service account' \
            api 1 /api/v1/namespaces/apps/serviceaccounts/default -f
}

check_deployment() { create_nodes && create_deployment apps 20 none; }

check_list_3000() {
    namespace many && map_of 500 && create 1 "$(maps many)" 3000 || return
    must kubectl -n many get configmaps -l test --chunk-size 500 -o name || return
    [[ $(sort -u <<<"$out" | wc -l) == 3000 ]] || no "$(wc -l <<<"$out") were listed"
}

endpoints() {
    api 1 /api/v1/namespaces/default/endpoints/kubernetes |
        jq -e '.subsets[0].addresses | length == 2'
}
check_two_api_servers() { need_api_2 && within 60 'both are in the endpoints' endpoints; }

no_events() { api 1 "$(events "$1")?limit=1" | jq -e '.items == []'; }
check_event_ttl() {
    local start=$SECONDS
    namespace brief && event_in brief && create 1 "$(events brief)" 5 || return
    within 90 'the events have expired' no_events brief || return
    ((SECONDS - start >= 28)) ||
        no "they expired after $((SECONDS - start)) s instead of 30" || return
    within 60 'the 12,000 events have expired' no_events storm
}

check_consistent_list() {
    has_progress || skip 'this etcd is too old for progress requests' || return
    need_api_2 && namespace fresh && map_of 10 || return
    local i before series=apiserver_watch_cache_consistent_read_total
    series+='.*fallback="false".*"configmaps".*success="true"'
    before=$(metric 1 "$series")
    for i in {1..10}; do
        # The event moves the revision past the last ConfigMap, so the cache must ask for progress.
        map_of 10 && create 2 "$(maps fresh)" 1 &&
            event_in fresh && create 2 "$(events fresh)" 1 || return
        [[ $(names 1 fresh | wc -l) == "$i" ]] || no "list $i is stale" || return
    done
    i=$(($(metric 1 "$series") - before))
    ((i >= 10)) || no "only $i of 10 lists came from the cache"
}

check_streaming_list() {
    has_progress || skip 'this etcd is too old for progress requests' || return
    local query='watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan'
    api 1 "$(maps default)?$query&allowWatchBookmarks=true&timeoutSeconds=5" >"$W/stream"
    grep -q initial-events-end "$W/stream" ||
        no "no end of the initial events: $(tail -c 200 "$W/stream")"
}

check_storage_metrics() {
    (($(metric 1 apiserver_storage_size_bytes) > 1500000)) ||
        no "apiserver_storage_size_bytes is $(metric 1 apiserver_storage_size_bytes)" || return
    note "apiserver_storage_size_bytes: $(metric 1 apiserver_storage_size_bytes)"
    within 90 'the count of ConfigMaps' counted
}
counted() { (($(metric 2 'apiserver_storage_objects.*"configmaps"') >= 3000)); }

check_delete_namespace() {
    must kubectl delete namespace many --wait=false &&
        PAUSE=2 within 300 'the namespace is gone' gone many
}
gone() { api 1 "/api/v1/namespaces/$1" | jq -e '.code == 404'; }

# shellcheck shell=bash
# Checks that nothing is lost when processes are killed.

holder() {
    api 2 /apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager |
        jq -er .spec.holderIdentity
}
other_holder() { local now; now=$(holder) && [[ $now != "$1" ]]; }
check_leader_election() {
    need_api_2 && start_manager 2 || return
    local first
    first=$(holder)
    within 60 'the second manager waits' \
        grep -qi 'attempting to acquire' "$W/log/manager-2.log" || return
    sleep 5
    [[ $(holder) == "$first" ]] || no 'the second manager took a lease that was held' || return
    crash manager-1
    within 60 'the second manager leads' other_holder "$first" && scale 25
}

# under_load NAME N ACTION: creates objects through API server N, and watches through number 2.
# Every confirmed object must exist, and the watch must show each existing one once.
under_load() {
    need_api_2 && namespace "$1" && map_of 500 || return
    local dir=$W/$1 from acted=0
    mkdir "$dir"
    from=$(revision)
    spawn "watch-$1" curl -sSN --cacert "$W/pki/ca.crt" -H "Authorization: Bearer $token" \
        "$(api_url 2)$(maps "$1")?watch=1&labelSelector=test&resourceVersion=$from"
    spawn "load-$1" load "$2" "$1" "$dir"
    sleep 3
    "$3" && acted=1
    sleep 3
    touch "$dir/stop" && wait "${pid[load-$1]}"
    unset "pid[load-$1]"
    ((acted)) && await_api 1 && create "$2" "$(maps "$1")" 1 || return
    jq -r 'select(.kind == "ConfigMap").metadata.name' "$dir"/*.json | sort >"$dir/confirmed"
    names 1 "$1" | sort >"$dir/listed"
    note "$1: $(awk '{ n++; bad += $1 != 201; if ($2 > most) most = $2 }
        END { printf "%d creates, %d failed, the slowest took %.1f s", n, bad, most }' \
        "$W/log/load-$1.log")"
    [[ -s $dir/confirmed && -z $(comm -23 "$dir/confirmed" "$dir/listed") ]] ||
        no 'confirmed objects are missing' || return
    within 30 'the watch shows each object once' watched "$1" && crash "watch-$1"
}
load() {
    local round=0
    until [[ -e $3/stop ]]; do
        api "$1" "$(maps "$2")?n=[1-20]" -Z --parallel-max 4 --no-progress-meter \
            "${JSON[@]}" -d "@$W/body" -o "$3/$((round += 1))-#1.json" \
            -w '%{http_code} %{time_total}\n' 2>/dev/null
        sleep 0.05
    done
}
watched() { jq -r .object.metadata.name "$W/log/watch-$1.log" | sort | cmp - "$W/$1/listed"; }

kill_sequencer() {
    local id
    await_servers || return
    id=$("$DIFATO" status --dir "$W/c" --json 2>/dev/null |
        jq -e 'map(select(.up)) | max_by(.term).sequencer') || no 'there is no sequencer' || return
    crash "server-$id" && sleep 4 && start_server "$id" && await_servers
}
# The member without an API server is made the leader.
kill_etcd_leader() {
    local id i
    id=$(ask 3 /v3/maintenance/status '{}' | jq .header.member_id)
    for i in 1 2; do
        ask $i /v3/maintenance/transfer-leadership "{\"targetID\": $id}"
    done >/dev/null
    crash front-3 && sleep 4 && start_front 3 && await_front 3
}
kill_leader() { if [[ $store == etcd ]]; then kill_etcd_leader; else kill_sequencer; fi; }
kill_front() { crash front-1 && sleep 3 && start_front 1 && await_front 1; }
check_kill_sequencer() { under_load kill-sequencer 1 kill_leader; }
check_kill_front_end() { under_load kill-front-end 1 kill_front; }

# No API server has had to read a resource again because the store dropped its watch.
check_watches_survived() {
    must api 1 /metrics -f "$(api_url 2)/metrics" || return
    # Service accounts have two caches.
    out=$(awk '/^apiserver_watch_cache_initializations_total/ &&
        $NF > 1 + /serviceaccounts/' <<<"$out")
    [[ -z $out ]] || no "$(wc -l <<<"$out") caches were rebuilt: $(head -1 <<<"$out")"
}

inventory() {
    kubectl get pods,deployments,configmaps,nodes -A \
        -o 'jsonpath={range .items[*]}{.metadata.uid}{"\n"}{end}' | sort
}
check_restart() {
    must inventory || return
    local before=$out
    crash "${!pid[@]}"
    api_flags+=(--etcd-compaction-interval 20s)
    start_store && start_api 1 && start_api 2 && await_api 1 && await_api 2 &&
        must inventory || return
    [[ $out == "$before" ]] || no 'the objects differ' || return
    start_manager 1 && start_scheduler 1 && scale 30
}

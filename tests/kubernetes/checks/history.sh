# shellcheck shell=bash
# Checks that old revisions stay until they are compacted, and no longer.

# Takes a continue token and a revision. The next four checks use them after these writes.
old_token='' old_revision=''
check_writes_12000() {
    namespace quiet && namespace storm || return
    must api 1 "$(maps many)?limit=500&labelSelector=test" -f || return
    old_token=$(jq -r '.metadata.continue | @uri' <<<"$out")
    old_revision=$(jq -r .metadata.resourceVersion <<<"$out")
    map_of 10 && create 1 "$(maps quiet)" 1 && event_in quiet && create 1 "$(events quiet)" 1 &&
        event_in storm && create 1 "$(events storm)" 12000
}
rest_of_list() {
    out=$(api "$1" "$(maps many)?limit=5000&labelSelector=test&continue=$old_token" |
        jq -r '.message // (.items | length)')
    [[ $out == 2500 ]] || no "$out"
}
check_continue_from_cache() { rest_of_list 1; }
check_old_watch_from_cache() { first_event 1 "$(maps quiet)" "$old_revision"; }
# Events have no watch cache, so this watch goes to the store.
check_old_watch_from_store() { first_event 1 "$(events quiet)" "$old_revision"; }
# API server 2 starts only now. Its cache does not reach back to the token.
check_continue_from_store() { need_api_2 && rest_of_list 2; }

# Few changes, but 10 MiB of old versions.
check_old_watch_after_large_updates() {
    namespace updates && map_of 51200 || return
    must api 1 "$(maps updates)" -f "${JSON[@]}" -d "@$W/body" || return
    local from name
    from=$(jq -r .metadata.resourceVersion <<<"$out") name=$(jq -r .metadata.name <<<"$out")
    event_in updates && create 1 "$(events updates)" 1 || return
    local value i
    value=$(filler 51200)
    for i in {1..200}; do
        ((i == 1)) || echo next
        printf 'url = "%s"\ncacert = "%s"\nrequest = PUT\nfail\noutput = /dev/null\n' \
            "$(api_url 1)$(maps updates)/$name" "$W/pki/ca.crt"
        printf 'header = "%s"\n' "Authorization: Bearer $token" 'Content-Type: application/json'
        printf 'data = {"metadata":{"name":"%s"},"data":{"v":"%s"}}\n' "$name" "$i$value"
    done >"$W/updates"
    must curl -sS --fail-early -K "$W/updates" && first_event 1 "$(events updates)" "$from"
}

expired() {
    api 1 "$(maps default)?resourceVersionMatch=Exact&resourceVersion=$1" | jq -e '.code == 410'
}
compacted() { ask 1 /v3/kv/range "{\"key\": \"eA==\", \"revision\": $1}" | grep -q compacted; }
check_compactor() {
    local from
    from=$(revision)
    ! compacted "$from" || no 'the current revision is compacted' || return
    within 100 'the store is compacted' compacted "$from" &&
        within 60 'an exact list gets 410' expired "$from"
}

rounds() { ask 1 /v3/kv/range '{"key": "Y29tcGFjdF9yZXZfa2V5"}' | jq -r '.kvs[0].version // 0'; }
rounds_reach() { (($(rounds) >= $1)); }
# 12,000 changes between two rounds of the compactor, as 34 writes/s make in its default 5 minutes.
check_compactor_after_burst() {
    local start
    start=$(rounds)
    within 60 'a round of the compactor' rounds_reach $((start + 1)) || return
    jq -n '{success: [range(100) |
        {request_put: {key: ("/burst/\(.)" | @base64), value: "eA=="}}]}' >"$W/body"
    must curl -fsS "${client_tls[@]}" -d "@$W/body" -o /dev/null \
        "$(store_url 1)/v3/kv/txn?n=[1-120]" || return
    within 60 'the next round' rounds_reach $((start + 2)) && sleep 3 || return
    out=$(grep -hiE 'compact(ion)? failed' "$W"/log/api-?.log)
    [[ -z $out ]] || no "$(head -1 <<<"$out")"
}

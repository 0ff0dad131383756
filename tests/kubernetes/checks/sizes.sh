# shellcheck shell=bash
# Checks large objects, and many of them.

large_map() {
    filler $(($1 * 1024)) >"$W/value"
    must kubectl create configmap "large-$1" --from-file "v=$W/value" || return
    api 1 "$(maps default)/large-$1" | jq -j .data.v | cmp -s - "$W/value" || no 'the value differs'
}
check_configmap_100k() { large_map 100; }
check_configmap_900k() { large_map 900; }

check_crd_750k() {
    jq -n --arg text "$(filler 960)" '{apiVersion: "apiextensions.k8s.io/v1",
        kind: "CustomResourceDefinition", metadata: {name: "bigs.test.example"},
        spec: {group: "test.example", scope: "Namespaced", names: {plural: "bigs", kind: "Big"},
            versions: [{name: "v1", served: true, storage: true, schema: {openAPIV3Schema: {
                type: "object", properties: ([range(768) |
                    {"f\(.)": {type: "string", description: $text}}] | add)}}}]}}' >"$W/crd.json"
    must kubectl create -f "$W/crd.json" &&
        within 60 'an object of the new kind' \
            api 1 /apis/test.example/v1/namespaces/default/bigs -f \
            "${JSON[@]}" -d '{"apiVersion": "test.example/v1", "kind": "Big",
                "metadata": {"name": "a"}}'
}

check_database_80m() { namespace heavy && map_of 51200 && create 1 "$(maps heavy)" 1600; }

# Deletes 40 MiB with 32 workers. The watches of both API servers have to keep up.
check_delete_large_objects() {
    local before after
    before=$(($(cache_starts 1) + $(cache_starts 2)))
    names 1 heavy >"$W/names" || no 'cannot list' || return
    must api 1 "$(maps heavy)/{$(head -800 "$W/names" | paste -sd,)}" -X DELETE -f -Z \
        --parallel-max 32 --no-progress-meter -o /dev/null || return
    sleep 5
    after=$(($(cache_starts 1) + $(cache_starts 2)))
    ((after == before)) || no "$((after - before)) watch caches were rebuilt"
}

# An API server fills a cache with ranges of 10,000 keys, whatever their size.
check_start_with_273m_of_secrets() {
    local path=/api/v1/namespaces/charts/secrets
    crash api-2 manager-1 manager-2 scheduler
    printf '{"metadata": {"generateName": "s-"}, "data": {"v": "%s"}}' \
        "$(openssl rand -base64 409600 | tr -d '\n')" >"$W/body"
    namespace charts && create 1 "$path" 700 || return
    crash api-1 && start_api 1 && await_api 1 || return
    PAUSE=2 within 60 'a list of Secrets' api 1 "$path?resourceVersion=0" -f "${METADATA[@]}" ||
        no "$(api 1 "$path?resourceVersion=0" "${METADATA[@]}" | jq -r .message)"
}

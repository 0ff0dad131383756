# shellcheck shell=bash
# What the checks and the figures share: creates, lists and watches objects, and reads metrics.

note() { echo "# $*"; }
# A check returns this if it does not apply, with the reason in $why.
SKIP=77
skip() { why=$*; return $SKIP; }

need_api_2() { [[ ${pid[api-2]-} ]] || start_api 2; await_api 2; }
# metric N PATTERN: the sum of the matching series.
metric() { api "$1" /metrics | awk -v p="^$2" '$0 ~ p { sum += $NF } END { printf "%d\n", sum }'; }
# Rises whenever an API server has lost a watch on the store and reads a resource again.
cache_starts() { metric "$1" apiserver_watch_cache_initializations_total; }

JSON=(-H 'Content-Type: application/json')
maps() { echo "/api/v1/namespaces/$1/configmaps"; }
events() { echo "/api/v1/namespaces/$1/events"; }
namespace() {
    must api 1 /api/v1/namespaces -f "${JSON[@]}" -d "{\"metadata\": {\"name\": \"$1\"}}"
}
filler() { openssl rand -base64 "$1" | tr -d '\n' | cut -c "1-$1" | tr -d '\n'; }
# Both write the object that `create` sends.
map_of() {
    printf '{"metadata": {"generateName": "m-", "labels": {"test": "yes"}}, "data": {"v": "%s"}}' \
        "$(filler "$1")" >"$W/body"
}
event_in() {
    printf '{"metadata": {"generateName": "e-"}, "reason": "Test", "involvedObject":
        {"kind": "Pod", "namespace": "%s", "name": "p"}}' "$1" >"$W/body"
}
# create N PATH COUNT: creates objects with 8 workers.
create() {
    api "$1" "$2?n=[1-$3]" -Z --parallel-max 8 --no-progress-meter "${JSON[@]}" -d "@$W/body" \
        -o /dev/null -w '%{http_code}\n' >"$W/codes"
    local made
    made=$(grep -c 201 "$W/codes")
    ((made == $3)) ||
        no "$made of $3 created: $(api "$1" "$2" "${JSON[@]}" -d "@$W/body" | jq -r .message)"
}
METADATA=(-H 'Accept: application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1')
names() {
    api "$1" "$(maps "$2")?labelSelector=test" -f "${METADATA[@]}" | jq -r '.items[].metadata.name'
}
# first_event N PATH REVISION: expects that a watch begins with an addition.
first_event() {
    out=$(api "$1" "$2?watch=1&resourceVersion=$3&timeoutSeconds=5" |
        jq -rs '.[0] | "\(.type) \(.object.message)"')
    [[ $out == ADDED* ]] || no "the watch began with: $out"
}
version_is() {
    ask 1 /version | jq ".etcdserver | [scan(\"[0-9]+\") | tonumber][:3] | $1" | grep -q true
}
# Kubernetes trusts progress requests only from these releases of etcd.
has_progress() { version_is '. >= [3, 5, 13] or (. >= [3, 4, 31] and . < [3, 5, 0])'; }
scale() {
    must kubectl --kubeconfig "$W/kubeconfig-2" -n apps scale deployment web --replicas "$1" &&
        await_pods apps "$1"
}

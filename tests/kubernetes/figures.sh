# shellcheck shell=bash
# Fills one store through an API server, and measures it. A size goes in. Lines with a figure's
# name, a tab and its value come out.

OBJECT_KIB=${OBJECT_KIB:-256}
SMALL_OBJECTS=1000
# What the small objects and the API server's own take, and what a large one takes beyond its value.
OTHER_KIB=3072
OVERHEAD_KIB=1
DEFAULT_SPACE_MIB=2048
PROTOBUF=application/vnd.kubernetes.protobuf
# The API server does least work if it answers without the values.
ONLY_METADATA="Accept: $PROTOBUF;g=meta.k8s.io;v=v1;as=PartialObjectMetadata"

now_ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }
figure() { printf '%s\t%s\n' "$1" "$2"; }
# timed NAME COMMAND...
timed() {
    local start
    start=$(now_ms)
    "${@:2}" && figure "$1, ms" $(($(now_ms) - start))
}

store_names() { printf '%s\n' "${!pid[@]}" | grep -E '^(server|front)-'; }
# memory WHEN: the sums over all processes of the store, with guards, hosts and front ends.
memory() {
    local name id
    for name in $(store_names); do
        for id in $(family "${pid[$name]}"); do cat "/proc/$id/smaps_rollup"; done
    done | awk -v when="$1" '{ kib[$1] += $2 } END {
        printf "PSS %s, MiB\t%d\n", when, kib["Pss:"] / 1024
        printf "  anonymous %s, MiB\t%d\n", when, kib["Pss_Anon:"] / 1024 }'
}

# field NUMBER: wraps its input as a field of a protobuf message.
field() {
    local file length
    file=$(mktemp -p "$W") && cat >"$file" && length=$(stat -c %s "$file") || return
    byte $(($1 << 3 | 2))
    for (( ; length > 127; length >>= 7)); do byte $((length & 127 | 128)); done
    byte "$length" && cat "$file"
}
byte() { printf '%b' "\\x$(printf %02x "$1")"; }
# A ConfigMap with random bytes. Parsing that much JSON would take longer than storing it.
write_large_map() {
    printf 'k8s\0'
    { printf v1 | field 1 && printf ConfigMap | field 2; } | field 1
    {
        printf m- | field 2 | field 1
        { printf v | field 1 && openssl rand $((OBJECT_KIB * 1024)) | field 2; } | field 3
    } | field 2
}

count_large() {
    ask 1 /v3/kv/range "$(jq -n '"/registry/configmaps/large" as $key |
        {key: ($key + "/" | @base64), range_end: ($key + "0" | @base64), count_only: true}')" |
        jq -r 'select(.header) | .count // 0'
}
# fill COUNT: creates large objects with 8 workers. A busy store may let a few time out.
fill() {
    local missing=$1 made
    for _ in 1 2 3; do
        api 1 "$(maps large)?n=[1-$missing]" -Z --parallel-max 8 --no-progress-meter \
            -H "Content-Type: $PROTOBUF" -H "$ONLY_METADATA" --data-binary "@$W/large" \
            -o /dev/null -w '%{http_code}\n' >"$W/codes"
        made=$(grep -c 201 "$W/codes")
        ((made < missing)) || return 0
        note "$store: $((missing - made)) of $missing large objects were refused or timed out" >&2
        made=$(count_large) && [[ $made ]] || no 'cannot count the large objects' || return
        missing=$(($1 - made))
        ((missing > 0)) || return 0
    done
    no "$missing objects are missing: $(api 1 "$(maps large)" -H "Content-Type: $PROTOBUF" \
        --data-binary "@$W/large" | jq -r .message)"
}

exactly_now() { echo "resourceVersionMatch=Exact&resourceVersion=$(revision)"; }
list_small() {
    must api 1 "$(maps small)?$(exactly_now)&n=[1-9]" -f --fail-early -o /dev/null \
        -H "Accept: $PROTOBUF" -w '%{time_total}\n' || return
    figure "list the small objects, median of 9, ms" \
        "$(sort -n <<<"$out" | awk 'NR == 5 { printf "%.1f", $1 * 1000 }')"
}
# list_large COUNT: in pages of 500, as kubectl asks for them.
list_large() {
    local query listed=0
    query=$(exactly_now)
    until [[ $query == continue= ]]; do
        must api 1 "$(maps large)?limit=500&$query" -f "${METADATA[@]}" -o "$W/page" || return
        listed=$((listed + $(jq '.items | length' "$W/page")))
        query=continue=$(jq -r '.metadata.continue // "" | @uri' "$W/page")
    done
    ((listed >= $1)) || no "only $listed of $1 large objects were listed"
}

has_all() { local count; count=$(count_large) && ((${count:-0} >= $1)); }
restart() { launch_store && PAUSE=0.05 within 600 'the store has all objects' has_all "$1"; }

# measure MIB
measure() {
    local count=$((($1 * 1024 - OTHER_KIB) / (OBJECT_KIB + OVERHEAD_KIB)))
    ((count > 0)) || no "$1 MiB leave no room for large objects" || return
    etcd_flags=(--quota-backend-bytes $(((2 * $1 + 2048) << 20)))
    # Without this feature, a list at an exact revision goes to the store.
    api_flags=(--feature-gates ListFromCacheSnapshot=false)
    start_store && await_servers || return
    if [[ $store == difato ]] && (($1 > DEFAULT_SPACE_MIB)); then
        must "$DIFATO" space change etcd --dir "$W/c" --client 0 --bytes "$1MiB" \
            --per-client "$1MiB" || return
    fi
    start_api 1 && await_api 1 && namespace large && namespace small || return
    write_large_map >"$W/large" && map_of 1024 || return

    timed "create $count objects of $OBJECT_KIB KiB" fill "$count" || return
    timed "then $SMALL_OBJECTS of 1 KiB" create 1 "$(maps small)" "$SMALL_OBJECTS" || return
    memory 'when filled'
    list_small && timed 'list the large objects' list_large "$count" || return
    memory 'after the lists'
    crash "${!pid[@]}" && timed 'restart after kill -9, until it answers' restart "$count" || return
    await_servers && memory 'after the restart'
}

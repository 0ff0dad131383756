# shellcheck shell=bash
# The reference: three members of etcd. They replace the store of examples/kubernetes/store.sh, and
# member N is front end N.

etcd_flags=()
peer_url() { echo "http://127.0.0.1:$((PORT + 6 + $1))"; }
start_front() {
    spawn "front-$1" "$ETCD" --name "m$1" --data-dir "$W/m$1" --logger zap \
        --initial-cluster "m1=$(peer_url 1),m2=$(peer_url 2),m3=$(peer_url 3)" \
        --listen-client-urls "$(store_url "$1")" --advertise-client-urls "$(store_url "$1")" \
        --listen-peer-urls "$(peer_url "$1")" --initial-advertise-peer-urls "$(peer_url "$1")" \
        --experimental-watch-progress-notify-interval 5s "${store_tls[@]}" "${etcd_flags[@]}"
}
launch_store() { start_front 1 && start_front 2 && start_front 3; }
await_servers() { await_front 1 && await_front 2 && await_front 3; }

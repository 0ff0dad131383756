# shellcheck shell=bash
# The store of a control plane: three servers with default settings, and two front ends with TLS.
# API server N uses only front end N. It needs $DIFATO, and the certificates in $W/pki.
# The values are encrypted, unless $plain is set.
#
# From PORT on, front ends have the ports 1 to 3, hosts 4 to 6, and guests 7 to 9.

store_url() { echo "https://127.0.0.1:$((PORT + $1))"; }
store_tls=(--cert-file "$W/pki/store.crt" --key-file "$W/pki/store.key"
    --trusted-ca-file "$W/pki/ca.crt" --client-cert-auth)
client_tls=(--cacert "$W/pki/ca.crt" --cert "$W/pki/api.crt" --key "$W/pki/api.key")
# ask N PATH [JSON]: asks front end N.
ask() { curl -sS -m 20 "${client_tls[@]}" "$(store_url "$1")$2" ${3:+-d "$3"}; }
healthy() { [[ $(ask "$1" /health | jq -r .health) == true ]]; }
await_front() { within 120 "the store answers at front end $1" healthy "$1"; }
revision() { ask 1 /v3/kv/range '{"key": "eA=="}' | jq -r .header.revision; }

# start_server ID [FLAG...]
start_server() { spawn "server-$1" "$DIFATO" server run --dir "$W/c" --id "$1" "${@:2}"; }
start_front() {
    spawn "front-$1" "$DIFATO" etcd --dir "$W/c" --client "$1" --listen "$(store_url "$1")" \
        "${store_tls[@]}"
}
three() { echo "127.0.0.1:$1,127.0.0.1:$(($1 + 1)),127.0.0.1:$(($1 + 2))"; }
# Starts all processes of the store, with the data that they had. It does not wait for them.
launch_store() {
    [[ -d $W/c ]] || must "$DIFATO" cluster init "$W/c" ${plain:+--plain} \
        --trusted "$(three $((PORT + 4)))" --payload "$(three $((PORT + 7)))" || return
    start_server 0 && start_server 1 && start_server 2 && start_front 1 && start_front 2
}
start_store() { launch_store && await_front 1 && await_front 2; }

# It does not ask for votes. A guest that alone has left its term votes again in the next one.
all_are_active() {
    "$DIFATO" status --dir "$W/c" --json | jq -e 'all(.up and .catching_up == null)'
}
await_servers() { within 120 'all servers are active' all_are_active; }

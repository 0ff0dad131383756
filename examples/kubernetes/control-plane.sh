# shellcheck shell=bash
# A control plane without a kubelet: certificates, up to two API servers, the controller manager and
# the scheduler. It needs $K8S_BIN, and a store. API server N has the port 10 + N, from PORT on.

export KUBECONFIG=$W/kubeconfig-1 KUBECACHEDIR=$W/cache KUBERC=off

make_credentials() {
    write_credentials >"$W/log/openssl.log" 2>&1 || no "openssl: $(tail -1 "$W/log/openssl.log")"
}
write_credentials() {
    local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes) p=$W/pki name n
    openssl req -x509 "${key[@]}" -keyout "$p/ca.key" -out "$p/ca.crt" -subj /CN=test-ca -days 2 ||
        return
    printf 'subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n' >"$p/extensions"
    for name in store api; do
        openssl req "${key[@]}" -keyout "$p/$name.key" -subj "/CN=$name" |
            openssl x509 -req -CA "$p/ca.crt" -CAkey "$p/ca.key" -CAcreateserial -days 2 \
                -extfile "$p/extensions" -out "$p/$name.crt" || return
    done
    openssl ecparam -name prime256v1 -genkey -noout -out "$p/accounts.key" || return
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$p/tokens.csv"
    for n in 1 2; do
        cat >"$W/kubeconfig-$n" <<END
{apiVersion: v1, kind: Config, current-context: c,
 clusters: [{name: c, cluster: {server: "$(api_url "$n")", certificate-authority: "$p/ca.crt"}}],
 users: [{name: c, user: {token: "$token"}}], contexts: [{name: c, context: {cluster: c, user: c}}]}
END
    done
}

api_url() { echo "https://127.0.0.1:$((PORT + 10 + $1))"; }
kubectl() { "$K8S_BIN/kubectl" --request-timeout 120s "$@"; }
# api N PATH [CURL OPTION...]
api() {
    curl -sS -m 120 --cacert "$W/pki/ca.crt" -H "Authorization: Bearer $token" "${@:3}" \
        "$(api_url "$1")$2"
}
ready() { [[ $(api "$1" /readyz -m 10) == ok ]]; }

# Further flags for the API servers that start from now on.
api_flags=()
start_api() {
    # The advertised address is only written into an Endpoints object, which refuses loopback.
    spawn "api-$1" "$K8S_BIN/kube-apiserver" \
        --bind-address 127.0.0.1 --secure-port $((PORT + 10 + $1)) \
        --advertise-address "192.0.2.$1" --service-cluster-ip-range 10.96.0.0/16 \
        --etcd-servers "$(store_url "$1")" --etcd-cafile "$W/pki/ca.crt" \
        --etcd-certfile "$W/pki/api.crt" --etcd-keyfile "$W/pki/api.key" \
        --tls-cert-file "$W/pki/api.crt" --tls-private-key-file "$W/pki/api.key" \
        --cert-dir "$W/pki" --token-auth-file "$W/pki/tokens.csv" --authorization-mode RBAC \
        --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$W/pki/accounts.key" \
        --service-account-signing-key-file "$W/pki/accounts.key" \
        --disable-admission-plugins TaintNodesByCondition "${api_flags[@]}"
}
await_api() { within 180 "API server $1 is ready" ready "$1"; }
start_manager() {
    spawn "manager-$1" "$K8S_BIN/kube-controller-manager" --kubeconfig "$W/kubeconfig-$1" \
        --bind-address 127.0.0.1 --secure-port 0 --controllers '*,-node-lifecycle-controller' \
        --service-account-private-key-file "$W/pki/accounts.key" --root-ca-file "$W/pki/ca.crt" \
        --flex-volume-plugin-dir "$W/flex" --kube-api-qps 200 --kube-api-burst 300
}
start_scheduler() {
    spawn scheduler "$K8S_BIN/kube-scheduler" --kubeconfig "$W/kubeconfig-$1" \
        --bind-address 127.0.0.1 --secure-port 0
}

# Pods get one of these nodes, and then stay Pending.
create_nodes() {
    jq -n '{apiVersion: "v1", kind: "List", items: [range(3) |
        {apiVersion: "v1", kind: "Node", metadata: {name: "node-\(.)"},
         status: {capacity: {cpu: "8", memory: "32Gi", pods: "110"}}}]}' >"$W/nodes.json"
    must kubectl create -f "$W/nodes.json"
}
# create_deployment NAMESPACE REPLICAS IMAGE: its name is `web`.
create_deployment() {
    # With a grace period, the deletion of a pod waits for a kubelet.
    jq -n --argjson replicas "$2" --arg image "$3" '{apiVersion: "apps/v1", kind: "Deployment",
        metadata: {name: "web"}, spec: {replicas: $replicas, selector: {matchLabels: {app: "web"}},
            template: {metadata: {labels: {app: "web"}}, spec: {terminationGracePeriodSeconds: 0,
                containers: [{name: "c", image: $image}]}}}}' >"$W/web.json"
    must kubectl -n "$1" create -f "$W/web.json" && await_pods "$1" "$2"
}
scheduled() {
    [[ $(api 1 "/api/v1/namespaces/$1/pods" |
        jq '[.items[] | select(.spec.nodeName)] | length') == "$2" ]]
}
# await_pods NAMESPACE COUNT
await_pods() { within 120 "$2 pods have a node" scheduled "$1" "$2"; }

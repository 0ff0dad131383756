# shellcheck shell=bash
# Three members of Debian's etcd in its own unit, with TLS and users, for tests that take them over.
# shellcheck disable=SC2154,SC2034 # lib.sh, machines.sh and the test share the variables

members=(etcd0 etcd1 etcd2)
machines=10.0.0.11,10.0.0.12,10.0.0.13
endpoints=https://${machines//,/:2379,https://}:2379
login=ETCDCTL_USER=root:secret

etcdctl() {
    as_root operator etcdctl --endpoints "${endpoint:-$endpoints}" --cacert /etc/etcd/ca.crt \
        --dial-timeout 20s --command-timeout 20s "$@"
}
root_etcdctl() { etcdctl --user root:secret "$@"; }
new_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@" 2>/dev/null
}

give_ca() { as_root "$1" install -D -m 0644 /dev/stdin /etc/etcd/ca.crt <"$work/ca.crt"; }

# usage: give_certificate MEMBER NAME   Only the user etcd may read its key.
give_certificate() {
    local part
    new_certificate -CA "$work/ca.crt" -CAkey "$work/ca.key" -subj "/CN=$2" \
        -addext "subjectAltName=IP:${addresses[$1]},IP:127.0.0.1" \
        -addext basicConstraints=CA:FALSE -keyout "$work/server.key" -out "$work/server.crt"
    for part in server.key server.crt; do
        as_root "$1" install -m 0600 -o etcd /dev/stdin /etc/etcd/$part <"$work/$part"
    done
}

start_etcd() {
    local name peers=''
    new_certificate -subj /CN=ca -keyout "$work/ca.key" -out "$work/ca.crt"
    for name in operator "${members[@]}"; do give_ca "$name"; done
    for name in "${members[@]}"; do peers+=,$name=http://${addresses[$name]}:2380; done
    for name in "${members[@]}"; do
        as_root "$name" sh -c 'rm /usr/bin/etcd* && cp /opt/debians-etcd/* /usr/bin'
        give_certificate "$name" "$name"
        as_root "$name" tee -a /etc/default/etcd >/dev/null <<END
ETCD_INITIAL_CLUSTER="${peers#,}"
ETCD_LISTEN_PEER_URLS="http://${addresses[$name]}:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://${addresses[$name]}:2380"
ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS="https://${addresses[$name]}:2379"
ETCD_CERT_FILE=/etc/etcd/server.crt
ETCD_KEY_FILE=/etc/etcd/server.key
END
        expect '' as_root "$name" systemctl enable --now --no-block etcd
    done
    await etcdctl endpoint health
    expect created etcdctl user add root:secret
    expect created etcdctl user add patroni:other
    expect created etcdctl role add patroni
    expect updated etcdctl role grant-permission patroni --prefix readwrite /service/
    expect granted etcdctl user grant-role patroni patroni
    expect Enabled etcdctl auth enable
}

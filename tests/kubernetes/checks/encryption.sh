# shellcheck shell=bash
# Checks that no server holds a value, or with --plain that the same search finds them.

# Besides a password, it looks for a word that is in every object of the earlier checks.
check_values_on_servers() {
    [[ $store == difato ]] || skip 'etcd does not encrypt' || return
    local password expect=nowhere
    password=password-$(openssl rand -hex 8)
    [[ -z $plain ]] || expect=everywhere
    must kubectl create secret generic marker --from-literal "password=$password" || return
    out=$(python3 "$root/examples/search_servers.py" "$expect" "$password" FieldsV1 \
        --difato "$DIFATO" --dir "$W/c" --logs "$W"/log/server-*.log \
        --pids "${pid[server-0]}" "${pid[server-1]}" "${pid[server-2]}" 2>&1)
    case $? in
    0) note "values in the servers' memory, files and backup: $expect" ;;
    "$SKIP") skip "$out" ;;
    *) no "the values should be $expect: $out" ;;
    esac
}

# shellcheck shell=sh
# Reads an entry of each space that a line of stdin names. An empty line only connects. An empty
# `dir` stands for the login's folder. No value leaves the machine.
#
# Prints nothing if the folder has no key of this client. Otherwise it prints the version of the
# folder's client list, and then a line for each attempt: its exit code and its last message.
set -eu
client=$1 dir=$2 seconds=$3

if [ -z "$dir" ]; then
    case ${XDG_CONFIG_HOME:-} in
    /*) dir=$XDG_CONFIG_HOME/difato ;;
    *) dir=$HOME/.config/difato ;;
    esac
fi
[ -e "$dir/keys/client-$client.key" ] || exit 0
version=$(sed -n 's/^version *= *//p' "$dir/clients.toml" 2>/dev/null) || true
echo "${version:-0}"

while read -r space; do
    if [ -z "$space" ]; then
        set -- space list
    else
        set -- get --all --limit 1 --space="$space"
    fi
    code=0
    said=$(timeout "$seconds" difato "$@" --dir "$dir" --client "$client" 2>&1 >/dev/null </dev/null) ||
        code=$?
    printf '%s %s\n' "$code" "$(printf %s "$said" | tail -n 1)"
    # The cluster does not answer this machine, and each further attempt would wait as long.
    case $code in 69 | 124) exit 0 ;; esac
done

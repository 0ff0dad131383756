# shellcheck shell=sh
# Prints the folder in which the user who has logged in keeps a client's files.
set -eu

case ${XDG_CONFIG_HOME:-} in
/*) printf %s "$XDG_CONFIG_HOME/difato" ;;
*) printf %s "$HOME/.config/difato" ;;
esac

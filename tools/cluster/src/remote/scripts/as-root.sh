# shellcheck shell=sh
# Runs its arguments as root. It fails if sudo would have to ask for a password.
#
# Operators match this text in SSH_ORIGINAL_COMMAND, so keep it as it is. Its lines are joined with
# semicolons.
[ "$(id -u)" = 0 ] || set -- env LC_ALL=C sudo -n "$@"
exec "$@"

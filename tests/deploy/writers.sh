# shellcheck shell=bash
# Clients that write to the etcd API throughout a test, from the operator's machine. See writers.py.
# shellcheck disable=SC2154 # lib.sh sets $top

writers_record=/root/answers

writers() { as_root operator env "${writers_variables[@]}" python3 /root/writers.py "$@"; }

# usage: start_writers MIB ETCDCTL_NAME=VALUE...   First stores that much other data.
start_writers() {
    writers_mib=$1
    writers_variables=("${@:2}")
    as_root operator tee /root/writers.py <"$top/tests/deploy/writers.py" >/dev/null
    as_root operator touch "$writers_record"
    writers fill "$writers_mib"
    resume_writers
}

stop_writers() { as_root operator systemctl stop writers; }

resume_writers() {
    as_root operator systemd-run --quiet --unit writers "${writers_variables[@]/#/--setenv=}" \
        python3 /root/writers.py write "$writers_record"
    writers pause "$writers_record" 0 >/dev/null
}

no_write_is_lost() { writers check "$writers_record" "$writers_mib"; }

# Runs a command, and prints for how long it has paused the writers. No write may be lost.
while_writing() {
    local since
    since=$(date +%s.%N)
    "$@"
    writers pause "$writers_record" "$since"
    no_write_is_lost
}

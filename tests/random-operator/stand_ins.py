"""Scripts that stand in for ssh, systemd and root. They reach only the folders of one sequence.

A machine's name is its home folder, or a link to it. These files in a home change what ssh does:

* `no-ssh`: the machine cannot be reached.
* `slow-ssh`: the next login that brings a bundle takes 2 s.
"""

from __future__ import annotations

from pathlib import Path

SCRIPTS = {
    "ssh": """
        [ "$1" != -G ] || exit 0
        while [ "$1" != -- ]; do shift; done
        cd "$HOME/../$2" && [ ! -e no-ssh ] || exit 255
        case $3 in
        *--describe*) ;;
        *'client receive'*) [ ! -e slow-ssh ] || { rm slow-ssh; sleep 2; } ;;
        esac
        command=$(printf %s "$3" |
            sed "s|/var/lib/difato-server|s|g; s|/var/lib/difato-etcd|$PWD/front|g")
        exec env -u DIFATO_DIR HOME="$PWD" sh -c "$command"
    """,
    # Each login is root, and also the user of each unit.
    "id": "echo 0",
    "runuser": 'shift 3; exec "$@"',
    "install": 'for folder; do :; done; mkdir -p "$folder"',
    "dpkg": "",
    "journalctl": "",
    "systemctl": """
        cd "$HOME"
        case $* in
        'enable --now difato-server') touch enabled ;;
        'restart difato-server')
            old=$(cat pid)
            kill "$old"
            while [ "$(cat pid)" = "$old" ]; do sleep 0.05; done
            ;;
        *'ActiveState difato-etcd' | 'is-active difato-etcd')
            [ -e enabled ] && echo active || echo inactive
            ;;
        *'ExecMainStartTimestamp difato-etcd') date -u -r pid '+%a %F %T UTC' ;;
        'restart difato-etcd')
            starts() { grep -c 'serving the etcd API' 0.log; }
            old=$(starts)
            if [ -e enabled ]; then kill "$(cat pid)"; else touch enabled; fi
            for _ in $(seq 600); do
                [ "$(starts)" = "$old" ] || exit 0
                sleep 0.05
            done
            exit 1
            ;;
        esac
    """,
    # It runs its arguments over and over, once it is enabled. SUPERVISOR becomes its own pid.
    "unit": """
        trap 'kill $!; wait; exit' TERM
        until [ -e enabled ]; do sleep 0.05; done
        command=$(echo "$*" | sed "s/SUPERVISOR/$$/")
        while :; do
            $command &
            echo $! >pid
            wait $! || sleep 0.1
        done
    """,
}


def install(root: Path, difato: Path) -> None:
    (root / "bin").mkdir()
    (root / "bin/difato").symlink_to(difato)
    for name, script in SCRIPTS.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{script}")
        (root / "bin" / name).chmod(0o755)

# shellcheck shell=bash
# Shared functions for the scripts in this folder. Source this file.

# shellcheck disable=SC2034
me=$(basename "$0")
# Debian keeps ip, nft and depmod here, outside an ordinary user's PATH.
PATH=$PATH:/usr/sbin:/sbin
# The programs that vm/build-image puts beside the image. `difato` is for operators and clients. The
# units start the others.
host_programs=(difato guard host-agent)
# The folder above vm/ is a checkout, or an installation such as /usr/lib/difato.
top=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
is_installed() { [[ ! -f $top/Cargo.toml ]]; }
if is_installed; then default_image=$top/image; else default_image=$top/target/vm-image; fi

# Reports a failure and exits with code 1.
die() { echo "$me: $*" >&2; exit 1; }
# Reports invalid usage or a missing prerequisite and exits with code 2.
refuse() { echo "$me: $*" >&2; exit 2; }
say() { echo "$me: $*"; }
# Prints the comment at the top of the script.
help() { sed -n '2,/^[^#]/{s/^# \{0,1\}//p}' "$0"; }
# Prints the required value of an option.
value() { [[ $# -ge 2 ]] || refuse "$1 needs a value; see $me --help"; echo "$2"; }
number() { [[ $2 =~ ^[0-9]{1,9}$ ]] || refuse "$1 $2 is not a number"; }
need_root() { [[ $EUID -eq 0 ]] || refuse "this needs root to create namespaces, bridges and processes of other users; run it with sudo"; }

# Checks that commands exist. Each argument is COMMAND=DEBIAN_PACKAGE, as in `qemu-img=qemu-utils`.
need() {
    local pair missing=()
    for pair; do
        if command -v "${pair%%=*}" >/dev/null; then
            continue
        fi
        command -v apt-get >/dev/null || refuse "the program ${pair%%=*} is missing; install the package that has it"
        missing+=("${pair#*=}")
    done
    [[ ${#missing[@]} -eq 0 ]] || refuse "missing packages: apt-get install $(printf '%s\n' "${missing[@]}" | sort -u | xargs)"
}

# A network device's name has at most 15 characters, and our suffixes take up to 7.
check_name() { [[ $1 =~ ^[a-z][a-z0-9]{0,7}$ ]] || refuse "--name $1 has to be one to eight lowercase letters and digits, starting with a letter"; }

# The locally administered MAC address of a guest's network device.
mac_of() { printf '02:d1:fa:70:%02x:%02x' $(($1 / 256)) $(($1 % 256)); }

# Prints the setup that `vm/network up` made for the guest's device $1, so that callers can detect
# changes: the bridge's devices with their indexes, and the firewall tables. Fails if a part is
# missing.
network_as_made() {
    local name=${1%-tap} table
    bridge_of "$1" || return
    for table in bridge inet; do
        nft --stateless list table "$table" "$name" || return
    done
}
bridge_of() {
    local devices
    devices=$(ip -o link show master "${1%-tap}-pay" | cut -d: -f1,2) || return
    echo "$devices"
    [[ $(wc -l <<<"$devices") -ge 2 ]]
}

# Prints an error message that says which part of that setup is missing or has changed.
network_fault() {
    local name=${1%-tap}
    if ! ip link show dev "$1" >/dev/null 2>&1; then
        echo "there is no network device $1: make it with vm/network up"
    elif ! bridge_of "$1" >/dev/null 2>&1; then
        echo "there is no network card in the bridge $name-pay: if systemd-networkd has taken it out, write KeepMaster=yes under [Network] in the card's .network file; then run vm/network up"
    elif ! network_as_made "$1" >/dev/null 2>&1; then
        echo "there are no rules around $1 in the firewall, so its guest is not connected: set them with vm/network rules"
    else
        echo "$1, its bridge or the firewall's rules around it (tables $name) have changed; restore them with vm/network"
    fi
}

# Opens the descriptor $firewall, which gets a line whenever a firewall table is deleted.
monitor_firewall() { exec {firewall}< <(exec setpriv --pdeathsig KILL nft monitor destroy tables 2>/dev/null); }
# Waits up to a second for such a line.
wait_for_firewall() {
    # A status above 128 means a time-out.
    read -r -t 1 -u "$firewall" _ || [[ $? -gt 128 ]] || sleep 1
}

# Packs the files and folders in $1 as a reproducible initramfs archive. Many systems lack cpio.
pack() {
    local name
    {
        while IFS= read -r name; do
            pack_entry "$name" "0x$(stat -c %f "$1/$name")" "$1/$name" || return
        done < <(find "$1" -mindepth 1 -printf '%P\n' | LC_ALL=C sort)
        pack_entry 'TRAILER!!!' 0 /
    } | gzip -n -9
}

# usage: pack_entry NAME MODE PATH   In the format "newc", whose parts are padded to four bytes.
pack_entry() {
    local name=$1 mode=$2 path=$3 size=0 header_bytes=110
    [[ -d $path ]] || size=$(stat -c %s "$path")
    printf 070701
    # The inode, mode, user, group, links, time, size, four device numbers, name's size and checksum.
    printf %08x 0 "$mode" 0 0 1 0 "$size" 0 0 0 0 $((${#name} + 1)) 0
    printf %s "$name"
    head -c $((4 - (header_bytes + ${#name}) % 4)) /dev/zero
    if [[ ! -d $path ]]; then
        cat "$path" || return
    fi
    head -c $(((4 - size % 4) % 4)) /dev/zero
}

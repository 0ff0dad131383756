# shellcheck shell=sh
# Signs a plan, and adds the note by which a later play recognises it. Stdin has the hosts' offers,
# with form feeds between them. `guest` is the next program, or empty to keep the present one.
set -eu
dir=$1 plan=$2 note=$3 note_copy=$4 guest=$5

offers=$(mktemp -d)
trap 'rm -r "$offers"' EXIT
awk -v to="$offers" 'BEGIN {RS = "\f"} {print >(sprintf("%s/%02d", to, NR))}'
difato cluster plan --dir "$dir" ${guest:+--guest "$guest"} "$offers"/*
echo "$note" >>"$plan"
echo "$note" >"$note_copy"

# Measures CPU, disk and network in the same way on a host and in a guest. Its arguments are an empty
# directory and, for the network, the address and port of a server that discards its input. It prints a
# line for each measurement: the name, the MiB and the hundredths of a second.
# shellcheck shell=sh
set -eu
cd "$1"
round_mib=16
least_centiseconds=200

read_clock() {
    read -r seconds _ </proc/uptime
    now=${seconds%.*}${seconds#*.}
}

# measure NAME COMMAND...: repeats a command that processes one round of data.
measure() {
    name=$1
    shift
    read_clock
    begun=$now rounds=0
    while [ $((now - begun)) -lt $least_centiseconds ]; do
        "$@" <source >/dev/null
        rounds=$((rounds + 1))
        read_clock
    done
    echo "$name $((rounds * round_mib)) $((now - begun))"
}

trap 'rm -f source target' EXIT
# Zeros could be skipped or compressed on their way.
head -c $((round_mib << 20)) /dev/urandom >source
sync source
if [ $# -eq 1 ]; then
    # No processor has instructions for MD5, so its programs differ little in speed.
    measure cpu md5sum
    measure disk dd of=target bs=1M conv=fsync status=none
else
    measure network nc -w 20 "$2" "$3"
fi

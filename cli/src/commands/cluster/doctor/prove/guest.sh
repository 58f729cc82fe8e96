# What the proof does in a guest of any image, as the login user. The first argument names a function.
# shellcheck shell=sh
PATH=$PATH:/sbin:/usr/sbin

have() { command -v "$1" >/dev/null; }

resolves() {
    if have getent; then getent hosts "$1"; else nslookup -type=a "$1"; fi >/dev/null
}

# connects HOST PORT
connects() {
    if have bash; then
        # shellcheck disable=SC2016
        timeout 15 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2"
    elif nc -h 2>&1 | grep -q -e '-z'; then
        nc -z -w 15 "$1" "$2"
    else
        nc -w 15 "$1" "$2" -e true
    fi
}

# Sends a packet as large as the interface takes. Only BusyBox's images run this.
passes_large_packets() {
    read -r mtu </sys/class/net/eth0/mtu
    ping -c 3 -W 10 -s $((mtu - 28)) "$1" >/dev/null
}

start_sink() {
    trap '' HUP
    nc -ll -p "$1" -e dd of=/dev/null bs=64k status=none </dev/null >/dev/null 2>&1 &
}

# A reboot ends this process, so it shows that the memory was kept.
start_witness() {
    trap '' HUP
    sleep 86399 >/dev/null 2>&1 &
    echo $! >witness
}

has_witness() { kill -0 "$(cat witness)"; }

write() { echo "$1" >proof && sync; }

has_written() { [ "$(cat proof)" = "$1" ]; }

"$@"

# Runs in a guest as any user, with its IPv4 address, its IPv6 address and its DNS name. Prints one
# line for each thing that works.
# shellcheck shell=sh
PATH=$PATH:/sbin:/usr/sbin

# Some things follow the first login, such as DHCPv6 and cloud-init's last stage.
within() {
    seconds=$1
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$seconds" -gt 0 ] || return 1
        seconds=$((seconds - 1))
        sleep 1
    done
}

has_address() { { ip address || ifconfig -a; } | grep -Fw "$1"; }
resolves() { { getent ahosts "$1" || getent hosts "$1" || nslookup "$1"; } | grep -Fw "$2"; }

within 90 test -e /var/tmp/nube-doctor && echo user-data
within 10 has_address "$1" && echo lease
within 10 has_address "$2" && echo IPv6
within 10 resolves "$3" "$1" && echo DNS
df -Pk / | awk 'NR == 2 { print "root-kib " $2 }'

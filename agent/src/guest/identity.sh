# Runs in a guest that continues from saved memory, before any packet passes. identity.rs sets the
# variables. `$task` is `check`, `restore` or `copy`. Processes are slow under emulation, so the shell
# does what it can itself.
# shellcheck shell=sh disable=SC2154
set -u
umask 022

helper=''
for program in /usr/lib/nube/nube-guest /usr/bin/nube-guest /usr/sbin/nube-guest; do
    [ ! -x $program ] || helper=$program
done
openssh_key=/etc/ssh/ssh_host_ed25519_key
# Only the images of the `micro` family have this file.
dropbear_key=/run/nube/host-key

fail() {
    echo "$*" >&2
    exit 1
}

have() {
    command -v "$1" >/dev/null
}

# find_interface PCI-ADDRESS: sets `$interface`.
find_interface() {
    for path in "/sys/bus/pci/devices/$1"/virtio*/net/*; do
        interface=${path##*/}
        [ -e "$path" ] && return
    done
    return 1
}

# signal SIGNAL NAME...: reaches the daemons with these names, but not the processes that they forked.
signal() {
    signal_name=$1
    shift
    for file in /proc/[0-9]*/stat; do
        read -r pid name _ parent _ 2>/dev/null <"$file" || continue
        for wanted; do
            [ "$name $parent" != "($wanted) 1" ] || kill "-$signal_name" "$pid"
        done
    done
}

check() {
    [ -n "$helper" ] || have perl || have python3 ||
        fail "its guest could not be given fresh entropy; install perl or python3 in it"
    problem=''
    if [ -e /run/cloud-init/enabled ] &&
        [ ! -e "/var/lib/cloud/instances/$instance/sem/config_scripts_user" ]; then
        problem='cloud-init has not finished in it yet'
    elif ! have ip || ! have mount; then
        problem='it lacks the program ip or mount'
    elif ! find_interface "$card"; then
        problem='its first network card is not among its own interfaces'
    elif [ -e "/sys/class/net/$interface/master" ]; then
        problem="its interface $interface is part of a bridge or a bond"
    elif [ ! -w /etc ]; then
        problem='its /etc is read-only'
    elif have dropbear && [ ! -e $dropbear_key ] && [ ! -e $openssh_key ]; then
        problem='its SSH server is not OpenSSH'
    fi
    echo "$checked $problem"
}

# The ioctls are RNDADDENTROPY and RNDRESEEDCRNG. After a plain write, the kernel would go on with its
# old state for up to a minute.
# shellcheck disable=SC2016
reseed() {
    if [ -n "$helper" ]; then
        "$helper" entropy /proc/self/fd/0
    elif have perl; then
        perl -e '$seed = <STDIN>; $pool = pack("iia*", 256, length $seed, $seed);
            open(POOL, ">/dev/urandom") && ioctl(POOL, 0x40085203, $pool) && ioctl(POOL, 0x5207, 0) or die "$!\n"'
    else
        python3 -ISc 'import fcntl, struct, sys
seed, pool = sys.stdin.buffer.read(), open("/dev/urandom", "wb")
fcntl.ioctl(pool, 0x40085203, struct.pack("ii", 256, len(seed)) + seed)
fcntl.ioctl(pool, 0x5207)'
    fi
}

# cover PATH NAME TEXT: shows a text in place of one that the kernel cannot change while it runs.
cover() {
    echo "$3" >"/run/nube/$2" || return
    # shellcheck disable=SC3013
    [ ! -e "$1" ] || [ "$1" -ef "/run/nube/$2" ] || mount -n --bind "/run/nube/$2" "$1"
}

set_ids() {
    [ -d /run/nube ] || mkdir -p /run/nube
    read -r boot_id </proc/sys/kernel/random/uuid
    cover /proc/sys/kernel/random/boot_id boot-id "$boot_id" || return
    cover /sys/class/dmi/id/product_uuid product-uuid "$uuid" || return
    # systemd may have mounted a read-only ID over the file.
    [ -w /etc/machine-id ] || [ ! -e /etc/machine-id ] || umount /etc/machine-id || return
    echo "$machine_id" >/etc/machine-id || return
    for file in /var/lib/dbus/machine-id /run/machine-id; do
        [ ! -f $file ] || echo "$machine_id" >$file || return
    done
}

# rewrite FILE SED-SCRIPT: keeps the file's inode, because it may be a link or a mount.
rewrite() {
    [ -f "$1" ] || return 0
    text=$(sed "$2" "$1") && printf '%s\n' "$text" >"$1"
}

set_hostname() {
    echo "$hostname" >/proc/sys/kernel/hostname && echo "$hostname" >/etc/hostname &&
        rewrite /etc/hosts "s/^127\\.0\\.1\\.1[[:space:]].*/127.0.1.1 $hostname/"
}

set_host_key() {
    umask 077
    if [ -e $dropbear_key ]; then
        rm -f $dropbear_key /etc/dropbear/*
        printf %s "$host_key" | "$helper" hostkey /proc/self/fd/0 $dropbear_key || return
        # Init starts it again.
        signal KILL dropbear
    elif [ -d /etc/ssh ] && have sshd; then
        rm -f /etc/ssh/ssh_host_*
        printf %s "$host_key" >$openssh_key || return
        umask 022
        echo "$public_host_key" >$openssh_key.pub || return
        # Before OpenSSH 9.8, which has this program, each connection reads the keys itself.
        for program in /usr/lib/openssh /usr/libexec/openssh /usr/lib/ssh /usr/libexec/ssh; do
            [ ! -e $program/sshd-session ] || signal HUP sshd
        done
        [ ! -x /sbin/restorecon ] || /sbin/restorecon $openssh_key $openssh_key.pub
    fi
    umask 022
}

# The link stays up, because a network manager would answer its loss with the source's settings.
set_addresses() {
    for entry in $further_cards; do
        find_interface "${entry%=*}" && ip link set dev "$interface" address "${entry#*=}" || return
    done
    find_interface "$card" || return
    # These would remove the new address when the source's lease ends.
    signal KILL dhclient dhcpcd udhcpc
    ip link set dev "$interface" address "$mac" && ip -4 addr flush dev "$interface" &&
        ip addr add "$address" dev "$interface" &&
        ip route replace default via "$gateway" dev "$interface" onlink || return
    settings=/proc/sys/net/ipv6/conf/$interface
    read -r is_disabled 2>/dev/null <"$settings/disable_ipv6" && [ "$is_disabled" = 0 ] || return 0
    # This drops all IPv6 addresses, and derives the link-local one from the new MAC address.
    echo 0 >"$settings/dad_transmits"
    echo 1 >"$settings/disable_ipv6"
    echo 0 >"$settings/disable_ipv6"
    [ -n "$address6" ] || return 0
    ip addr add "$address6" dev "$interface" && ip -6 route replace default via "$gateway6" dev "$interface"
}

# These settings last until the next boot, at which the guest reads its own seed.
inform_network_manager() {
    [ -z "$source_domain" ] || [ -z "$domain" ] || [ "$source_domain" = "$domain" ] ||
        rewrite /etc/resolv.conf "s/ $source_domain/ $domain/" || return
    read -r index <"/sys/class/net/$interface/ifindex"
    if grep -qs ^NETWORK_FILE= "/run/systemd/netif/links/$index"; then
        [ -d /run/systemd/network ] || mkdir /run/systemd/network
        {
            printf '[Match]\nName=%s\n[Network]\nAddress=%s\nGateway=%s\n' "$interface" "$address" "$gateway"
            [ -z "$address6" ] || printf 'Address=%s\nGateway=%s\n' "$address6" "$gateway6"
            [ -z "$domain" ] || printf 'DNS=%s\nDomains=%s\n' "$resolver" "$domain"
        } >/run/systemd/network/00-nube-copy.network
        networkctl reload
    elif grep -qs ^managed=true "/run/NetworkManager/devices/$index"; then
        set -- ipv4.method manual ipv4.addresses "$address" ipv4.gateway "$gateway"
        [ -z "$domain" ] || set -- "$@" ipv4.dns "$resolver" ipv4.dns-search "$domain"
        [ -z "$address6" ] || set -- "$@" ipv6.method manual ipv6.addresses "$address6" ipv6.gateway "$gateway6"
        nmcli device modify "$interface" "$@" >/dev/null
    fi
}

# The next boot must not repeat a first boot's work: run the user-data, or install the keys of this
# start, which may be revoked by then. cloud-init still writes the new network settings.
adopt_first_boot() {
    [ ! -f /var/lib/nube/instance-id ] || echo "$instance" >/var/lib/nube/instance-id || return
    instances=/var/lib/cloud/instances
    [ -d "$instances/$source/sem" ] && [ "$source" != "$instance" ] || return 0
    mkdir -p "$instances/$instance" && cp -R "$instances/$source/sem" "$instances/$instance"
}

# The journal is named after the machine ID. The restart waits, so that it does not slow the first login.
rename_journal() {
    (
        # The guest agent waits for every process that holds its pipes.
        exec >/dev/null 2>&1
        sleep 6 && systemctl --no-block try-restart systemd-journald.service
    ) &
}

main() {
    [ "$task" != check ] || { check && exit; }
    printf %s "$entropy" | reseed || fail "its kernel took no entropy"
    date -s "@$now" >/dev/null || fail "its clock cannot be set"
    [ "$task" = copy ] || exit 0
    set_ids || fail "its machine ID cannot be changed"
    set_hostname || fail "its host name cannot be changed"
    set_host_key || fail "its SSH host key cannot be changed"
    set_addresses || fail "its addresses cannot be changed"
    inform_network_manager || fail "its network manager did not take the new address"
    adopt_first_boot || fail "its instance ID cannot be recorded"
    [ ! -d /run/systemd/system ] || rename_journal
}

main </dev/null

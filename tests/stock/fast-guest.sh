#!/bin/bash
# Checks that a VM's network queues, direct I/O, I/O thread and free page reporting take effect.
# Usage: fast-guest.sh PID COMMAND...
# PID is its QEMU's. COMMAND runs its last argument in the guest, a micro VM with 2 vCPUs and 256 MiB.
set -euo pipefail
pid=$1
shift
guest=("$@")
fail() {
    echo "$1" >&2
    exit 1
}
resident_mib() {
    awk '/^RssAnon/ { print int($2 / 1024) }' "/proc/$pid/status"
}
io_wakeups() {
    local name
    name=$(grep -lx 'IO io' /proc/"$pid"/task/*/comm | sort -V | head -1) || fail "no I/O thread"
    awk '/^voluntary/ { print $2 }' "${name%comm}status"
}

queues=$("${guest[@]}" 'ls /sys/class/net/eth0/queues')
[[ $queues == *rx-1* ]] || fail "the guest has only these queues: $queues"

disk=$(find "/proc/$pid/fd" -lname '*/instances/*.qcow2' -printf '%f\n' -quit)
flags=$(awk '/^flags/ { print $2 }' "/proc/$pid/fdinfo/$disk")
((flags & 040000)) || fail "the disk is not open with O_DIRECT: $flags"

before=$(io_wakeups)
"${guest[@]}" 'dd if=/dev/zero of=blocks bs=4k count=50 oflag=direct 2>&1 && rm blocks' >/dev/null
(($(io_wakeups) >= before + 25)) || fail "the I/O thread did not serve the guest's writes"

"${guest[@]}" 'mkdir -p m && mount -t tmpfs -o size=120m m m && dd if=/dev/zero of=m/f bs=1M count=100 2>&1 && umount m' >/dev/null
before=$(resident_mib)
"${guest[@]}" 'modprobe virtio_balloon'
for _ in $(seq 240); do
    (($(resident_mib) < before - 50)) && exit 0
    sleep 0.5
done
fail "QEMU has $(resident_mib) MiB, and had $before before the guest reported its free pages"

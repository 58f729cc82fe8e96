#!/bin/sh
# Starts a server of a lab at each boot. With `install`, it first copies the lab's files.
lab=/var/lib/nube-lab
export HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

# Writing into a file also works where the host has mounted it.
copy() {
	mkdir -p "/$(dirname "$1")" && cat "$lab/files/$1" >"/$1" || return
	[ ! -x "$lab/files/$1" ] || chmod +x "/$1"
}

install() {
	(cd "$lab/files" && find . -type f) | while IFS= read -r path; do
		copy "$path" || exit
	done || return
	if [ -d /run/systemd/system ]; then
		cat >/etc/systemd/system/nube-lab.service <<-END
			[Unit]
			Description=Start script of the lab
			After=network.target
			[Service]
			ExecStart=/bin/sh $lab/boot
			RemainAfterExit=yes
			KillMode=process
			[Install]
			WantedBy=multi-user.target
		END
		systemctl --quiet enable nube-lab.service
	elif [ -f /etc/inittab ] && ! grep -q "$lab" /etc/inittab; then
		echo "::once:/bin/sh $lab/boot" >>/etc/inittab
	fi
}

# A VM's further cards are in the PCI slots from 0x15, and systemd names them after those.
name_interfaces() {
	for number in 1 2 3 4 5 6 7 8; do
		slot=/sys/bus/pci/devices/0000:00:$(printf %x $((0x14 + number))).0
		for card in "$slot"/net/* "$slot"/virtio*/net/*; do
			[ -e "$card" ] || continue
			if [ "${card##*/}" != "eth$number" ]; then
				ip link set "${card##*/}" down
				ip link set "${card##*/}" name "eth$number"
			fi
			ip link set "eth$number" up
		done
	done
}

start() {
	[ "$1" != install ] || install || return
	# The host writes these two again at each start of a container.
	for path in etc/hosts etc/resolv.conf; do
		[ ! -f "$lab/files/$path" ] || copy "$path"
	done
	[ ! -e "$lab/is-vm" ] || name_interfaces
	if [ -e "$lab/is-confined" ]; then
		ip route del default 2>/dev/null
		ip -6 route del default 2>/dev/null
	fi
	[ ! -e "$lab/start" ] || (cd / && "$lab/start")
}

umask 022
start "$1" </dev/null >/var/log/startup.log 2>&1
status=$?
{
	[ "$status" = 0 ] || tail -n 5 /var/log/startup.log
	# The log outlives a reset, so its reader must tell this line from an earlier one.
	echo "nube: start script ended with status $status in run $(cut -c 1-8 /proc/sys/kernel/random/uuid)"
} >/dev/console
exit "$status"

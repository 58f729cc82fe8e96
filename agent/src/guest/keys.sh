# Updates the authorized keys of the login user and of root, and removes revoked keys from those of
# other accounts. keys.rs sets the variables. `$keys` has one `MARKER OPENSSH-LINE` per line,
# `$removed` has `VERSION:MARKER` words, and `$root` is empty except in tests. Processes are slow
# under emulation, so the shell does what it can itself.
# shellcheck shell=sh disable=SC2154
set -fu
umask 077
nl='
'
record=$root/var/lib/nube/installed-keys
seed=$root/run/nube/seed/authorized-keys

fail() {
	echo "$*" >&2
	exit 1
}

has() {
	case $1 in *"$2"*) return 0 ;; esac
	return 1
}

# The record has the line `nube-keys INSTANCE VERSION`, and the markers of the keys that Nube has
# installed. On a copied disk these are the source's.
read_record() {
	owner='' since=0 recorded=''
	[ -f "$record" ] || return 0
	{
		read -r _ owner since
		while read -r marker; do recorded="$recorded$marker$nl"; done
	} <"$record"
	case $since in '' | *[!0-9]*) since=0 ;; esac
	[ "$owner" = "$instance" ] || since=0
}

# Keys that were installed before are not added again, because the owner may have deleted them.
plan() {
	markers='' lines='' additions='' unwanted=''
	while read -r marker line; do
		[ -n "$marker" ] || continue
		markers="$markers$marker$nl" lines="$lines$line$nl"
		[ "$version" -gt 0 ] || [ "$when" = copied ] || continue
		[ "$since" -gt 0 ] && has "$recorded" "$marker" || additions="$additions$marker $line$nl"
	done <<EOF
$keys
EOF
	candidates="$recorded $revoked"
	for entry in $removed; do
		[ "${entry%%:*}" -le "$since" ] || candidates="$candidates ${entry#*:}"
	done
	for marker in $candidates; do
		has "$markers" "$marker" || unwanted="$unwanted $marker"
	done
}

# without FILE MARKERS: sets `$text` to the other lines, and `$active` to those that are no comment.
without() {
	text='' active='' changed=''
	[ -f "$1" ] || return 0
	while IFS= read -r line || [ -n "$line" ]; do
		for marker in $2; do
			has "$line" "$marker" && changed=yes && continue 2
		done
		text="$text$line$nl"
		case $line in '#'*) ;; *) active="$active$line$nl" ;; esac
	done <"$1"
}

# replace FILE OWNER TEXT: atomic and durable.
replace() {
	rm -f "$1.nube" && (set -C && printf %s "$3" >"$1.nube") && chown -h "$2" "$1.nube" &&
		{ sync "$1.nube" || sync; } && mv -f "$1.nube" "$1" && return
	rm -f "$1.nube"
	return 1
}

# edit HOME OWNER ADDITIONS
edit() {
	file=$1/.ssh/authorized_keys
	without "$file" "$unwanted" || { problem="cannot read $file" && return; }
	while read -r marker line; do
		[ -n "$marker" ] || continue
		has "$active" "$marker" || text="$text$line$nl" changed=yes
	done <<EOF
$3
EOF
	[ -n "$changed" ] || return 0
	# Root must not copy or replace whatever the user has linked here.
	if [ -L "$1/.ssh" ] || [ -L "$file" ]; then
		problem="$file is behind a symbolic link; edit it yourself"
		return
	fi
	[ -d "$1/.ssh" ] || { mkdir "$1/.ssh" && chown -h "$2" "$1/.ssh"; }
	# Older `micro` images would refill an empty file from their seed.
	replace "$file" "$2" "${text:-$nl}" || problem="cannot write $file"
	[ ! -x /sbin/restorecon ] || /sbin/restorecon -R "$1/.ssh"
}

# purge USER FILE. The account writes its own file, because it may be unprivileged and plant links.
# shellcheck disable=SC2016
purge() {
	without "$2" "$revoked" && { [ -z "$changed" ] ||
		printf %s "$text" | su -s /bin/sh -c 'cat >"$0"' "$1" "$2" 2>/dev/null; } ||
		problem="cannot remove the revoked key from $2; edit it yourself"
}

# One file's failure does not stop the others.
edit_all() {
	found='' problem=''
	while IFS=: read -r name _ uid gid _ home _; do
		case $name in
		"$user") found=yes && edit "$root$home" "$uid:$gid" "$additions" ;;
		root) edit "$root$home" "$uid:$gid" '' ;;
		*) purge "$name" "$root$home/.ssh/authorized_keys" ;;
		esac </dev/null
		purge "$name" "$root$home/.ssh/authorized_keys2" </dev/null
	done <"$root/etc/passwd"
	# At a first boot, cloud-init creates the user later.
	[ -n "$found" ] || [ -z "$additions" ] || [ -n "$is_unfinished" ] ||
		problem="the login user $user does not exist"
}

main() {
	read_record
	# A reboot from inside the guest gets the seed that the instance was started with.
	[ "$when" != boot ] || [ "$since" -le "$version" ] || exit 0
	is_unfinished='' done=$version
	if [ -e "$root/run/cloud-init/enabled" ] &&
		[ ! -e "$root/var/lib/cloud/instances/$instance/sem/config_scripts_user" ]; then
		is_unfinished=yes done=0
	fi
	plan
	if [ "$when" != boot ] && [ -f "$seed" ]; then
		printf %s "$lines" >"$seed" || fail "cannot write $seed"
		# This server reads the seed, so that copies of the disk have no keys.
		! grep -qs /run/nube/seed/ "$root/etc/ssh/sshd_config.d/nube.conf" || additions=''
	fi
	problem=''
	[ -z "$unwanted$additions" ] || edit_all
	# A link may lead to a file that was edited after it.
	[ -z "$problem" ] || edit_all
	[ -z "$problem" ] || fail "$problem"
	if [ "$owner $since $recorded" != "$instance $done $markers" ]; then
		[ -d "${record%/*}" ] || mkdir -p "${record%/*}"
		printf 'nube-keys %s %s\n%s' "$instance" "$done" "$markers" >"$record" ||
			fail "cannot write $record"
	fi
	if [ "$when" != boot ]; then
		[ -z "$is_unfinished" ] || echo "$unfinished"
		echo "$confirmation"
	elif [ "$version" -gt 0 ]; then
		echo "$confirmation" >"$root/dev/console"
	fi
}

main </dev/null

# blockhouse-disks-shutdown.service runs this script with "flush", and then with "disconnect".
# A step that fails must not prevent the later steps.

# each_disk calls a function concurrently for the multipath device of each attached disk, such as dm-3.
each_disk() {
	for dir in /sys/block/dm-*; do
		uuid=$(cat "$dir/dm/uuid" 2>/dev/null)
		case $uuid in
		mpath-*) grep -qsF "\"${uuid#mpath-}\"" /run/blockhouse-disks/*.json && "$1" "${dir##*/}" & ;;
		esac
	done
	wait
}

unmount() {
	if dir=$(findmnt --first-only --noheadings --output TARGET --source "/dev/$1"); then
		fsfreeze --unfreeze "$dir" 2>/dev/null # an unmount does not release a frozen filesystem
		umount --all-targets "/dev/$1"
	fi
}

flush() {
	for holder in "/sys/block/$1"/holders/*; do
		name=$(cat "$holder/dm/name" 2>/dev/null)
		case $name in
		blockhouse-replay-*)
			unmount "${holder##*/}"
			dmsetup remove --noudevsync "$name"
			;;
		esac
	done
	unmount "$1"
	# The device may still be open. For example, the kubelet keeps a loop device on each block volume.
	blockdev --flushbufs "/dev/$1"
	sync "/dev/$1" # the write cache of the target
}

# stop_queueing makes later I/O fail, because it would wait indefinitely for a path.
stop_queueing() {
	name=$(cat "/sys/block/$1/dm/name")
	multipathd disablequeueing map "$name" >/dev/null
	dmsetup message "$name" 0 fail_if_no_path
}

case $1 in
flush) each_disk flush ;;
disconnect)
	each_disk stop_queueing
	if grep -qsx blockhouse /sys/class/iscsi_session/*/ifacename; then
		iscsiadm -m node -I blockhouse --logout
	fi
	;;
esac

# udev runs this script for a block device. It succeeds if the device shows the contents of a disk that
# this host has attached by its UUID.

attached() {
	grep -qsF "\"$1\"" /run/blockhouse-disks/????????-????-????-????-????????????.json
}

dir=/sys$DEVPATH
case $DEVNAME in
/dev/sd*)
	test -n "$ID_SERIAL" && attached "$ID_SERIAL" && exit
	# udev may have failed to read the identifier of the path.
	session=${DEVPATH#*/session}
	read -r target <"/sys/class/iscsi_session/session${session%%/*}/targetname" && attached "$target"
	exit
	;;
/dev/loop*p[0-9]*) dir=${dir%/*} ;;
esac

# The kubelet puts a loop device on each block volume, which may itself be a loop device.
while test -e "$dir/loop/backing_file"; do
	read -r file <"$dir/loop/backing_file"
	case $file in
	*.blockhouse-replay*) exit 0 ;;
	/dm-* | */dev/dm-*) dir=/sys/block/${file##*/} ;; # the path may be from another mount namespace
	*)
		test -b "$file" || exit 1
		dir=/sys/dev/block/$(printf %d:%d $(stat -L -c '0x%t 0x%T' "$file"))
		;;
	esac
done
test -e "$dir/dm/uuid" && read -r uuid <"$dir/dm/uuid" && attached "${uuid##*-}"

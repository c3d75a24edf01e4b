package groups

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Active returns the /sys directories of the volumes that are active in device-mapper on this host,
// by volume UUID. ok is false if there is no device-mapper. An imported clone has the same volume
// UUIDs as its original, so only Mapped can distinguish the two.
func Active() (folders map[string]string, ok bool) {
	mapped, ok := Mapped()
	if ok {
		folders = map[string]string{}
	}
	for id, dir := range mapped {
		folders[id[32:]] = dir
	}
	return folders, ok
}

// MapperID returns the key of a volume in the result of Mapped.
func MapperID(group, volume ondisk.ID) string { return string(group + volume) }

// Mapped is like Active, but its keys are those of MapperID.
func Mapped() (dirs map[string]string, ok bool) {
	if _, err := os.Stat("/sys/class/misc/device-mapper"); err != nil {
		return nil, false
	}
	dirs = map[string]string{}
	l, _ := filepath.Glob("/sys/block/dm-*/dm/uuid")
	for _, p := range l {
		b, _ := os.ReadFile(p)
		if id, is := strings.CutPrefix(strings.TrimSpace(string(b)), "LVM-"); is && len(id) >= 64 {
			dirs[id[:64]] = filepath.Dir(filepath.Dir(p))
		}
	}
	return dirs, true
}

// OpenCount returns the open count of a device, given its directory from Mapped. A mount counts as
// one.
func OpenCount(dir string) (int, error) {
	name, err := os.ReadFile(filepath.Join(dir, "dm/name"))
	if err != nil {
		return 0, err
	}
	control, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer control.Close()
	request := unix.DmIoctl{Version: [3]uint32{unix.DM_VERSION_MAJOR}, Data_size: unix.SizeofDmIoctl}
	copy(request.Name[:len(request.Name)-1], strings.TrimSpace(string(name)))
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, control.Fd(), unix.DM_DEV_STATUS,
		uintptr(unsafe.Pointer(&request))); errno != 0 {
		return 0, fmt.Errorf("query device-mapper about %s: %w", dir, errno)
	}
	return int(request.Open_count), nil
}

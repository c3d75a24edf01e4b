package groups

import (
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/kernel/dmioctl"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/placeholder"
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
		if placeholder.Is(filepath.Dir(filepath.Dir(p))) {
			continue // it gives no access to the volume
		}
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
	status, err := dmioctl.Call(unix.DM_DEV_STATUS, dmioctl.Request{Name: strings.TrimSpace(string(name))})
	return int(status.Open_count), err
}

package kernelstate

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
)

// GFS2 is a filesystem that the kernel has mounted in any mount namespace, or is mounting.
type GFS2 struct {
	Name   string // Name is the lock table, or the device's name if there is no table.
	Device string // Device is MAJOR:MINOR.
	UUID   string

	root string
}

// ListGFS2 returns the kernel's GFS2 filesystems. It reads only the sysfs below root.
func ListGFS2(root string) (out []GFS2, err error) {
	dirs, err := os.ReadDir(filepath.Join(root, "sys/fs/gfs2"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, d := range dirs {
		g := GFS2{Name: d.Name(), root: root}
		g.Device, g.UUID = g.attribute("id"), strings.ToLower(g.attribute("uuid"))
		if g.Device != "" {
			out = append(out, g)
		}
	}
	return out, nil
}

// attribute returns a sysfs attribute of the filesystem, or "" if it has been unmounted.
func (g *GFS2) attribute(name string) string {
	b, _ := os.ReadFile(filepath.Join(g.root, "sys/fs/gfs2", g.Name, name))
	return strings.TrimSpace(string(b))
}

// ClaimKind returns the kind of claim that a completed mount needs, or "" if it needs none. It must
// not be called during the mount, when the kernel has not chosen the lock protocol yet.
func (g *GFS2) ClaimKind() api.DiskClaimKind {
	switch proto := g.attribute("lock_module/proto_name"); {
	case proto == "lock_dlm":
		return api.ClaimSharedMount
	case proto == "", strings.HasSuffix(g.attribute("fsname"), ".s"), diskclaim.IdentifyNumber(g.root, g.Device).ReadOnly:
		return "" // neither a spectator nor a mount of a read-only device writes
	}
	return api.ClaimSoleMount
}

// Claim returns the claim for the filesystem's disk.
func (g *GFS2) Claim(id string, kind api.DiskClaimKind) api.DiskClaim {
	d := diskclaim.IdentifyNumber(g.root, g.Device)
	return api.DiskClaim{ID: id, Kind: kind, Device: g.Device, Table: g.Name, UUID: g.UUID, WWIDs: d.WWIDs, Part: d.Part,
		Image: d.Image}
}

// runningTools describes the processes that hold a claim on a GFS2 disk.
func runningTools(runDir string) (out []string, err error) {
	holders, err := diskclaim.List[api.DiskClaim](runDir)
	for _, h := range holders {
		if h.Running && h.Begun != nil && h.Begun.Kind == api.ClaimTool && len(h.Begun.WWIDs) > 0 {
			out = append(out, h.Begun.Holder+" is writing to a shared disk: wait until it has finished")
		}
	}
	return out, err
}

// HasLockspace reports whether the kernel has the lockspace that the filesystem's lock table names.
func (g *GFS2) HasLockspace() bool {
	_, space, _ := strings.Cut(g.Name, ":")
	_, err := os.Stat(filepath.Join(g.root, "sys/kernel/dlm", space))
	return space != "" && err == nil
}

package service

import (
	"regexp"
	"slices"
	"strings"
)

// clusterDisk matches the stable names of a disk that the cluster serves, or of its partitions.
var clusterDisk = regexp.MustCompile(`^/dev/(disk/by-id/(dm-uuid-(part\d+-)?mpath-3|dm-name-3|scsi-3|wwn-0x)|mapper/3)` +
	clusterDiskID + `[0-9a-f]{25}((-part|p)?\d+)?$`)

// networkShare matches host:/export and //host/share.
var networkShare = regexp.MustCompile(`^([^/=]+:|//)`)

// Mounts reports whether the resource mounts a filesystem.
func (r *Resource) Mounts() bool {
	return r.Type == "fs" || strings.HasPrefix(r.Type, "ocf:") && strings.HasSuffix(r.Type, ":Filesystem")
}

// Device returns the block device or image file that the resource mounts, as the configuration
// spells it. It returns "" for a volume of the cluster, a network share, a bind mount, a tmpfs,
// and a resource that mounts nothing.
func (r *Resource) Device() string {
	device, options := r.Params["device"], strings.Split(r.Params["options"], ",")
	switch {
	case !r.Mounts():
		return ""
	case strings.HasPrefix(device, "/dev/"):
		return device
	case networkShare.MatchString(device), r.Params["fstype"] == "tmpfs",
		slices.Contains(options, "bind"), slices.Contains(options, "rbind"):
		return ""
	}
	return device
}

// ForeignDisk returns a disk that the service mounts and that is not known to be served by the
// cluster, or "". Target-level fencing does not stop writes to such a disk (safety rule 8.3).
//
// It recognizes more spellings than Uncut. Uncut cannot change, because every release must apply
// a Lapse with the same result.
func (s *Spec) ForeignDisk() (disk string) {
	anyResource(s.Resources, func(r *Resource) bool {
		if d := r.Device(); !clusterDisk.MatchString(d) {
			disk = d
		}
		return disk != ""
	})
	return disk
}

package plugin

import (
	"cmp"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

// Access is a supported volume capability.
type Access struct {
	// Filesystem is ext4 or xfs. It is empty for a raw block volume.
	Filesystem string
	// Options are the mount options.
	Options []string
	// Shared is set if several nodes may attach the volume.
	Shared bool
	// ReadOnly is set if no pod may write.
	ReadOnly bool
	// OnePod is set if the volume may be published at only one path.
	OnePod bool
}

// ParseAccess returns INVALID_ARGUMENT unless the driver supports a capability.
func ParseAccess(c *csi.VolumeCapability) (a Access, err error) {
	if c.GetBlock() == nil && c.GetMount() == nil {
		return a, Invalid("invalid request: the volume capability is missing or has no access type")
	}
	switch mode := c.GetAccessMode().GetMode(); mode {
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER:
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER:
		a.OnePod = true
	case csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY:
		a.ReadOnly = true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY:
		a.Shared, a.ReadOnly = true, true
	case csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER:
		a.Shared = true
	default:
		return a, Invalid("unsupported access mode %v", mode)
	}
	if c.GetBlock() != nil {
		return a, nil
	}
	a.Filesystem, a.Options = cmp.Or(c.GetMount().GetFsType(), "ext4"), c.GetMount().GetMountFlags()
	switch {
	case a.Filesystem != "ext4" && a.Filesystem != "xfs":
		return a, Invalid("unsupported filesystem %.40q; next: set csi.storage.k8s.io/fstype to ext4 or xfs", a.Filesystem)
	case a.Shared && !a.ReadOnly:
		return a, Invalid("%s cannot be mounted on several nodes with write access; next: create the claim with "+
			"ReadWriteOnce or ReadOnlyMany, or with volumeMode: Block", a.Filesystem)
	}
	return a, nil
}

package storage

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// formatWithResizeChanges is the first cluster format in which a pending resize can be replaced by
// a smaller one, and in which a volume on a user-specified backing store can grow. Older versions
// refuse both, and every node must apply a Raft log entry in the same way.
const formatWithResizeChanges = 2

func (m *Machine) volumeResize(index uint64, c *VolumeResize) (any, error) {
	const op = "resize volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	refuse := func(kind fsm.ErrKind, why, next string) error {
		return &fsm.Error{Kind: kind, Op: op, Object: v.Name, Why: why, Next: next}
	}
	const upgrade = "upgrade clusterd on every node, then run clusteradm upgrade run"
	in, ok := m.members.(formats)
	later := ok && in.Format() >= formatWithResizeChanges
	switch {
	case v.IsHidden():
		return nil, v.CheckNotHidden(op)
	case v.State != Ready:
		return nil, refuse(fsm.KindConflict, "the volume is "+string(v.State), "")
	case v.IsView():
		return nil, refuse(fsm.KindRefused, "the volume is a read-only view of a snapshot", "run clusteradm snapshot clone --help")
	case c.Size%int64(v.Config.BlockSize) != 0:
		return nil, refuse(fsm.KindInvalid,
			fmt.Sprintf("invalid size %d: must be a multiple of the block size %d", c.Size, v.Config.BlockSize), "")
	case v.Store != "" && !later:
		return nil, refuse(fsm.KindRefused, "the volume's size is determined by its backing store, "+v.Store, upgrade)
	case c.Size < v.Config.Size:
		return nil, refuse(fsm.KindRefused, fmt.Sprintf("the volume has %d bytes and cannot be shrunk", v.Config.Size), "")
	case c.Size < v.requestedSize() && !later:
		return nil, refuse(fsm.KindRefused,
			fmt.Sprintf("the volume is already growing to %d bytes and cannot be shrunk", v.requestedSize()), upgrade)
	case c.Size == v.requestedSize():
		return v.Clone(), nil
	}

	if more := c.Size - v.requestedSize(); more > 0 {
		if err := m.checkQuota(op, v.Name, v.Owner, more, false); err != nil {
			return nil, err
		}
	}

	// The pending size can be replaced, because no host sees a size before it is committed.
	n := v.Config.Clone()
	n.Want = c.Size
	if c.Size == n.Size {
		n.Want = 0
	}
	v.changeTo(index, fmt.Sprintf("wanted@%d", index), n)
	return v.Clone(), nil
}

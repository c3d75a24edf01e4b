package volumes

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// MaxSize is the largest size of a volume: 8 PiB, or 2^44 blocks of 512 bytes.
const MaxSize = 1 << 53

const maxReplicas = status.MaxReplicas

// checkSize returns an error if size is not a valid volume size.
func checkSize(size int64) error {
	if size > 0 && size <= MaxSize {
		return nil
	}
	err := api.Errorf(api.CodeUsage, "", "invalid size %d: must be between 1 byte and 8 PiB", size)
	if size > MaxSize {
		err.Reason = api.ReasonTooLarge
	}
	return err
}

func roundUp(size int64, block int) int64 {
	return (size + int64(block) - 1) / int64(block) * int64(block)
}

// VotersIn returns the part of the cluster status that describes the nodes and their votes.
func VotersIn(p status.View) *api.Status {
	nodes := status.Nodes(p)
	return &api.Status{Nodes: nodes, Quorum: status.Quorum(p, nodes)}
}

// voteWarning returns a warning if multiple replicas do not improve availability because the
// cluster loses quorum with the first failed node. It counts nodes that have just joined, because
// they get their vote within seconds.
func voteWarning(s *api.Status, replicas int) string {
	q := &s.Quorum
	if replicas < 2 || q.Survives > 0 || len(q.Voters)+len(status.PendingVoters(s)) > 2 {
		return ""
	}
	return fmt.Sprintf("the volume has %d replicas, but cannot fail over yet: the cluster has %d votes and needs "+
		"three to keep quorum when a node fails; add a third node, which may be a witness (clusteradm token create), "+
		"or set up an arbiter (clusteradm quorum two-node)", replicas, len(q.Voters))
}

// thinWarning returns the result of placement.ThinWarning for a volume that is stored in its nodes'
// own volume directories. The argument had is the previous size in bytes.
func (m *Catalog) thinWarning(v *api.Volume, had int64) string {
	if v.Store != "" || v.Reserved {
		return ""
	}
	spots, _ := m.Lead.StorageNodes()
	return placement.ThinWarning(spots, v.Replicas, had, v.Size)
}

package status

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// QuorumDiskText describes what the quorum disk shows about a node that has been silent on the
// network for the given time (0 if unknown). It returns "" if the disk has no information. A node
// that dies goes silent on the network and on the disk at once. A node that kept writing for a
// third of the silent time has lost only its network, even if it is too busy to write often.
func QuorumDiskText(s *api.QuorumDisk, silent time.Duration) string {
	if s == nil || s.State == api.QDiskUnknown {
		return ""
	}
	age := s.AgeNS.Round(100 * time.Millisecond)
	if s.State == api.QDiskAlive || silent-s.AgeNS > silent/3 {
		return fmt.Sprintf("the node wrote to the quorum disk %v ago, so it is running but has lost its network", age)
	}
	return fmt.Sprintf("the node has not written to the quorum disk for %v either", age)
}

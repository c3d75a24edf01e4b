package status

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// DiskText describes what the quorum disk shows about a node that has been silent on the network
// for the given time (0 if unknown). It returns "" if the disk has no information. A node that dies
// goes silent on the network and on the disk at once. A node that kept writing for a third of the
// silent time has lost only its network, even if it is too busy to write often.
func DiskText(s *api.QuorumDisk, silent time.Duration) string {
	switch {
	case s == nil || s.State == api.QDiskUnknown:
		return ""
	case s.State == api.QDiskAlive || silent-s.AgeNS > silent/3:
		return fmt.Sprintf("it wrote on the quorum disk %v ago: it lives, and its network is lost", s.AgeNS.Round(100*time.Millisecond))
	}
	return fmt.Sprintf("it is silent on the quorum disk too, for %v", s.AgeNS.Round(100*time.Millisecond))
}

package placement

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Logins indexes the iSCSI sessions that were set up manually. Unlike a host that has attached a
// disk, such an initiator does not log in to a new node automatically, so its I/O would hang if its
// volume moved there.
type Logins struct {
	targets    map[string][]string // by volume UUID
	initiators map[nodeTarget][]string
}

type nodeTarget struct{ node, target string }

// LoginsOf returns the manual sessions that the nodes have with the targets.
func LoginsOf(targets map[string]*storage.Target, nodes []StorageNode) Logins {
	l := Logins{map[string][]string{}, map[nodeTarget][]string{}}
	for _, t := range targets {
		if t.Disk != "" {
			continue
		}
		for _, lun := range t.LUNs {
			l.targets[lun.Volume] = append(l.targets[lun.Volume], t.IQN)
		}
	}
	for _, s := range nodes {
		for _, session := range s.Sessions {
			at := nodeTarget{s.Node, session.Target}
			l.initiators[at] = append(l.initiators[at], strings.ToLower(session.Initiator))
		}
	}
	return l
}

// missing describes an initiator that uses v through the node from and has no session with the
// node to. It returns "" if there is no such initiator.
func (l Logins) missing(v *storage.Volume, from, to string) string {
	for _, target := range l.targets[v.Config.UUID] {
		for _, initiator := range l.initiators[nodeTarget{from, target}] {
			if !slices.Contains(l.initiators[nodeTarget{to, target}], initiator) {
				return "initiator " + initiator + " must log in to " + target + " on " + to + " first"
			}
		}
	}
	return ""
}

package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithPaths is the first cluster format that records the paths of hosts.
const FormatWithPaths = 4

// MaxRecordedHosts limits the records of one target, because an open target admits any name.
const MaxRecordedHosts = 1024

// HostPaths records how an initiator has used a target. The record outlives the sessions, so that the
// leader can tell a host that has lost a volume from one that never used it. It guides placement and
// health (SAFETY §12.1), and names the LUNs of a host that has stopped responding (SAFETY §4.14).
// A record is replaced, never modified.
type HostPaths struct {
	Target    string `json:"target"`
	Initiator string `json:"initiator"` // in lowercase
	// Nodes lists the nodes at whose own portals the host has logged in, sorted.
	Nodes []string `json:"nodes,omitempty"`
	// LUNs lists the LUNs to which the host has sent a command on their primary, sorted.
	LUNs []int `json:"luns,omitempty"`
	// Stranded lists the LUNs that a forced handover has taken from the host, sorted.
	Stranded []int `json:"stranded,omitempty"`
	// From is an IP address from which the host has last used a floating address, or empty.
	From string `json:"from,omitempty"`
	// Changed is the log index of the last change. A command does not set it.
	Changed uint64 `json:"changed,omitempty"`
}

// PathsAdd adds nodes and LUNs to the records of hosts. A LUN in LUNs is no longer stranded. The command
// ignores the targets and LUNs that do not exist, and a full target loses its oldest record. Value: nil.
type PathsAdd struct {
	Hosts []HostPaths `json:"hosts"`
}

// PathsForget deletes the records of an initiator, for one target or, if Target is empty, for all.
// Value: nil.
type PathsForget struct {
	Initiator string `json:"initiator"`
	Target    string `json:"target,omitempty"`
}

// FSMKind implements fsm.Command.
func (PathsAdd) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindPathsAdd, 1 }

// FSMKind implements fsm.Command.
func (PathsForget) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindPathsForget, 1 }

func pathKinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindPathsAdd, Name: "paths-add", Since: FormatWithPaths, MaxVersion: 1,
			New: func() any { return new(PathsAdd) }},
		{Number: kindPathsForget, Name: "paths-forget", Since: FormatWithPaths, MaxVersion: 1,
			New: func() any { return new(PathsForget) }},
	}
}

// Validate implements fsm.Validator.
func (c *PathsAdd) Validate() error {
	if slices.ContainsFunc(c.Hosts, func(h HostPaths) bool { return h.Initiator == "" }) {
		return errors.New("record the paths of a host: the initiator name is missing")
	}
	return nil
}

func (c *PathsAdd) apply(m *Machine, index uint64) (any, error) {
	changed := map[string]map[string]*HostPaths{}
	for _, add := range c.Hosts {
		t := m.s.Targets[add.Target]
		if t == nil {
			continue
		}
		if changed[t.IQN] == nil {
			changed[t.IQN] = map[string]*HostPaths{}
			maps.Copy(changed[t.IQN], m.s.Paths[t.IQN])
		}
		hosts := changed[t.IQN]
		old := cmp.Or(hosts[add.Initiator], &HostPaths{})
		hosts[add.Initiator] = &HostPaths{Target: t.IQN, Initiator: add.Initiator, Changed: index,
			From:     cmp.Or(add.From, old.From),
			Nodes:    union(old.Nodes, add.Nodes),
			LUNs:     t.existing(slices.Concat(old.LUNs, add.LUNs), nil),
			Stranded: t.existing(slices.Concat(old.Stranded, add.Stranded), add.LUNs)}
		if len(hosts) > MaxRecordedHosts {
			oldest := slices.MinFunc(slices.Collect(maps.Values(hosts)), func(a, b *HostPaths) int {
				return cmp.Or(cmp.Compare(a.Changed, b.Changed), cmp.Compare(a.Initiator, b.Initiator))
			})
			delete(hosts, oldest.Initiator)
		}
	}
	m.s.setPaths(changed)
	return nil, nil
}

func (c *PathsForget) apply(m *Machine, _ uint64) (any, error) {
	changed := map[string]map[string]*HostPaths{}
	for iqn, hosts := range m.s.Paths {
		if hosts[c.Initiator] != nil && (c.Target == "" || c.Target == iqn) {
			changed[iqn] = maps.Clone(hosts)
			delete(changed[iqn], c.Initiator)
		}
	}
	if len(changed) == 0 {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "forget initiator", Object: c.Initiator,
			Why: "no paths of this initiator are recorded", Next: "run clusteradm session paths"}
	}
	m.s.setPaths(changed)
	return nil, nil
}

// existing returns those of the numbers that the target has and that are not in except, sorted.
func (t *Target) existing(numbers, except []int) (out []int) {
	for _, n := range slices.Compact(slices.Sorted(slices.Values(numbers))) {
		if t.LUNs[n] != nil && !slices.Contains(except, n) {
			out = append(out, n)
		}
	}
	return out
}

// setPaths replaces the records of some targets.
func (s *State) setPaths(changed map[string]map[string]*HostPaths) {
	next := map[string]map[string]*HostPaths{}
	maps.Copy(next, s.Paths)
	maps.Copy(next, changed)
	maps.DeleteFunc(next, func(_ string, hosts map[string]*HostPaths) bool { return len(hosts) == 0 })
	s.Paths = next
	if len(next) == 0 {
		s.Paths = nil
	}
}

// prunePaths removes the deleted LUNs from the records of a target, or all records of a deleted target.
func (s *State) prunePaths(iqn string) {
	if s.Paths[iqn] == nil {
		return
	}
	hosts := map[string]*HostPaths{}
	if t := s.Targets[iqn]; t != nil {
		for name, old := range s.Paths[iqn] {
			h := *old
			h.LUNs, h.Stranded = t.existing(h.LUNs, nil), t.existing(h.Stranded, nil)
			hosts[name] = &h
		}
	}
	s.setPaths(map[string]map[string]*HostPaths{iqn: hosts})
}

// checkPaths checks that the records of hosts name only existing targets and LUNs.
func (s *State) checkPaths() error {
	for iqn, hosts := range s.Paths {
		t := s.Targets[iqn]
		for name, h := range hosts {
			if t == nil || h.Target != iqn || h.Initiator != name || !slices.Equal(h.LUNs, t.existing(h.LUNs, nil)) {
				return fmt.Errorf("initiator %s of target %s has the invalid record %+v", name, iqn, *h)
			}
		}
	}
	return nil
}

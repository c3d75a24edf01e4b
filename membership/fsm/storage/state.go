// Package storage is sub-machine 3: volumes with their replica configuration
// and frozen identity, targets, the LUN map and access lists. It is pure; the
// storage workers enforce from a copy.
package storage

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
)

// VolumeState of a volume.
type VolumeState string

// The states.
const (
	Creating VolumeState = "creating" // replicas make their stores
	Ready    VolumeState = "ready"
	Removing VolumeState = "removing" // primaries drain, then VolumeRemoved
)

// Identity is what initiators know a volume by; frozen at creation.
type Identity struct {
	Product string `json:"product"` // 8 characters, unique: first half of the INQUIRY product id, the name is the second
	NAA     string `json:"naa"`     // 32 hex digits, NAA type 6 with a locally administered OUI
	Serial  string `json:"serial"`  // VPD 80h
}

// Volume is a volume.
type Volume struct {
	Name     string         `json:"name"`
	State    VolumeState    `json:"state"`
	Identity Identity       `json:"identity"`
	Config   replica.Config `json:"config"`
	Created  uint64         `json:"created"`         // log index
	Changed  uint64         `json:"changed"`         // log index of the last change
	Request  string         `json:"request"`         // of its creation
	LastCAS  string         `json:"last_cas"`        // request id of the last change of Config
	Store    string         `json:"store,omitempty"` // of the only copy (NewVolume.Store); never erased by us
	// Integrity: its copies keep checksums (NewVolume.Integrity).
	Integrity bool `json:"integrity,omitempty"`

	// Since section version 3.

	// Copies are the members whose copy exists (Made).
	Copies []string `json:"copies,omitempty"`
	// Dropped are the nodes that shall erase their copy, with the epoch of its removal:
	// a copy of a later epoch is another one.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
	// Replacing names the member that takes the place of another once it is in sync.
	Replacing map[string]string `json:"replacing,omitempty"`
	Stay      bool              `json:"stay,omitempty"`   // Config.Preferred is kept when it is fulfilled
	Forced    *Forced           `json:"forced,omitempty"` // the last forced promotion

	// Since section version 4.

	// Ages are how old the in-sync copies were when somebody looked last (VolumeAges).
	Ages map[string]uint64 `json:"ages,omitempty"`
	// Short is how many copies went with their nodes, and were not given again (copyGone).
	Short int `json:"short,omitempty"`
	// Kept is how long it is kept while it is being deleted, and afterwards; nil: not at all.
	Kept *Kept `json:"kept,omitempty"`
	// Limits are how much hosts may do with it.
	Limits Limits `json:"limits,omitzero"`
	// Disk is which hosts have it as their disk; nil: none ever had.
	Disk *Disk `json:"disk,omitempty"`
	// LV is the UUID of the logical volume that is its store, if several hosts share that (VolumeMove).
	LV string `json:"lv,omitempty"`

	// Since FormatWithCacheMode.

	// WriteThrough makes every write durable on every replica before it is acknowledged. Hosts read
	// WCE=0 and then send no flushes, so this must hold on whichever node serves the volume.
	WriteThrough bool `json:"write_through,omitempty"`

	// Since FormatWithTenants.

	// Owner is the tenant that owns the volume, or empty. It never changes.
	Owner string `json:"owner,omitempty"`
	// Labels are notes of users and programs. They have no effect on the volume.
	Labels map[string]string `json:"labels,omitempty"`
}

// Clone is a deep copy.
func (v *Volume) Clone() Volume {
	c := *v
	c.Config = v.Config.Clone()
	c.Copies, c.Dropped, c.Replacing = slices.Clone(v.Copies), maps.Clone(v.Dropped), maps.Clone(v.Replacing)
	c.Ages, c.Labels = maps.Clone(v.Ages), maps.Clone(v.Labels)
	c.Disk = v.Disk.clone()
	if v.Kept != nil {
		k := *v.Kept
		c.Kept = &k
	}
	if v.Forced != nil {
		f := *v.Forced
		c.Forced = &f
	}
	return c
}

// Gone is what is left of a removed volume: replicas erase by {uuid, epoch}
// (SAFETY §4), never because they cannot find a record.
type Gone struct {
	Name    string   `json:"name"`
	Epoch   uint64   `json:"epoch"`
	Members []string `json:"members"` // nodes with a copy
	Index   uint64   `json:"index"`
}

// Target is an iSCSI target of the whole cluster.
type Target struct {
	IQN   string `json:"iqn"` // canonical (CanonicalName)
	TID   int    `json:"tid"` // number for tgtadm, from 1
	Alias string `json:"alias,omitempty"`
	ACL   ACL    `json:"acl"`
	Auth  Auth   `json:"auth,omitzero"`
	// Params are negotiation limits by their name in RFC 7143, and tgtadm's own
	// (nop_interval …); what is not here has its default.
	Params map[string]string `json:"params,omitempty"`
	// Offline takes no login, for drains.
	Offline bool `json:"offline,omitempty"`
	// LUNs by number.
	LUNs map[int]*LUN `json:"luns"`
	// Generation rises with each change of ACL or LUN map.
	Generation uint64 `json:"generation"`
	Created    uint64 `json:"created"` // log index
	Request    string `json:"request,omitempty"`
	// Disk is the volume (uuid) that it was made for, as the disk of hosts (Disk). Since section version 4.
	Disk string `json:"disk,omitempty"`
}

// Clone is a deep copy.
func (t *Target) Clone() Target {
	c := *t
	c.ACL, c.Auth, c.Params = t.ACL.Clone(), t.Auth.Clone(), maps.Clone(t.Params)
	c.LUNs = make(map[int]*LUN, len(t.LUNs))
	for n, l := range t.LUNs {
		x := *l
		c.LUNs[n] = &x
	}
	return c
}

// Numbers is the LUN numbers in use, sorted.
func (t *Target) Numbers() []int { return slices.Sorted(maps.Keys(t.LUNs)) }

// LUN is one entry of a LUN map.
type LUN struct {
	Target     string `json:"target"`
	Number     int    `json:"number"`
	Volume     string `json:"volume"`     // uuid
	Generation uint64 `json:"generation"` // never given twice; the gate compares it with the session's (SAFETY §4)
	ReadOnly   bool   `json:"read_only,omitempty"`
	Removable  bool   `json:"removable,omitempty"`
	NoCache    bool   `json:"no_cache,omitempty"` // every write is durable before its status (WCE 0)
	Request    string `json:"request,omitempty"`
}

// ACL says who may log in to a target. The zero ACL lets nobody in.
type ACL struct {
	Open       bool     `json:"open,omitempty"`       // everybody
	Initiators []string `json:"initiators,omitempty"` // canonical names, sorted
	CIDRs      []string `json:"cidrs,omitempty"`      // canonical prefixes, sorted

	// Accounts are, by name out of Initiators, the one account that may log in under it.
	// Since section version 4.
	Accounts map[string]string `json:"accounts,omitempty"`
}

// Clone is a deep copy.
func (a ACL) Clone() ACL {
	a.Initiators, a.CIDRs, a.Accounts = slices.Clone(a.Initiators), slices.Clone(a.CIDRs), maps.Clone(a.Accounts)
	return a
}

// Allows tells whether an initiator at an address may log in: always if open,
// else it must be in every list that is not empty, and one list must not be.
func (a ACL) Allows(initiator string, addr netip.Addr) bool {
	if a.Open {
		return true
	}
	if len(a.Initiators) == 0 && len(a.CIDRs) == 0 {
		return false
	}
	if len(a.Initiators) > 0 {
		name, err := CanonicalInitiator(initiator)
		if err != nil || !slices.Contains(a.Initiators, name) {
			return false
		}
	}
	if len(a.CIDRs) == 0 {
		return true
	}
	addr = addr.Unmap()
	for _, c := range a.CIDRs {
		if p, err := netip.ParsePrefix(c); err == nil && p.Contains(addr) {
			return true
		}
	}
	return false
}

// State is all of machine 3.
type State struct {
	Volumes    map[string]*Volume `json:"volumes"` // by uuid
	Targets    map[string]*Target `json:"targets"` // by iqn
	Gone       map[string]*Gone   `json:"gone"`    // by uuid
	Generation uint64             `json:"generation"`
	// Since section version 2.
	Accounts  map[string]*Account `json:"accounts,omitempty"` // by name
	Discovery Auth                `json:"discovery,omitzero"`
	// Since section version 3: the storage worker that lives on each node (Alive).
	Workers map[string]*Worker `json:"workers,omitempty"`
	// Since section version 4: volumes that were deleted and can be taken back, by uuid.
	// Storage workers do not hear of them, and leave their copies alone.
	Deleted map[string]*Volume `json:"deleted,omitempty"`
	// Hosts are machines outside of the cluster that may attach disks, by name; the map is replaced as a whole.
	Hosts map[string]*Host `json:"hosts,omitempty"`
}

func newState() *State {
	return &State{Volumes: map[string]*Volume{}, Targets: map[string]*Target{}, Gone: map[string]*Gone{}}
}

// Clone is a deep copy.
func (s *State) Clone() *State {
	c := newState()
	c.Generation, c.Hosts = s.Generation, maps.Clone(s.Hosts)
	c.Discovery = s.Discovery.Clone()
	if s.Workers != nil {
		c.Workers = make(map[string]*Worker, len(s.Workers))
	}
	for k, w := range s.Workers {
		x := *w
		c.Workers[k] = &x
	}
	if s.Accounts != nil {
		c.Accounts = make(map[string]*Account, len(s.Accounts))
	}
	for k, a := range s.Accounts {
		x := a.Clone()
		c.Accounts[k] = &x
	}
	for k, v := range s.Volumes {
		x := v.Clone()
		c.Volumes[k] = &x
	}
	if s.Deleted != nil {
		c.Deleted = make(map[string]*Volume, len(s.Deleted))
	}
	for k, v := range s.Deleted {
		x := v.Clone()
		c.Deleted[k] = &x
	}
	for k, t := range s.Targets {
		x := t.Clone()
		c.Targets[k] = &x
	}
	for k, g := range s.Gone {
		x := *g
		x.Members = slices.Clone(g.Members)
		c.Gone[k] = &x
	}
	return c
}

// renewVolume puts a copy in the place of a volume's record, which others may be reading.
func (s *State) renewVolume(v *Volume) *Volume {
	c := v.Clone()
	c.Forced, c.Disk = v.Forced, v.Disk // are replaced as a whole, too
	s.Volumes[c.Config.UUID] = &c
	return &c
}

// renewTarget is renewVolume for targets.
func (s *State) renewTarget(t *Target) *Target {
	c := t.Clone()
	s.Targets[c.IQN] = &c
	return &c
}

// VolumeByName finds a volume, nil if there is none. It is part of s.
func (s *State) VolumeByName(name string) *Volume {
	for _, v := range s.Volumes {
		if v.Name == name {
			return v
		}
	}
	return nil
}

// ListVolumes is the volumes ordered by name.
func (s *State) ListVolumes() []Volume {
	out := make([]Volume, 0, len(s.Volumes))
	for _, v := range s.Volumes {
		out = append(out, v.Clone())
	}
	slices.SortFunc(out, func(a, b Volume) int { return cmpString(a.Name, b.Name) })
	return out
}

// ListTargets is the targets ordered by tid.
func (s *State) ListTargets() []Target {
	out := make([]Target, 0, len(s.Targets))
	for _, t := range s.Targets {
		out = append(out, t.Clone())
	}
	slices.SortFunc(out, func(a, b Target) int { return a.TID - b.TID })
	return out
}

// LUNsOf is the LUN map entries that point to a volume, by target and number. Who asks for
// many volumes asks for AllLUNs.
func (s *State) LUNsOf(volume string) []LUN {
	var out []LUN
	for _, t := range s.Targets {
		for _, l := range t.LUNs {
			if l.Volume == volume {
				out = append(out, *l)
			}
		}
	}
	slices.SortFunc(out, compareLUNs)
	return out
}

// AllLUNs is LUNsOf for every volume that has some, by uuid.
func (s *State) AllLUNs() map[string][]LUN {
	out := make(map[string][]LUN, len(s.Volumes))
	for _, t := range s.Targets {
		for _, l := range t.LUNs {
			out[l.Volume] = append(out[l.Volume], *l)
		}
	}
	for _, ls := range out {
		slices.SortFunc(ls, compareLUNs)
	}
	return out
}

func compareLUNs(a, b LUN) int {
	return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.Number, b.Number))
}

func cmpString(a, b string) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

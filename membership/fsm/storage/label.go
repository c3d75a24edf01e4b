package storage

import "cmp"

// Label is stored as JSON next to each replica of a volume. It identifies a volume whose record was
// lost along with every copy of the Raft log, and it corrects a record that is older than the replica.
type Label struct {
	Name      string   `json:"name"`
	Identity  Identity `json:"identity"`
	Store     string   `json:"store,omitempty"`
	Integrity bool     `json:"integrity,omitempty"`
	Encrypted bool     `json:"encrypted,omitempty"`
	Reserved  bool     `json:"reserved,omitempty"`
	Owner     string   `json:"owner,omitempty"`
	// Loading is set while the volume is incomplete.
	Loading LoadKind `json:"loading,omitempty"`
	// Source is set for a clone or a view.
	Source *Source `json:"source,omitempty"`
	// State is nil in a label that release 0.3.0 or an older one has written.
	State *LabelState `json:"state,omitempty"`
}

// LabelState is the part of a label that can be newer than the volume's record.
type LabelState struct {
	// Revision is the Volume.Revision of Settings and Holds.
	Revision uint64   `json:"revision,omitempty"`
	Settings Settings `json:"settings"`
	// Holds lists the IDs of the held snapshots.
	Holds []uint64 `json:"holds,omitempty"`
	// Rollback is the rollback to a snapshot of which the replica may have only a part, or nil.
	Rollback *Rollback `json:"rollback,omitempty"`
	// Hosts lists the hosts that have the volume attached as a disk.
	Hosts []string `json:"hosts,omitempty"`
	// Attached is the Raft log index of the last known attachment.
	Attached uint64 `json:"attached,omitempty"`
	// Replaced is Volume.Replaced.
	Replaced *Replacement `json:"replaced,omitempty"`
}

// LabelSuffix follows the UUID in the name of a label file.
const LabelSuffix = ".volume"

// Label returns the label of an in-sync replica of the volume.
func (v *Volume) Label() Label {
	state := &LabelState{Revision: v.Revision, Settings: v.Settings(), Rollback: v.Rollback, Replaced: v.Replaced}
	for i := range v.Snapshots {
		if v.Snapshots[i].Held {
			state.Holds = append(state.Holds, v.Snapshots[i].ID)
		}
	}
	if v.Disk != nil {
		state.Attached = v.Disk.Grant
		for _, h := range v.Disk.Hosts {
			state.Hosts, state.Attached = append(state.Hosts, h.Name), max(state.Attached, h.Since)
		}
	}
	return Label{Name: cmp.Or(v.DeletedName, v.Name), Identity: v.Identity, Store: v.Store, Integrity: v.Integrity,
		Encrypted: v.Encrypted, Owner: v.Owner, Reserved: v.IsReserved(), Loading: v.UnfinishedLoad(), Source: v.Source,
		State: state}
}

// LabelOn returns the label of the volume's replica on node.
func (v *Volume) LabelOn(node string) Label {
	l := v.Label()
	if r, partial := v.PartialRollbacks[node]; partial {
		l.State.Rollback = &r
	}
	return l
}

// Settings returns the settings that the label records. A label without State has no snapshot quota.
func (l Label) Settings() Settings {
	var s Settings
	if l.State != nil {
		s = l.State.Settings
	}
	s.Integrity, s.Encrypted, s.Owner, s.Reserved = l.Integrity, l.Encrypted, l.Owner, l.Reserved
	return s
}

package storage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// UseKind is a kind of user of a volume.
type UseKind int

// The kinds of users, outermost first. Ending a use can also end the uses of later kinds. For
// example, stopping a service detaches its disk.
const (
	UsedByFilesystem UseKind = iota // a managed GFS2 filesystem
	UsedByService                   // an HA service, even if it is stopped
	UsedByHost                      // a host that has attached the volume as a disk
	UsedByLUN                       // a LUN outside the target of the volume's disk
	UsedBySession                   // an initiator that is logged in to the target of such a LUN
	UsedByClone                     // a volume that reads from one of the volume's snapshots
	numUseKinds
)

// String returns the name of the kind in the API.
func (k UseKind) String() string {
	return [numUseKinds]string{"filesystem", "service", "host", "lun", "session", "clone"}[k]
}

// Use is one user of a volume.
type Use struct {
	Kind UseKind
	// Name identifies the user. For a LUN it is IQN/NUMBER, and for a session the initiator's name.
	Name string
	// Target is the IQN of the target of a LUN or a session.
	Target string
	// Next is the hint that explains how to end the use.
	Next string
	// Idle is set for a service that is disabled and has stopped, and for a filesystem that is being
	// removed or has not recorded its volume yet.
	Idle bool
	// Running is set for a service that a node owns.
	Running bool
	// ByName is set if a service refers to the volume by its name instead of its UUID.
	ByName bool
	// Shared is set if the user expects other hosts to write to the volume.
	Shared bool
	// ReadOnly is set if a host, a LUN or a session cannot write to the volume.
	ReadOnly bool
	// Silent is set for a session that has ended because its initiator stopped responding.
	Silent bool
}

// String describes the use in a sentence about the volume.
func (u Use) String() string {
	switch u.Kind {
	case UsedByFilesystem:
		return "the volume belongs to the filesystem " + u.Name
	case UsedByService:
		return "service " + u.Name + " uses it"
	case UsedByHost:
		return "the volume is attached as a disk to " + u.Name
	case UsedByLUN:
		return "the volume is exported as LUN " + u.Name[len(u.Target)+1:] + " of " + u.Target
	case UsedBySession:
		if u.Silent {
			return u.Name + " has lost its connection to the target " + u.Target + " without logging out"
		}
		return u.Name + " is logged in to its target " + u.Target
	default:
		return "volume " + u.Name + " reads from one of its snapshots"
	}
}

// Uses lists the users of one volume.
type Uses []Use

// Without returns the uses for which drop reports false.
func (us Uses) Without(drop func(Use) bool) Uses { return slices.DeleteFunc(slices.Clone(us), drop) }

// Users is the interface through which this state machine finds the users that other state machines
// record.
type Users interface {
	// VolumeUsers returns the filesystems and services that refer to a volume, ordered by kind and
	// name. If uuid is empty, it returns those that claim the name, even if no volume has that name.
	VolumeUsers(uuid, name string) Uses
}

// services is an optional interface of Members that reports which HA service uses a volume.
type services interface {
	ServiceOfVolume(names ...string) string
}

// BindUsers sets the source of the filesystems and services. Without it, Members reports the services.
func (m *Machine) BindUsers(u Users) { m.users = u }

func (m *Machine) outsideUses(uuid, name string) Uses {
	if m.users != nil {
		return m.users.VolumeUsers(uuid, name)
	}
	if s, ok := m.members.(services); ok && s.ServiceOfVolume(uuid, name) != "" {
		return Uses{{Kind: UsedByService, Name: s.ServiceOfVolume(uuid, name), Running: true,
			ByName: s.ServiceOfVolume(name) != ""}}
	}
	return nil
}

// Uses returns all users of a volume that the cluster state records, ordered by kind. Only the leader
// knows the sessions. Call it inside fsm.FSM.View.
func (m *Machine) Uses(uuid string) Uses {
	v := m.s.Volumes[uuid]
	if v == nil {
		return nil
	}
	uses := m.outsideUses(uuid, v.Name)
	if v.Disk != nil {
		for i := range uses {
			uses[i].Shared = uses[i].Shared || v.Disk.GFS2
		}
		for _, h := range v.Disk.Hosts {
			uses = append(uses, Use{Kind: UsedByHost, Name: h.Name, Next: h.detachHint(v),
				Shared: v.Disk.Shared, ReadOnly: h.ReadOnly})
		}
	}
	for _, l := range m.s.LUNsOf(uuid) {
		if v.Disk == nil || l.Target != v.Disk.Target {
			uses = append(uses, Use{Kind: UsedByLUN, Name: fmt.Sprintf("%s/%d", l.Target, l.Number), Target: l.Target,
				Next: fmt.Sprintf("run %s", advice.Run("lun delete %s %d", l.Target, l.Number)), Shared: l.Shared,
				ReadOnly: l.ReadOnly})
		}
	}
	var clones Uses
	for _, c := range m.s.Volumes {
		if c.Origin != nil && c.Origin.Volume == uuid {
			clones = append(clones, Use{Kind: UsedByClone, Name: c.Name, Next: "run " + advice.Run("volume show %s", c.Name)})
		}
	}
	slices.SortFunc(clones, func(a, b Use) int { return cmp.Compare(a.Name, b.Name) })
	return append(uses, clones...)
}

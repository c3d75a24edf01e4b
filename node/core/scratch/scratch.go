// Package scratch recognizes the scratch volumes of "cluster check" and "volume drill", and their targets,
// in the cluster state. The package is pure.
//
// The records of both have a request ID that contains the volume's UUID. Users choose neither the UUID of a
// new volume nor the request ID of a target, so no name or label turns their objects into scratch objects.
package scratch

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// LUN is the number of a scratch volume in its target.
const LUN = 1

// Deleting is the value of api.LabelScratch from the first step of a deletion on.
const Deleting = "deleting"

const requestPrefix = "scratch:"

// ID identifies a scratch volume and its target.
type ID struct {
	Purpose api.ScratchPurpose
	UUID    string // of the volume
}

// Request returns the request ID in the records of the volume and the target.
func (id ID) Request() string { return requestPrefix + string(id.Purpose) + ":" + id.UUID }

// Name returns the name of the volume.
func (id ID) Name() string {
	return "scratch-" + string(id.Purpose) + "-" + id.UUID[:min(8, len(id.UUID))]
}

// Initiator returns the only initiator name that the target admits.
func (id ID) Initiator() string { return "iqn.2026-11.io.blockhouse:scratch-" + id.UUID }

func parse(request string) (ID, bool) {
	rest, found := strings.CutPrefix(request, requestPrefix)
	purpose, uuid, complete := strings.Cut(rest, ":")
	return ID{api.ScratchPurpose(purpose), uuid}, found && complete
}

// OfVolume returns the ID of v, and reports whether v is a scratch volume. v may be nil.
func OfVolume(v *storage.Volume) (ID, bool) {
	if v == nil || v.Labels[api.LabelScratch] == "" {
		return ID{}, false
	}
	return createdAs(v)
}

// createdAs is OfVolume without the test of the label.
func createdAs(v *storage.Volume) (ID, bool) {
	id, ok := parse(v.Request)
	return id, ok && id.UUID == v.Config.UUID
}

// Is reports whether v is a scratch volume. v may be nil.
func Is(v *storage.Volume) bool {
	_, ok := OfVolume(v)
	return ok
}

// WasCreated reports whether v was created as a scratch volume. It may have become an ordinary volume since.
func WasCreated(v *storage.Volume) bool {
	_, ok := createdAs(v)
	return ok
}

// OfTarget returns the ID of t, and reports whether t is the target of a scratch volume and has no other
// use. t may be nil.
func OfTarget(s *storage.State, t *storage.Target) (ID, bool) {
	if t == nil {
		return ID{}, false
	}
	id, ok := parse(t.Request)
	return id, ok && id.otherUseOfTarget(s, t) == "" && (len(t.LUNs) == 0 || Is(s.Volumes[id.UUID]))
}

// Target returns the target that was created for the volume, or nil.
func (id ID) Target(s *storage.State) *storage.Target {
	for _, t := range s.Targets {
		if t.Request == id.Request() {
			return t
		}
	}
	return nil
}

// OtherUse describes how a user has put the volume or its target to other use, so that it may hold data
// of value. It returns "" if there is no such use. The volume must exist. Call it inside fsm.FSM.View.
func (id ID) OtherUse(m *storage.Machine) string {
	s := m.Shared()
	v, t := s.Volumes[id.UUID], id.Target(s)
	isUsers := func(x storage.Snapshot) bool { return x.Listed() && x.Purpose != storage.ForSync }
	switch {
	case t == nil:
		return "its target was deleted"
	case t.LUNs[LUN] == nil && v.Labels[api.LabelScratch] != Deleting:
		return "its LUN was deleted"
	case v.Name != id.Name() || v.FormerName != "":
		return "it was renamed"
	case v.IsReplaced() || v.Identity.UUID != "":
		return "it was replaced by a restore"
	case slices.ContainsFunc(v.Snapshots, isUsers):
		return "it has a snapshot"
	case v.Disk != nil:
		return "it was attached as a disk"
	}
	if uses := m.Uses(id.UUID).Without(func(u storage.Use) bool { return u.Target == t.IQN }); len(uses) > 0 {
		return uses[0].String()
	}
	for iqn, retired := range s.RetiredLUNs {
		for _, volume := range retired {
			if volume == id.UUID && iqn != t.IQN {
				return "it had a LUN in target " + iqn
			}
		}
	}
	return id.otherUseOfTarget(s, t)
}

func (id ID) otherUseOfTarget(s *storage.State, t *storage.Target) string {
	for number, l := range t.LUNs {
		if number != LUN || l.Volume != id.UUID {
			return "its target has another LUN"
		}
	}
	switch {
	case t.ACL.Open || len(t.ACL.CIDRs) > 0 || !slices.Equal(t.ACL.Initiators, []string{id.Initiator()}):
		return "the access list of its target was changed"
	case len(t.Auth.Incoming) > 0 || t.Auth.Outgoing != "":
		return "its target has a CHAP account"
	case len(s.AddressesOf(t.IQN)) > 0:
		return "its target has a floating address"
	}
	return ""
}

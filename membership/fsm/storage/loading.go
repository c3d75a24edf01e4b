package storage

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// LoadState is the state of a load.
type LoadState string

// The states of a load. The primary accepts writes only in the state LoadFilling, and a load never
// returns to that state.
const (
	LoadFilling LoadState = "filling"
	// LoadFilled means that all data is written, but that the volume has yet to replace another one (see
	// VolumeReplace). Since FormatWithReplace.
	LoadFilled LoadState = "filled"
	// LoadSealed means that all data is written. The primary ends the load when its last write has
	// returned.
	LoadSealed LoadState = "sealed"
	// LoadInterrupted means that the contents are in doubt. A forced promotion may have lost writes.
	// After a restore of the cluster state, a forced quorum or an adoption, the load may instead have
	// finished, and hosts may have written since. An operator must delete or accept the volume.
	LoadInterrupted LoadState = "interrupted"
)

// LoadKind names the operation that fills a volume.
type LoadKind string

// The kinds of loads.
const (
	LoadImport  LoadKind = "import"
	LoadRestore LoadKind = "restore"
)

// Loading marks a new volume that is being filled, and that hosts cannot use yet. The record is
// replaced, never modified. It exists since FormatWithSnapshots.
type Loading struct {
	Kind  LoadKind  `json:"kind"`
	State LoadState `json:"state"`
	// Source names the image or the backup for users.
	Source string    `json:"source,omitempty"`
	Began  time.Time `json:"began"`
	// Active is when the primary last reported a request of the writer.
	Active time.Time `json:"active"`
	// Position is the end of the highest range that the primary has reported as written.
	Position int64 `json:"position,omitempty"`
	// Damaged is set in the state LoadFilled if the restore has skipped damaged parts of its backup.
	Damaged bool `json:"damaged,omitempty"`
	// By names the principal that began an import. Since FormatWithImportOwners.
	By string `json:"by,omitempty"`
}

// FormatWithImportOwners is the first cluster format that records who began an import.
//
// Deprecated: Every running cluster has this format.
const FormatWithImportOwners = 4

// LoadStep is the change that a LoadChange makes.
type LoadStep string

// The steps of a load.
const (
	LoadProgress LoadStep = "progress" // records that the writer is active
	LoadFill     LoadStep = "fill"     // ends the writes, but keeps hosts away; since FormatWithReplace
	LoadSeal     LoadStep = "seal"     // declares the contents complete, unless the load was interrupted
	LoadAccept   LoadStep = "accept"   // seals the load in any state, at an operator's request
	LoadEnd      LoadStep = "end"      // gives a sealed volume to the hosts
	LoadAbort    LoadStep = "abort"    // erases the volume, but only while it is being filled
)

// LoadChange advances the load of a volume. Once the load has ended, LoadAbort is refused and the
// other steps have no effect. Value: Volume.
type LoadChange struct {
	UUID string   `json:"uuid"`
	Step LoadStep `json:"step"`
	// Node is the sender of LoadEnd, which must be the primary.
	Node string `json:"node,omitempty"`
	// Now and Position are set for LoadProgress.
	Now      time.Time `json:"now,omitzero"`
	Position int64     `json:"position,omitempty"`
	// Now and Damaged are set for LoadFill.
	Damaged bool `json:"damaged,omitempty"`
}

// FSMKind implements fsm.Command.
func (c LoadChange) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Step == LoadFill || c.Damaged {
		return fsm.Storage, kindLoadChange, 2
	}
	return fsm.Storage, kindLoadChange, 1
}

// Validate implements fsm.Validator.
func (c *LoadChange) Validate() error {
	switch c.Step {
	case LoadProgress, LoadFill, LoadSeal, LoadAccept, LoadEnd, LoadAbort:
		return nil
	}
	return fmt.Errorf("invalid load step %q", c.Step)
}

const opLoad = "load volume"

func (c *LoadChange) apply(m *Machine, index uint64) (any, error) {
	if v := m.s.Volumes[c.UUID]; v != nil && c.Step == LoadAbort {
		if v.Loading == nil || v.Loading.State != LoadFilling {
			return nil, v.CheckFilling()
		}
		return m.volumeRemove(index, &VolumeRemove{UUID: c.UUID})
	}
	v, err := m.volume(opLoad, c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Loading == nil {
		return v.Clone(), nil
	}
	next, err := c.next(v)
	if err != nil {
		return nil, err
	}
	v.Loading, v.Changed = next, index
	return v.Clone(), nil
}

// next returns the record that replaces v.Loading.
func (c *LoadChange) next(v *Volume) (*Loading, error) {
	l := *v.Loading
	switch {
	case c.Step == LoadProgress:
		l.Active, l.Position = c.Now.UTC(), max(l.Position, c.Position)
	case c.Step == LoadEnd && l.State == LoadSealed && c.Node == v.Config.Primary:
		return nil, nil
	case c.Step == LoadEnd:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: opLoad, Object: v.Name,
			Why: "only the primary can end a load, and only after the load is sealed"}
	case c.Step == LoadFill:
		if l.State == LoadFilling {
			l.State, l.Active, l.Damaged = LoadFilled, c.Now.UTC(), c.Damaged
		}
	case v.State != Ready, c.Step == LoadSeal && l.State == LoadInterrupted:
		return nil, v.CheckFilling()
	default:
		l.State = LoadSealed
	}
	return &l, nil
}

// CheckFilling returns an error unless a load may write to the volume.
func (v *Volume) CheckFilling() error {
	refuse := func(why, command string) error {
		return &fsm.Error{Kind: fsm.KindRefused, Op: opLoad, Object: v.Name, Why: why, Next: "run " + command}
	}
	switch {
	case v.State != Ready:
		return refuse("the volume is "+string(v.State), "clusteradm volume list")
	case v.Loading == nil, v.Loading.State == LoadSealed, v.Loading.State == LoadFilled:
		return refuse("the volume is already complete", advice.Run("volume show %s", v.Name))
	case v.Loading.State != LoadFilling:
		return refuse("a forced promotion, a forced quorum or a recovery of the cluster state interrupted the "+
			string(v.Loading.Kind), "clusteradm status")
	}
	return nil
}

// checkLoaded returns an error if hosts must not get access to the volume yet.
func (v *Volume) checkLoaded(op string) error {
	if v.Loading == nil {
		return nil
	}
	if v.Loading.Damaged {
		return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the restore of the volume has lost data",
			Next: "to use the volume as it is, run " + advice.Run("volume accept %s", v.Name)}
	}
	return &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
		Why: "the " + string(v.Loading.Kind) + " of the volume has not finished", Next: "run clusteradm task list"}
}

// interruptLoad puts an unfinished load into the state LoadInterrupted.
func (v *Volume) interruptLoad() {
	if v.Loading != nil {
		l := *v.Loading
		l.State = LoadInterrupted
		v.Loading = &l
	}
}

// UnfinishedLoad returns the kind of the volume's load, or "" if the volume is complete.
func (v *Volume) UnfinishedLoad() LoadKind {
	if v.Loading == nil {
		return ""
	}
	return v.Loading.Kind
}

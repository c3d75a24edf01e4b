// Package settings is sub-machine 8 of the cluster state. It stores the active cluster format, and
// cluster-wide settings by key, each with a version for compare-and-set. The package is pure.
package settings

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// BaseFormat is the first cluster format. A new cluster uses it until Activate is applied.
const BaseFormat uint32 = 1

// Value is one setting.
type Value struct {
	Value string `json:"value"`
	// Version is State.Version at the time of the change, so a version is never reused, even after
	// a delete.
	Version uint64 `json:"version"`
	Prev    uint64 `json:"prev"`    // the version that the change replaced
	Changed uint64 `json:"changed"` // log index
}

// State is the complete state of sub-machine 8.
type State struct {
	Format  uint32            `json:"format"`  // active cluster format; never decreases
	Version uint64            `json:"version"` // +1 with each change to this state
	Values  map[string]*Value `json:"values"`
}

// Command kind numbers of sub-machine 8. Only append to this list.
const (
	kindSet uint16 = iota + 1
	kindDelete
	kindActivate
	kindMigrate
	kindBatch
)

// Set stores Value under Key if the key's current version is Version. Version 0 means that the key
// must not exist. Repeating the last change is a no-op. Value: Value.
type Set struct {
	Key     string `json:"key"`
	Value   string `json:"value"`
	Version uint64 `json:"version"`
}

// Delete removes Key if its current version is Version. Value: nil.
type Delete struct {
	Key     string `json:"key"`
	Version uint64 `json:"version"`
}

// Activate raises the active cluster format. It is refused while any member reports a lower format.
// Value: uint32, the active format.
type Activate struct {
	Format uint32 `json:"format"`
}

// FSMKind implements fsm.Command.
func (Set) FSMKind() (fsm.ID, uint16, uint32)      { return fsm.Config, kindSet, 1 }
func (Delete) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Config, kindDelete, 1 }
func (Activate) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Config, kindActivate, 1 }

// Validate implements fsm.Validator.
func (c *Set) Validate() error {
	if c.Key == "" || len(c.Key) > 255 {
		return fmt.Errorf("change setting: invalid key %q: must be 1 to 255 bytes long", c.Key)
	}
	return nil
}

// Members is the part of sub-machine 1 that this machine uses.
type Members interface {
	LowestFormat() (node string, format uint32)
}

// Machine is sub-machine 8. It has no lock of its own, because fsm.FSM holds one.
type Machine struct {
	s       *State
	keys    *[]string // of s.Values, sorted; a pointer keeps Machine comparable
	members Members
}

func newState() *State { return &State{Format: BaseFormat, Values: map[string]*Value{}} }

// New returns a machine with empty state.
func New(m Members) *Machine { return &Machine{s: newState(), keys: new([]string), members: m} }

// ID implements fsm.Machine.
func (*Machine) ID() fsm.ID { return fsm.Config }

// Version implements fsm.Machine.
func (*Machine) Version() uint32 { return 1 }

// Kinds implements fsm.Machine.
func (*Machine) Kinds() []fsm.Kind {
	return []fsm.Kind{
		{Number: kindSet, Name: "set", Since: 1, MaxVersion: 1, New: func() any { return new(Set) }},
		{Number: kindDelete, Name: "delete", Since: 1, MaxVersion: 1, New: func() any { return new(Delete) }},
		{Number: kindActivate, Name: "activate", Since: 1, MaxVersion: 1, New: func() any { return new(Activate) }},
		{Number: kindMigrate, Name: "migrate", Since: 1, MaxVersion: 1, New: func() any { return new(Migrate) }},
		{Number: kindBatch, Name: "batch", Since: clusterformat.KeyedRecords, MaxVersion: 1, New: func() any { return new(Batch) }},
	}
}

// Snapshot implements fsm.Machine.
func (m *Machine) Snapshot(w io.Writer) error { return fsm.WriteJSON(w, m.s) }

// Restore implements fsm.Machine.
func (m *Machine) Restore(version uint32, r io.Reader) (func(), error) {
	commit, err := fsm.RestoreJSON(&m.s, version, r, newState(), func(s *State) error {
		fsm.InitMap(&s.Values)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return func() {
		commit()
		*m.keys = m.s.Keys()
	}, nil
}

// put stores a setting.
func (m *Machine) put(key string, v *Value) {
	if i, found := slices.BinarySearch(*m.keys, key); !found {
		*m.keys = slices.Insert(*m.keys, i, key)
	}
	m.s.Values[key] = v
}

// remove deletes a setting, if it exists.
func (m *Machine) remove(key string) {
	if i, found := slices.BinarySearch(*m.keys, key); found {
		*m.keys = slices.Delete(*m.keys, i, i+1)
	}
	delete(m.s.Values, key)
}

// KeysWithPrefix returns the sorted keys that start with prefix, without visiting any other key. Call it
// inside fsm.FSM.View.
func (m *Machine) KeysWithPrefix(prefix string) []string {
	first, _ := slices.BinarySearch(*m.keys, prefix)
	rest := (*m.keys)[first:]
	return slices.Clone(rest[:sort.Search(len(rest), func(i int) bool { return !strings.HasPrefix(rest[i], prefix) })])
}

// Format returns the active cluster format. Call it inside fsm.FSM.View.
func (m *Machine) Format() uint32 { return m.s.Format }

// Get returns one setting. Call it inside fsm.FSM.View.
func (m *Machine) Get(key string) (Value, bool) {
	v := m.s.Values[key]
	if v == nil {
		return Value{}, false
	}
	return *v, true
}

// Forget deletes a setting from a state that is not in use yet (machines.Cluster.Resume).
func (m *Machine) Forget(key string) { m.remove(key) }

// RollBack raises the version counter for a new Raft log (machines.Cluster.RollBack). This is
// needed because nodes remember the version of the arbiter setting.
func (m *Machine) RollBack(raise func(uint64) uint64) { m.s.Version = raise(m.s.Version) }

// Overwrite stores a setting directly, bypassing the Raft log. The caller must have exclusive
// access to the machine.
func (m *Machine) Overwrite(key, value string) {
	m.s.Version++
	m.put(key, &Value{Value: value, Version: m.s.Version})
}

// State returns a deep copy of the state. Call it inside fsm.FSM.View.
func (m *Machine) State() *State {
	c := *m.s
	c.Values = make(map[string]*Value, len(m.s.Values))
	for k, v := range m.s.Values {
		x := *v
		c.Values[k] = &x
	}
	return &c
}

// Keys returns all keys, sorted.
func (s *State) Keys() []string { return slices.Sorted(maps.Keys(s.Values)) }

// Apply implements fsm.Machine.
func (m *Machine) Apply(index uint64, cmd any) (any, error) {
	switch c := cmd.(type) {
	case *Set:
		v := m.s.Values[c.Key]
		have := uint64(0)
		if v != nil {
			have = v.Version
			if v.Prev == c.Version && v.Value == c.Value {
				return *v, nil
			}
		}
		if have != c.Version {
			return nil, conflict("set", c.Key, have, c.Version)
		}
		m.s.Version++
		n := &Value{Value: c.Value, Version: m.s.Version, Prev: have, Changed: index}
		m.put(c.Key, n)
		return *n, nil
	case *Delete:
		v := m.s.Values[c.Key]
		if v == nil {
			return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "delete setting", Object: c.Key, Why: "no such setting"}
		}
		if v.Version != c.Version {
			return nil, conflict("delete", c.Key, v.Version, c.Version)
		}
		m.remove(c.Key)
		m.s.Version++
		return nil, nil
	case *Activate:
		if c.Format <= m.s.Format {
			return m.s.Format, nil
		}
		if node, low := m.members.LowestFormat(); low < c.Format {
			return nil, &fsm.Error{
				Kind: fsm.KindRefused, Op: "activate cluster format", Object: fmt.Sprint(c.Format),
				Why:  fmt.Sprintf("node %s supports cluster formats only up to %d", node, low),
				Next: "upgrade clusterd on that node first",
			}
		}
		m.s.Format = c.Format
		m.s.Version++
		return c.Format, nil
	case *Migrate:
		return m.migrate(index), nil
	case *Batch:
		return nil, m.applyBatch(index, c)
	}
	return nil, fmt.Errorf("settings: command %T has no handler", cmd)
}

func conflict(op, key string, have, want uint64) error {
	return &fsm.Error{
		Kind: fsm.KindConflict, Op: op + " setting", Object: key,
		Why:  fmt.Sprintf("modified concurrently: the current version is %d, expected %d", have, want),
		Next: "check the current value, then repeat the command",
	}
}

package settings

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Batch changes several settings atomically. It changes none unless each key has the given version, where
// version 0 means that the key must not exist. An empty value deletes its key. Value: nil.
type Batch struct {
	Changes []Set `json:"changes"`
}

// FSMKind implements fsm.Command.
func (Batch) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Config, kindBatch, 1 }

// Validate implements fsm.Validator.
func (c *Batch) Validate() error {
	seen := map[string]bool{}
	for _, change := range c.Changes {
		if err := change.Validate(); err != nil {
			return err
		}
		if seen[change.Key] {
			return fmt.Errorf("change settings: the key %q occurs twice", change.Key)
		}
		seen[change.Key] = true
	}
	return nil
}

func (m *Machine) applyBatch(index uint64, c *Batch) error {
	for _, change := range c.Changes {
		if have, _ := m.Get(change.Key); have.Version != change.Version {
			return conflict("set", change.Key, have.Version, change.Version)
		}
	}
	for _, change := range c.Changes {
		if change.Value != "" {
			m.s.Version++
			m.put(change.Key, &Value{Value: change.Value, Version: m.s.Version, Prev: change.Version, Changed: index})
		} else if change.Version != 0 {
			m.s.Version++
			m.remove(change.Key)
		}
	}
	return nil
}

package storage

import (
	"encoding/json"
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Encode returns the State as JSON. The volumes are returned separately, by UUID, and are omitted
// from rest. Neither result contains the volumes that can be undeleted. Call it inside
// fsm.FSM.View.
//
// Deprecated: use an Encoder, which re-encodes only the records that have changed.
func (m *Machine) Encode() (rest json.RawMessage, volumes map[string]json.RawMessage, err error) {
	if volumes, err = new(encoded[Volume]).next(m.s.Volumes); err != nil {
		return nil, nil, fmt.Errorf("encode volume %w", err)
	}
	others := *m.s
	others.Volumes, others.Deleted = nil, nil
	if rest, err = json.Marshal(&others); err != nil {
		return nil, nil, fmt.Errorf("encode the storage state: %w", err)
	}
	return rest, volumes, nil
}

// NodeDead records that no process of the given incarnation of a node is running.
//
// Deprecated: use NodeChanged.
func (m *Machine) NodeDead(node string, incarnation uint64) {
	m.NodeChanged(0, fsm.NodeEvent{What: fsm.NodeFenced, Node: node, Incarnation: incarnation, Dead: true})
}

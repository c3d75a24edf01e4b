package storage

import (
	"encoding/json"
	"fmt"
	"maps"
)

// Encoder encodes successive states as JSON, and encodes each record only once. It detects changes
// by pointer, because a changed record in Machine.Shared is always a new object. The zero value is
// ready to use.
type Encoder struct {
	volumes encoded[Volume]
	targets encoded[Target]
}

// encoded holds an Encoder's last records and their JSON, by key. The maps are shared with callers.
type encoded[T any] struct {
	records map[string]*T
	raw     map[string]json.RawMessage
}

// Encoded is a State as JSON, without the retired LUNs, the paths of hosts, and the deleted volumes
// that need neither a snapshot nor an erasure.
type Encoded struct {
	Volumes map[string]json.RawMessage // by uuid
	Targets map[string]json.RawMessage // by IQN
	Rest    json.RawMessage            // the State without volumes and targets
}

// Encode returns s as JSON.
func (e *Encoder) Encode(s *State) (out Encoded, err error) {
	if out.Volumes, err = e.volumes.next(s.Volumes); err != nil {
		return out, fmt.Errorf("encode volume %w", err)
	}
	if out.Targets, err = e.targets.next(s.Targets); err != nil {
		return out, fmt.Errorf("encode target %w", err)
	}
	rest := *s
	rest.Volumes, rest.Targets, rest.Deleted, rest.RetiredLUNs, rest.Paths = nil, nil, deletedForWorkers(s), nil, nil
	if out.Rest, err = json.Marshal(&rest); err != nil {
		return out, fmt.Errorf("encode the storage state: %w", err)
	}
	return out, nil
}

// next returns the JSON of all records, and encodes only the new or replaced ones. The records must
// not be modified.
func (e *encoded[T]) next(records map[string]*T) (map[string]json.RawMessage, error) {
	raw, both := maps.Clone(e.raw), 0
	if raw == nil {
		raw = make(map[string]json.RawMessage, len(records))
	}
	for id, r := range records {
		was, ok := e.records[id]
		if ok {
			both++
		}
		if ok && was == r {
			continue
		}
		b, err := json.Marshal(r)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", id, err)
		}
		raw[id] = b
	}
	if both < len(e.records) {
		maps.DeleteFunc(raw, func(id string, _ json.RawMessage) bool { return records[id] == nil })
	}
	e.records, e.raw = maps.Clone(records), raw
	return raw, nil
}

// deletedForWorkers returns the deleted volumes whose origins the workers must keep, or of which they must erase a replica.
func deletedForWorkers(s *State) map[string]*Volume {
	out := map[string]*Volume{}
	for id, v := range s.Deleted {
		if v.Origin != nil && v.Kept.NeedsOrigin || len(v.Dropped) > 0 {
			out[id] = v
		}
	}
	return out
}

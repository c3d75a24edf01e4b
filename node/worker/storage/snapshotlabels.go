package storage

import (
	"encoding/json"
	"maps"
	"reflect"

	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// labelOf returns the record in the label of a local snapshot, and reports whether it is readable.
func labelOf(l snap.Snapshot) (label fsmstorage.Snapshot, readable bool) {
	readable = json.Unmarshal([]byte(l.Label), &label) == nil
	return label, readable
}

// snapshotLabel returns the label for the record of a snapshot.
func snapshotLabel(s fsmstorage.Snapshot) string {
	s.Nodes, s.Lost, s.Request = nil, nil, ""
	if s.Removed {
		s.Name = "" // a newer snapshot may have this name
	}
	text, _ := json.Marshal(s) // the record was decoded from JSON
	return string(text)
}

// labelCache remembers the results of labelOf and snapshotLabel by snapshot ID, so that a change of one snapshot
// converts only its own label. The zero value is ready for use.
type labelCache struct {
	entries map[uint64]*cachedLabel
}

type cachedLabel struct {
	stored   string // the argument of labelOf
	decoded  fsmstorage.Snapshot
	readable bool

	record  *fsmstorage.Snapshot // the argument of snapshotLabel
	encoded string
}

func (c *labelCache) entry(id uint64) *cachedLabel {
	if c.entries == nil {
		c.entries = map[uint64]*cachedLabel{}
	}
	if c.entries[id] == nil {
		c.entries[id] = &cachedLabel{} // this is also the result for an empty label
	}
	return c.entries[id]
}

// decode is labelOf.
func (c *labelCache) decode(l snap.Snapshot) (fsmstorage.Snapshot, bool) {
	e := c.entry(l.ID)
	if e.stored != l.Label {
		e.stored = l.Label
		e.decoded, e.readable = labelOf(l)
	}
	return e.decoded, e.readable
}

// encode is snapshotLabel.
func (c *labelCache) encode(s *fsmstorage.Snapshot) string {
	e := c.entry(s.ID)
	if e.record == nil || !reflect.DeepEqual(e.record, s) {
		e.record, e.encoded = new(*s), snapshotLabel(*s) // a pointer into the record would keep all of it in memory
	}
	return e.encoded
}

// keepOnly forgets the snapshots that the replica no longer has.
func (c *labelCache) keepOnly(local []snap.Snapshot) {
	if len(c.entries) > len(local) {
		maps.DeleteFunc(c.entries, func(id uint64, _ *cachedLabel) bool { return !hasSnapshot(local, id) })
	}
}

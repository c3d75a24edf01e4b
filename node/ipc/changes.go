package ipc

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// Changes is the delta encoding of a list that is sent repeatedly. It contains only the differences
// from the previous list on the same connection. K is the key that identifies and orders the
// elements.
type Changes[K cmp.Ordered, T any] struct {
	// Number counts the lists sent on the connection, starting at 1. A receiver that detects a gap
	// closes the connection, and receives the full list on the next one.
	Number uint64 `json:"number"`
	Other  []T    `json:"other,omitempty"` // added or changed elements
	Gone   []K    `json:"gone,omitempty"`
}

// VolumeChanges is the delta of a node's replica reports.
type VolumeChanges = Changes[string, VolumeReport]

// SessionChanges is the delta of a node's iSCSI sessions.
type SessionChanges = Changes[uint16, api.Session]

// DeltaList is the state that each end of a connection keeps for a delta-encoded list. The list is
// always replaced, never modified in place.
type DeltaList[K cmp.Ordered, T any] struct {
	key    func(*T) K
	same   func(a, b *T) bool
	number uint64
	list   []T
}

// ListVolumes returns the initial state of the volume list for a new connection.
func ListVolumes() DeltaList[string, VolumeReport] {
	return DeltaList[string, VolumeReport]{key: func(r *VolumeReport) string { return r.UUID },
		same: func(a, b *VolumeReport) bool { return *a == *b }}
}

// ListSessions returns the initial state of the session list, which is keyed by TSIH.
func ListSessions() DeltaList[uint16, api.Session] {
	return DeltaList[uint16, api.Session]{key: func(s *api.Session) uint16 { return s.TSIH }, same: func(a, b *api.Session) bool {
		return a.Node == b.Node && a.Target == b.Target && a.Initiator == b.Initiator && a.Address == b.Address &&
			a.ISID == b.ISID && a.NeverFlushed == b.NeverFlushed && a.Local == b.Local && slices.Equal(a.LUNs, b.LUNs) &&
			slices.Equal(a.Rivals, b.Rivals) && a.StandbyRepeated == b.StandbyRepeated && a.StandbyFailed == b.StandbyFailed &&
			a.Since.Equal(b.Since) && a.Commands == b.Commands && a.ReadBytes == b.ReadBytes && a.WriteBytes == b.WriteBytes
	}}
}

// Encode returns the changes to send for the current list now, which must be sorted by key.
func (l *DeltaList[K, T]) Encode(now []T) *Changes[K, T] {
	l.number++
	c := &Changes[K, T]{Number: l.number}
	if !Same(now, l.list) {
		l.differ(now, c)
		l.list = now
	}
	return c
}

func (l *DeltaList[K, T]) differ(now []T, c *Changes[K, T]) {
	old := l.list
	for i := range now {
		k := l.key(&now[i])
		for len(old) > 0 && l.key(&old[0]) < k {
			c.Gone = append(c.Gone, l.key(&old[0]))
			old = old[1:]
		}
		if len(old) > 0 && l.key(&old[0]) == k {
			was := &old[0]
			old = old[1:]
			if l.same(was, &now[i]) {
				continue
			}
		}
		c.Other = append(c.Other, now[i])
	}
	for i := range old {
		c.Gone = append(c.Gone, l.key(&old[i]))
	}
}

// Decode applies received changes and returns the full list. It returns the same slice for as long as
// the list does not change.
func (l *DeltaList[K, T]) Decode(c *Changes[K, T]) ([]T, error) {
	if c.Number != l.number+1 {
		return nil, fmt.Errorf("received list update %d after update %d: the updates in between are missing", c.Number, l.number)
	}
	l.number++
	if len(c.Other)+len(c.Gone) == 0 {
		return l.list, nil
	}
	byKey := func(a, b T) int { return cmp.Compare(l.key(&a), l.key(&b)) }
	at := func(k K) (int, bool) {
		return slices.BinarySearchFunc(l.list, k, func(x T, k K) int { return cmp.Compare(l.key(&x), k) })
	}

	next := slices.Clone(l.list)
	gone := make([]bool, len(next))
	for _, k := range c.Gone {
		if i, ok := at(k); ok {
			gone[i] = true
		}
	}
	var added []T
	for _, x := range c.Other {
		if i, ok := at(l.key(&x)); ok {
			next[i] = x
		} else {
			added = append(added, x)
		}
	}
	if len(c.Gone) > 0 {
		kept := next[:0]
		for i, x := range next {
			if !gone[i] {
				kept = append(kept, x)
			}
		}
		next = kept
	}
	if len(added) > 0 {
		next = append(next, added...)
		slices.SortFunc(next, byKey)
	}
	l.list = next
	return next, nil
}

// Same reports whether a and b are the same slice, which implies that nothing has changed.
func Same[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

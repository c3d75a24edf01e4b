package identity

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// Use switches sealing and gossip to the new keys of c. The old keys are still accepted. It reports
// whether anything changed.
func (id *Identity) Use(c Change) bool {
	if id.ClusterKey.ID() == c.Sealing {
		return false
	}
	id.Old = &Set{Gossip: id.GossipKey, Sealing: id.ClusterKey}
	id.GossipKey, id.ClusterKey = id.Next.Gossip, id.Next.Sealing
	return true
}

// Sealing returns the sealing key with the ID want, or nil if this node does not have it.
func (id *Identity) Sealing(want string) seal.Key {
	for _, s := range []*Set{{Sealing: id.ClusterKey}, id.Next, id.Old} {
		if s != nil && len(s.Sealing) > 0 && s.Sealing.ID() == want {
			return s.Sealing
		}
	}
	return nil
}

// Ring returns the gossip keys. The first one encrypts, and all of them decrypt.
func (id *Identity) Ring() [][]byte {
	out := [][]byte{id.GossipKey}
	for _, s := range []*Set{id.Next, id.Old} {
		if s != nil && !slices.ContainsFunc(out, func(k []byte) bool { return string(k) == string(s.Gossip) }) {
			out = append(out, s.Gossip)
		}
	}
	return out
}

package identity

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// maxSigners limits Identity.Signers. The oldest entries are dropped first.
const maxSigners = 32

// Signer is a machine that was given the CA key. After its removal from the cluster it may still
// continue another history, so the members keep querying it. Trusting it adds no risk, because it
// could forge the certificate of any member (SAFETY §6.19).
type Signer struct {
	localnode.Peer
	// Key is members.Record.Key of the machine. It is empty if the cluster state did not have it.
	Key string `json:"key,omitempty"`
}

// Is reports whether the machine with this node name and key may be s.
func (s Signer) Is(name, key string) bool {
	return s.Name == name && (s.Key == key || s.Key == "" || key == "")
}

// Superseded reports whether this node has seen the machine with that name and key lose its
// membership. successor is the machine that has the name now. It is zero if no machine has it.
func (id *Identity) Superseded(name, key string) (successor Signer, gone bool) {
	i := slices.IndexFunc(id.Signers, func(s Signer) bool { return key != "" && s.Name == name && s.Key == key })
	if i < 0 {
		return Signer{}, false
	}
	if !slices.ContainsFunc(id.Peers, func(p localnode.Peer) bool { return p.Name == name }) {
		return Signer{}, true
	}
	for _, later := range id.Signers[i+1:] {
		if later.Name == name {
			successor, gone = later, true
		}
	}
	return successor, gone
}

// LearnSigners updates Signers from the members and reports whether that changed anything. signs
// reports whether a node with such roles has the key of the authority.
func (id *Identity) LearnSigners(ms *members.State, signs func(members.Roles) bool) bool {
	next := slices.DeleteFunc(slices.Clone(id.Signers), func(s Signer) bool {
		t := ms.Removed[s.Name]
		return t != nil && t.EvictEpoch == 0 // it left cleanly and destroyed its keys
	})
	for _, r := range ms.List() {
		if r.Name == id.Node || !signs(r.Roles) {
			continue
		}
		now := Signer{Peer: localnode.PeerOf(r.Name, r.Addresses), Key: r.Key}
		if i := slices.IndexFunc(next, func(s Signer) bool { return s.Is(r.Name, r.Key) }); i >= 0 {
			next[i] = now
		} else {
			next = append(next, now)
		}
	}
	next = next[max(0, len(next)-maxSigners):]
	changed := !slices.Equal(next, id.Signers)
	id.Signers = next
	return changed
}

package quorum

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Two histories of a cluster may disagree about which nodes are members. This file decides which
// nodes are probed in addition to the members, and whose answers are trusted
// (docs/design/rollback.md).

// HeaderAddress carries the API address of a node that requests PathLog.
const HeaderAddress = "X-Blockhouse-Address"

const (
	// callerKept is how long this node keeps probing a node of another history after that node's
	// last request.
	callerKept = time.Minute
	// maxCallers limits how many such nodes are remembered.
	maxCallers = 64
)

// caller is a node of another history that has probed this node.
type caller struct {
	at   localnode.Peer
	last env.Boot
}

// noteCaller remembers a node of another history, so that detectSplitBrain probes it in return. The
// request changes nothing else, because only an answer from the caller's address is trusted.
func (pa *Partitions) noteCaller(ctx context.Context) {
	c, address := httpapi.CallerOf(ctx), httpapi.Header(ctx, HeaderAddress)
	life, err := strconv.ParseUint(httpapi.Header(ctx, httpapi.Life), 10, 64)
	if _, _, bad := net.SplitHostPort(address); err != nil || bad != nil || life == pa.Life() || c.Retired ||
		!pa.trusted(c.ID) {
		return
	}
	pa.mu.Lock()
	defer pa.mu.Unlock()
	if pa.mu.callers == nil {
		pa.mu.callers = map[string]caller{}
	}
	if _, known := pa.mu.callers[c.ID.Name]; known || len(pa.mu.callers) < maxCallers {
		pa.mu.callers[c.ID.Name] = caller{localnode.Peer{Name: c.ID.Name, API: address}, pa.Clock.Now()}
	}
}

// callers returns the nodes of other histories that have probed this node recently.
func (pa *Partitions) callers() (out []localnode.Peer) {
	pa.mu.Lock()
	defer pa.mu.Unlock()
	maps.DeleteFunc(pa.mu.callers, func(_ string, c caller) bool { return pa.Clock.Now().Sub(c.last) > callerKept })
	for _, c := range pa.mu.callers {
		out = append(out, c.at)
	}
	return out
}

// formerSigners returns the removed nodes that still hold the key of the certificate authority.
func (pa *Partitions) formerSigners() (out []localnode.Peer) {
	for _, s := range pa.member.Signers() {
		if rec, known := pa.Record(s.Name); !known || !s.Is(rec.Name, rec.Key) {
			out = append(out, s.Peer)
		}
	}
	return out
}

// allKnownNodes returns all nodes that may be in another history, including the members.
func (pa *Partitions) allKnownNodes() []localnode.Peer {
	return slices.Concat(pa.formerSigners(), pa.callers(), pa.Peers())
}

// trusted reports whether a node's report about its history is trusted enough to stop this history
// (SAFETY §6.19). The caller must have verified the certificate. A removed node is not trusted
// unless it holds the key of the certificate authority.
func (pa *Partitions) trusted(id pki.Identity) (yes bool) {
	if mutation.Off(mutation.HistoriesNeedTrust) ||
		slices.ContainsFunc(pa.member.Signers(), func(s identity.Signer) bool { return s.Is(id.Name, id.Key) }) {
		return true
	}
	pa.Cluster().Read(func(v machines.View) {
		rec, member := v.Members.Get(id.Name)
		tomb, removed := v.Members.Tombstone(id.Name)
		removed = removed && id.Number <= tomb.Index // a node with a higher number joined later, in another history
		// Only init and init --restore issue a certificate without a node number.
		restored := member && id.Number == 0 && keyring.Signs(rec.Roles)
		yes = restored || !removed && !v.Members.Former(id.Name, id.Number, id.Key)
	})
	return yes
}

// histories probes the given nodes for their history and returns the answers that can be trusted.
func (pa *Partitions) histories(ctx context.Context, ask []localnode.Peer) map[string]Answer {
	answers := pa.probe.Ask(ctx, ask)
	maps.DeleteFunc(answers, func(_ string, a Answer) bool { return a.Refusal != nil || !a.NewKeys && !pa.trusted(a.ID) })
	latest := maps.Clone(answers)
	pa.answers.Store(&latest)
	return answers
}

// PeerFindings returns why the nodes that have answered the latest probes are impaired.
func (pa *Partitions) PeerFindings() (out []status.Finding) {
	if answers := pa.answers.Load(); answers != nil {
		for _, node := range slices.Sorted(maps.Keys(*answers)) {
			for _, f := range (*answers)[node].Findings {
				if f.Impairs(node) {
					out = append(out, f)
				}
			}
		}
	}
	return out
}

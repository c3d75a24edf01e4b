// Package referee decides whether a replica that seems to be cut off from the other replicas of its
// volume may continue without them (SAFETY §1.55). The leader and the replica simulation both use it.
// The decision affects only availability, because every change of the in-sync set is safe.
package referee

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// memory is how long a request shows that its sender is cut off. A replica repeats a refused request
// much sooner.
const memory = 2 * time.Second

// Request is the request of a replica that seems to be cut off to continue without other replicas.
type Request struct {
	Volume, From string
	// Primary is set if From is the volume's primary.
	Primary bool
	// Rivals lists the in-sync replicas that the request leaves behind although they are running.
	Rivals []string
	// Needed reports whether a host would lose the volume if a rival served it. It is called only for
	// a primary.
	Needed func() bool
}

// Referee remembers which replicas are cut off. The zero value is ready for use, and a Referee is safe
// for concurrent use.
type Referee struct {
	mu     sync.Mutex
	cutOff map[replica]env.Boot // the time of each replica's last request
	pruned env.Boot
}

type replica struct{ volume, node string }

// Admit reports whether a request may be committed now. A replica yields to its rivals, except that the
// primary continues if a host needs it or if its rivals are cut off too.
func (r *Referee) Admit(now env.Boot, q Request) bool {
	if mutation.Off(mutation.ReplicaIsolatedYields) || len(q.Rivals) == 0 {
		return true
	}
	allCutOff := r.record(now, q)
	return q.Primary && (allCutOff || q.Needed())
}

// record remembers a request, and reports whether all of its rivals have recently sent one.
func (r *Referee) record(now env.Boot, q Request) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cutOff == nil {
		r.cutOff = map[replica]env.Boot{}
	}
	if now.Sub(r.pruned) > memory {
		r.pruned = now
		maps.DeleteFunc(r.cutOff, func(_ replica, at env.Boot) bool { return now.Sub(at) > memory })
	}
	r.cutOff[replica{q.Volume, q.From}] = now
	return !slices.ContainsFunc(q.Rivals, func(node string) bool {
		at, known := r.cutOff[replica{q.Volume, node}]
		return !known || now.Sub(at) > memory
	})
}

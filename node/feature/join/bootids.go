package join

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// bootRetention is how long the record of a silent kernel is kept.
const bootRetention = time.Minute

// admissions is a node's in-memory state about admission requests: those it receives as the leader,
// and its own. No permanent decision is stored only here.
type admissions struct {
	mu        sync.Mutex
	boots     map[string]map[string]bootActivity // by node and boot ID
	held      map[string]env.Boot                // until when a flapping node is held out
	unclean   map[string]unclean                 // nodes refused because their kernel is not clean
	refused   error                              // why this node is refused; nil if admitted or not yet requested
	loggedAt  time.Time                          // when refused was last logged
	withdrawn bool                               // this node has withdrawn from Raft; see withdrawAsClone
}

// bootActivity records the requests that one kernel has sent under the name of a node.
type bootActivity struct {
	first, last env.Boot
	api         string // its reported API address; "" from releases that do not report it
	// clone is set if the admitted kernel still sent requests long after this kernel had started
	// to. They are then two machines, and this one proves nothing about the other, even when the
	// other is silent.
	clone bool
	// refused is set if the kernel was refused as a second machine, so it will not be admitted.
	refused bool
	// restarts reports that the last renewal announced the end of the control process.
	restarts bool
}

// noteRequest records that a kernel has requested a lease or admission, and returns the updated
// record. For a kernel that was unknown, the time of the first request is now.
func (a *admissions) noteRequest(node, boot, at string, now env.Boot) bootActivity {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.boots == nil {
		a.boots = map[string]map[string]bootActivity{}
	}
	if a.boots[node] == nil {
		a.boots[node] = map[string]bootActivity{}
	}
	maps.DeleteFunc(a.boots[node], func(_ string, v bootActivity) bool { return now.Sub(v.last) > bootRetention })

	v, known := a.boots[node][boot]
	if !known {
		v.first = now
	}
	v.last, v.api = now, cmp.Or(at, v.api)
	a.boots[node][boot] = v
	return v
}

// runsConcurrently checks whether the kernel next runs on a different machine than the kernel
// admitted, and returns the record of admitted. Once detected, next remains marked as a clone for
// as long as it sends requests.
func (a *admissions) runsConcurrently(node, admitted, next string, overlap time.Duration) (was bootActivity, isClone bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, v := a.boots[node][admitted], a.boots[node][next]
	if was.last > v.first.Add(overlap) {
		v.clone = true
		a.boots[node][next] = v
	}
	return was, v.clone
}

// markRefused records that a kernel was refused as a second machine.
func (a *admissions) markRefused(node, boot string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v, known := a.boots[node][boot]; known {
		v.refused = true
		a.boots[node][boot] = v
	}
}

// hasSuccessor reports whether a kernel that may replace the kernel boot has sent a request within
// the given time.
func (a *admissions) hasSuccessor(node, boot string, now env.Boot, within time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, v := range a.boots[node] {
		if id != boot && v.first > a.boots[node][boot].first && now.Sub(v.last) < within && !v.clone && !v.refused &&
			!strings.Contains(id, cloneMark) {
			return true
		}
	}
	return false
}

// holdUntil records until when a flapping node is held out. An end of 0 clears the entry.
func (a *admissions) holdUntil(node string, end env.Boot) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.held == nil {
		a.held = map[string]env.Boot{}
	}
	a.held[node] = end
	if end == 0 {
		delete(a.held, node)
	}
}

// concurrentAddresses returns the addresses of the kernels that send requests under one node name
// concurrently, which means that each sent a request after the other had started. After a reboot
// only the new kernel does so.
func concurrentAddresses(vs map[string]bootActivity, now env.Boot, t config.Times) (at []string) {
	for b, v := range vs {
		for o, w := range vs {
			if b != o && v.last > w.first.Add(t.Renew) && w.last > v.first.Add(t.Renew) &&
				now.Sub(min(v.last, w.last)) < 2*t.TTL {
				at = append(at, cmp.Or(v.api, "an unknown address"))
				break
			}
		}
	}
	slices.Sort(at)
	return at
}

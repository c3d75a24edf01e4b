package joins

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// voiceKept is how long a silent kernel is remembered.
const voiceKept = time.Minute

// admissions is what a node remembers of who asks to be a member: as the leader of the
// others, and of its own part. Nothing that is decided for good stands here alone.
type admissions struct {
	mu      sync.Mutex
	voices  map[string]map[string]voice // by node and boot id
	held    map[string]env.Boot         // until when a flapping node is held out
	unclean map[string]unclean          // who asks, and holds too much to be let in
	refused error                       // why this node is not let in; nil: it is, or did not ask yet
	told    time.Time                   // when that was last logged
	copied  bool                        // this node takes no part in the log: beCopy
}

// voice is one kernel that speaks in the name of a node.
type voice struct {
	first, last env.Boot
	api         string // where it says that it is reached; "" from releases that do not say
	// copy: the admitted kernel spoke long after this one had begun to. So they are two machines,
	// and that this one runs says nothing of the other, also when that one is silent.
	copy bool
	// restarts reports that the last renewal announced the end of the control process.
	restarts bool
}

// spoke notes that a kernel asked for a lease or to be admitted. It gives what was known of it before
// that, with the time of now as its first if that is nothing.
func (a *admissions) spoke(node, boot, at string, now env.Boot) voice {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.voices == nil {
		a.voices = map[string]map[string]voice{}
	}
	if a.voices[node] == nil {
		a.voices[node] = map[string]voice{}
	}
	maps.DeleteFunc(a.voices[node], func(_ string, v voice) bool { return now.Sub(v.last) > voiceKept })

	v, known := a.voices[node][boot]
	if !known {
		v.first = now
	}
	v.last, v.api = now, cmp.Or(at, v.api)
	a.voices[node][boot] = v
	return v
}

// besides notes whether the kernel next is that of another machine than admitted is, and
// tells what is known of admitted. Such a one is a copy for as long as it speaks.
func (a *admissions) besides(node, admitted, next string, overlap time.Duration) (was voice, isCopy bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	was, v := a.voices[node][admitted], a.voices[node][next]
	if was.last > v.first.Add(overlap) {
		v.copy = true
		a.voices[node][next] = v
	}
	return was, v.copy
}

// holdUntil notes until when a flapping node waits; 0: it does not.
func (a *admissions) holdUntil(node string, end env.Boot) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.held == nil {
		a.held = map[string]env.Boot{}
	}
	if a.held[node] = end; end == 0 {
		delete(a.held, node)
	}
}

// doubles gives the addresses of the kernels that speak in one name at the same time:
// each of them after another one had begun. After a reboot only the new one does.
func doubles(vs map[string]voice, now env.Boot, t config.Times) (at []string) {
	for b, v := range vs {
		for o, w := range vs {
			if b != o && v.last > w.first.Add(t.Renew) && w.last > v.first.Add(t.Renew) && now.Sub(min(v.last, w.last)) < 2*t.TTL {
				at = append(at, cmp.Or(v.api, "an unknown address"))
				break
			}
		}
	}
	slices.Sort(at)
	return at
}

package voters

import (
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

// arbiterCache is the leader's cached view of the record at the arbiter.
type arbiterCache struct {
	// change is held while the voters or the record are changed, because the record at the arbiter
	// must be consistent with the voters at all times.
	change  ctxMutex
	mu      sync.Mutex
	address string // the arbiter that received the last request
	rec     race.Record
	err     string // why that request failed, or ""

	// changes counts the possible changes of the voters, and confirmed is the count that a barrier has
	// confirmed. The Raft library does not tell the index of its configuration.
	changes, confirmed atomic.Uint64
}

func (k *arbiterCache) note(address string, rec race.Record, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.address, k.err = address, ""
	if err != nil {
		k.err = err.Error()
		return
	}
	k.rec = rec
}

// succeededLocked reports whether a request was sent, and succeeded.
func (k *arbiterCache) succeededLocked() bool { return k.address != "" && k.err == "" }

// responds reports whether the last request to an arbiter succeeded.
func (k *arbiterCache) responds() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.succeededLocked()
}

// answered reports whether the last request went to the arbiter at address, and succeeded.
func (k *arbiterCache) answered(address string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.succeededLocked() && k.address == address
}

func (k *arbiterCache) forget() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.address, k.rec, k.err = "", race.Record{}, ""
}

// status returns the state of the arbiter at address. While one arbiter replaces another, the
// leader talks to both, and the response of one says nothing about the other.
func (k *arbiterCache) status(address string) *api.Arbiter {
	k.mu.Lock()
	defer k.mu.Unlock()
	a := &api.Arbiter{Address: address, Text: k.rec.String()}
	switch {
	case k.address != address:
		a.State, a.Text = api.ArbiterUnknown, ""
	case !k.succeededLocked():
		a.State, a.Text = api.ArbiterSilent, k.err
	case k.rec.Closed:
		a.State = api.ArbiterClosed
	case k.rec.Sole() != "":
		a.State = api.ArbiterAlone
	default:
		a.State = api.ArbiterReady
	}
	return a
}

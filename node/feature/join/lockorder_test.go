package join

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// leaseProbe is a Host that calls a function in place of taking the member's lock.
type leaseProbe struct {
	localnode.Host
	locking func()
}

func (p leaseProbe) LeaseLeft() time.Duration {
	p.locking()
	return 0
}

// The member calls Granted under its lock, and Granted takes the lock of the admissions. Taking the
// two locks in the other order deadlocks the node.
func TestStatusKeepsTheLockOrder(t *testing.T) {
	t.Parallel()
	jo := &Joins{}
	jo.adm.refused = errors.New("refused")
	jo.Base = localnode.Base{Clock: env.Real{}, Host: leaseProbe{locking: func() {
		if !jo.adm.mu.TryLock() {
			t.Error("the member's lock is taken under the lock of the admissions")
			return
		}
		jo.adm.mu.Unlock()
	}}}
	if jo.refusals().Refused == nil {
		t.Error("the refusal is not reported")
	}
}

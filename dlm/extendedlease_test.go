package dlm_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// A lockspace disappears with its only member, so the leader cannot delay its restart. The next
// node must wait for the evicted node's lease on its own, even if that is the longer lease of a
// restart.
func TestNewLockspaceWaitsForExtendedLease(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const lease = 2 * time.Second
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	lock(t, a, "r", dlm.EX)
	c.Extend(1, lease)
	evicted := time.Now()
	c.Kill(1)

	_, b := open(t, c, 2, "jobs")
	lock(t, b, "r", dlm.EX)
	if waited := time.Since(evicted); waited < lease+dlm.Grace {
		t.Errorf("the lock was granted after %v, while its previous holder could still run", waited)
	}
}

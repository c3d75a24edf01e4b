package machines

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// arbiterSetting is the key under which node/core/voters stores the arbiter.
const arbiterSetting = "quorum.arbiter"

// erasurePauseSetting is the key under which node/erasure expects the pause of automatic erasure.
const erasurePauseSetting = "erasure.pause"

// Rollback describes how a state that may lack committed entries becomes the start of a new Raft
// log. docs/design/rollback.md gives the reason for each step.
type Rollback struct {
	// Now is the time of the rollback.
	Now time.Time
	// Saved reports that the state comes from a saved cluster, not from the log of a running node.
	Saved bool
	// RevokeReservations removes every persistent registration, and keeps reserved volumes closed
	// to hosts that have not registered again.
	RevokeReservations bool
	// DetachDisks detaches the disks of all hosts that are not nodes.
	DetachDisks bool
}

// RollBack prepares the state for a new Raft log, and raises Index to the index at which that log
// starts. lastIndex is the last index of the log that the state comes from. No other goroutine
// may use c.
func (c *Cluster) RollBack(r Rollback, lastIndex uint64) error {
	raise := func(counter uint64) uint64 {
		if mutation.Off(mutation.RollbackRaisesCounters) {
			return counter + 1
		}
		return fsm.Raise(counter, r.Now)
	}
	index := raise(max(lastIndex, c.Index()))
	c.View(func(uint64) {
		if r.Saved {
			c.v.Members.Resume()
			c.v.Storage.ResumeAbove(raise)
			c.v.Settings.Forget(arbiterSetting)
		} else {
			c.v.Storage.RollBack(index, raise)
		}
		c.v.Members.RollBack(raise)
		c.v.Settings.RollBack(raise)
		c.v.Settings.Overwrite(erasurePauseSetting,
			fmt.Sprintf(`{"index":%d,"since":%q,"restored":%t}`, index, r.Now.UTC().Format(time.RFC3339), r.Saved))
		c.v.Services.RollBack(raise)
		c.v.Locks.RollBack(index, raise)
		c.v.Access.RollBack()
		if r.RevokeReservations && !mutation.Off(mutation.RollbackRevokes) {
			c.v.PR.Revoke(index)
		}
		if r.DetachDisks && !mutation.Off(mutation.RollbackRevokes) {
			c.v.Storage.DetachHosts(index)
		}
	})

	// Activating the base format changes nothing but the applied index.
	entry, err := fsm.Encode(settings.Activate{Format: settings.BaseFormat})
	if err == nil {
		err = c.ApplyEntry(index, entry).Err
	}
	if err != nil {
		return fmt.Errorf("roll back the cluster state: %w", err)
	}
	return nil
}

// Resume prepares a saved state for a new Raft log.
//
// Deprecated: Use RollBack, which also raises the counters that others remember.
func (c *Cluster) Resume() {
	c.View(func(uint64) {
		c.v.Members.Resume()
		c.v.Storage.Resume()
		c.v.Settings.Forget(arbiterSetting)
	})
}

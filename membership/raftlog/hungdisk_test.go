package raftlog

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// blockedLog does not complete a write until release is closed.
type blockedLog struct {
	raft.LogStore
	release chan struct{}
}

func (b blockedLog) StoreLogs(logs []*raft.Log) error {
	<-b.release
	return b.LogStore.StoreLogs(logs)
}

func TestOnlyAnUnfinishedWriteHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := blockedLog{LogStore: raft.NewInmemStore(), release: make(chan struct{})}
		w := &watchedLog{LogStore: disk, clock: &pipes{began: time.Now()}, limit: 5 * time.Second}
		go func() { _ = w.StoreLog(&raft.Log{}) }()
		if time.Sleep(4 * time.Second); w.hangs() {
			t.Error("a slow write counts as hung")
		}
		if time.Sleep(2 * time.Second); !w.hangs() {
			t.Error("the write does not count as hung")
		}
		close(disk.release)
		if synctest.Wait(); w.hangs() {
			t.Error("a completed write counts as hung")
		}
	})
}

// hungLeaderIsReplaced reports whether another node becomes the leader while a write of the leader does not end.
func hungLeaderIsReplaced(t *testing.T) (replaced bool) {
	synctest.Test(t, func(t *testing.T) {
		c := startInBubble(t, 3)
		old := c.leader()
		time.Sleep(time.Second) // the last entry is stored
		synctest.Wait()
		disk := blockedLog{LogStore: old.trans.log.LogStore, release: make(chan struct{})}
		defer close(disk.release)
		old.trans.log.LogStore = disk
		go old.raft.Barrier(0)
		time.Sleep(2 * old.trans.log.limit)
		replaced = slices.ContainsFunc(c.nodes, func(n *testNode) bool { return n != old && n.IsLeader() })
	})
	return replaced
}

func TestALeaderWithAHungDiskIsReplaced(t *testing.T) {
	if !hungLeaderIsReplaced(t) {
		t.Error("no other node has become the leader")
	}
}

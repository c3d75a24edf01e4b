package raftlog

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// Leadership is repeatedly transferred to an unreachable voter. The other two of three voters still
// have a quorum and must keep working.
func TestFailedTransfersLeaveAWorkingLeader(t *testing.T) {
	for name, offer := range map[string]func(ctx context.Context, l *testNode, to string) error{
		"to one who is known to be away": func(ctx context.Context, l *testNode, to string) error {
			return l.LeadershipTransfer(ctx, to)
		},
		"to one who has just gone": func(ctx context.Context, l *testNode, to string) error {
			l.trans.beginTransfer()
			s, _ := l.Configuration().Find(to)
			return l.await(ctx, l.raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(s.Address)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startInBubble(t, 3)
				l := c.leader()
				var gone *testNode
				for _, n := range c.nodes {
					if n != l {
						gone = n
					}
				}
				gone.stop()
				c.set("a", "1")
				for range 3 {
					ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
					if err := offer(ctx, l, gone.name); err == nil {
						t.Errorf("%s took the leadership, and does not run", gone.name)
					}
					cancel()
					time.Sleep(500 * time.Millisecond)
				}
				testwait.Until(t, "the leader takes changes again", patience, func() bool {
					ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
					defer cancel()
					_, err := l.Apply(ctx, settings.Set{Key: "b", Value: "2"})
					return err == nil
				})
			})
		})
	}
}

// If no node is named, leadership goes to a voter that can take it, even if another voter has just
// failed.
func TestLeadershipGoesToResponsiveVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startInBubble(t, 3)
		l := c.leader()
		var rest []*testNode
		for _, n := range c.nodes {
			if n != l {
				rest = append(rest, n)
			}
		}
		if err := l.LeadershipTransfer(within(t), "n9"); !errors.Is(err, fsm.ErrNotFound) {
			t.Errorf("to a stranger: %v", err)
		}
		rest[0].stop()
		testwait.Until(t, "its silence is noticed", patience, func() bool {
			return len(l.trans.responsive([]string{rest[0].name}, l.raft.CurrentTerm(), Fast.Heartbeat())) == 0
		})
		if err := l.LeadershipTransfer(within(t), ""); err != nil {
			t.Fatalf("to anybody: %v", err)
		}
		if got := c.leader(); got != rest[1] {
			t.Errorf("%s leads, want %s", got.name, rest[1].name)
		}
	})
}

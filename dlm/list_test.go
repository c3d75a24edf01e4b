package dlm_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Listing locks neither joins nor creates a lockspace.
func TestListingChangesNothing(t *testing.T) {
	c := dlmtest.New(t, 3)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	l := lock(t, a, "r", dlm.EX, dlm.Note("first"))
	lock(t, b, "other", dlm.PR)

	k, err := dlm.Open(t.Context(), c.Socket(3))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	// A node queries the members that its own view of the Raft log lists, and the locks above did
	// not wait for this node's view to catch up.
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if all, err := k.Holders(t.Context(), "jobs", ""); err != nil || len(all) >= 2 {
			break
		}
	}
	got, err := k.Holders(t.Context(), "jobs", "r")
	if err != nil || len(got) != 1 || got[0].Node != "n1" || got[0].Note != "first" || got[0].Token != l.Token() {
		t.Errorf("who has the lock, as another node sees it: %+v, %v", got, err)
	}
	if got, err := k.Holders(t.Context(), "jobs", ""); err != nil || len(got) != 2 {
		t.Errorf("all locks, as another node sees them: %+v, %v", got, err)
	}
	if got, err := k.Holders(t.Context(), "none", ""); err != nil || len(got) != 0 {
		t.Errorf("the locks of a lockspace that nobody has: %+v, %v", got, err)
	}
	if got := c.Sharers("jobs"); !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("%v share the lockspace", got)
	}
	if got := c.Sharers("none"); got != nil {
		t.Errorf("to look has made a lockspace of %v", got)
	}
}

// A listing that includes a node that has just failed returns the other nodes' locks, without an
// error, as soon as that node is evicted.
func TestListingWhileNodeDies(t *testing.T) {
	c := dlmtest.New(t, 3)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	lock(t, a, "r", dlm.PR)
	lock(t, b, "r", dlm.PR)
	k, err := dlm.Open(t.Context(), c.Socket(3))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	c.Stop(1)
	go func() {
		time.Sleep(300 * time.Millisecond)
		c.Evict(1)
		c.Fence(1)
	}()
	if got, err := k.Holders(t.Context(), "jobs", "r"); err != nil || len(got) != 1 || got[0].Node != "n2" {
		t.Errorf("%+v, %v", got, err)
	}
}

// Before a node leaves the cluster, Tidy immediately leaves the lockspaces that are no longer in
// use, and no others.
func TestTidyLeavesUnusedLockspaces(t *testing.T) {
	c := dlmtest.New(t, 2)
	used, s := open(t, c, 1, "used")
	lock(t, s, "r", dlm.EX)
	over, s := open(t, c, 1, "over")
	lock(t, s, "r", dlm.EX)
	open(t, c, 2, "over")
	if err := over.Close(); err != nil {
		t.Fatal(err)
	}
	if err := used.Tidy(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := c.Sharers("over"); !slices.Equal(got, []string{"n2"}) {
		t.Errorf("%v share what node 1 does not use", got)
	}
	if got := c.Sharers("used"); !slices.Equal(got, []string{"n1"}) {
		t.Errorf("%v share what node 1 uses", got)
	}
}

// TryOpen reports a missing quorum, so the caller does not need its own timeout.
func TestTryOpenFailsWithoutLease(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	c := dlmtest.New(t, 1, dlmtest.Lease(1, 300*time.Millisecond))
	k, err := dlm.TryOpen(t.Context(), c.Socket(1))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	c.Cut(1)
	<-k.Lost()
	began := time.Now()
	if _, err := dlm.TryOpen(t.Context(), c.Socket(1)); !errors.Is(err, dlm.ErrNoLease) || time.Since(began) > time.Minute {
		t.Errorf("after %v: %v", time.Since(began), err)
	}
	c.Heal(1)
	again, err := dlm.Open(t.Context(), c.Socket(1))
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
}

package dlm_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// Who only looks at locks shares no lockspace for it, and makes none.
func TestLookingChangesNothing(t *testing.T) {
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
	// A node asks those whom its own copy of the log names, and no lock has waited for this one's.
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

// Who asks for the locks of a node that has just died gets the others' as soon as it is lost, and no error.
func TestLookingWhileANodeDies(t *testing.T) {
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

// A node that is to leave the cluster gives back at once what it has used, and nothing else.
func TestTidyGivesBackWhatNobodyUses(t *testing.T) {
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

// Who does not want to wait is told that there is no quorum, and need not find out by its own patience.
func TestWithoutLeaseTryOpenSaysSo(t *testing.T) {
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

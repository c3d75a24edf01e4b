//go:build !race

package dlm_test

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// Repeated locking and unlocking must not allocate in the client, in its lock manager or on the
// master.
func TestNoAllocations(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, master := open(t, c, 1, "jobs")
	lock(t, master, "r", dlm.NL)
	_, s := open(t, c, 2, "jobs")
	l := lock(t, s, "r", dlm.EX)
	last := l.Token()
	per := testing.AllocsPerRun(5000, func() {
		if err := l.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := l.Relock(t.Context(), dlm.EX); err != nil {
			t.Fatal(err)
		}
		if l.Token() <= last {
			t.Fatalf("token %d came after %d", l.Token(), last)
		}
		last = l.Token()
	})
	if per != 0 {
		t.Errorf("a lock that is taken and given back takes memory %v times", per)
	}
	if err := l.Relock(t.Context(), dlm.EX); err == nil {
		t.Error("a lock that is held was taken once more")
	}
}

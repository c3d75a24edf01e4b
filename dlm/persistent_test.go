package dlm_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// A client whose upgrade of its owner's persistent lock was rejected can retry.
func TestPersistentLockIsRequestedAgain(t *testing.T) {
	c := dlmtest.New(t, 2)
	k, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	lock(t, a, "r", dlm.PR, dlm.Persistent("lvm"))
	_ = k.Close()
	orphaned(t, b, "r")
	other := lock(t, b, "r", dlm.PR)

	_, a = open(t, c, 1, "jobs")
	if _, err := a.Lock(t.Context(), "r", dlm.EX, dlm.Persistent("lvm"), dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
		t.Fatalf("another node has the lock: %v", err)
	}
	if err := other.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	if l := lock(t, a, "r", dlm.EX, dlm.Persistent("lvm"), dlm.NoQueue()); l.Mode() != dlm.EX {
		t.Errorf("the lock is held in %v", l.Mode())
	}
}

// A lock that the next lock manager would restore must not be granted to others.
func TestUnlockThatCannotBeSaved(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	l := lock(t, a, "r", dlm.EX, dlm.Persistent("lvm"))
	inTheWay := filepath.Join(filepath.Dir(c.Socket(1)), "n1", "jobs.json.new")
	if err := os.Mkdir(inTheWay, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := l.Unlock(t.Context()); err == nil {
		t.Error("the unlock was not written down, and is done")
	}
	if _, err := b.Lock(t.Context(), "r", dlm.EX, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
		t.Errorf("another node gets the lock: %v", err)
	}

	if err := os.Remove(inTheWay); err != nil {
		t.Fatal(err)
	}
	if err := l.Unlock(t.Context()); err != nil {
		t.Error(err)
	}
	lock(t, b, "r", dlm.EX)
	c.Stop(1)
	c.Start(1)
	_, a = open(t, c, 1, "jobs")
	if _, err := a.Lock(t.Context(), "r", dlm.PR, dlm.Persistent("lvm"), dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
		t.Errorf("the lock that was given back has come back: %v", err)
	}
}

// A lock keeps its mode if its upgrade cannot be saved.
func TestConversionThatCannotBeSaved(t *testing.T) {
	c := dlmtest.New(t, 2)
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	held := func(name string, is func(dlm.Holder) bool) {
		t.Helper()
		testwait.Until(t, name+" has the expected holder", 30*time.Second, func() (bool, string) {
			all, err := b.Holders(t.Context(), name)
			if err != nil {
				t.Fatalf("list the holders of %s: %v", name, err)
			}
			return slices.ContainsFunc(all, is), fmt.Sprintf("%+v", all)
		})
	}
	for _, name := range []string{"r1", "r2", "r3", "r4"} { // each node masters some of them
		l := lock(t, a, name, dlm.PR, dlm.Persistent("lvm"))
		other := lock(t, b, name, dlm.PR)
		converted := make(chan error, 1)
		go func() { converted <- l.Convert(t.Context(), dlm.EX) }()
		held(name, func(h dlm.Holder) bool { return h.Wants == dlm.EX })

		inTheWay := filepath.Join(filepath.Dir(c.Socket(1)), "n1", "jobs.json.new")
		if err := os.Mkdir(inTheWay, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := other.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-converted; err == nil || l.Mode() != dlm.PR {
			t.Errorf("a conversion that was not written down: %v, held in %v", err, l.Mode())
		}
		if _, err := b.Lock(t.Context(), name, dlm.EX, dlm.NoQueue()); !errors.Is(err, dlm.ErrWouldWait) {
			t.Errorf("another node gets the lock: %v", err)
		}
		held(name, func(h dlm.Holder) bool { return h.Node == "n1" && h.Held == dlm.PR && h.Wants == dlm.None })
		lock(t, b, name, dlm.PR)
		if err := os.Remove(inTheWay); err != nil {
			t.Fatal(err)
		}
	}
}

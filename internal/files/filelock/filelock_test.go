package filelock

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func openTwice(t *testing.T) (a, b *os.File) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "lock")
	a, errA := os.Create(path)
	b, errB := os.Create(path)
	if err := errors.Join(errA, errB); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return a, b
}

// Earlier releases make these system calls on the same files.
func TestLocksKeepTheirKind(t *testing.T) {
	a, b := openTwice(t)
	if err := unix.Flock(int(a.Fd()), unix.LOCK_SH); err != nil {
		t.Fatal(err)
	}
	if err := Try(b, Exclusive); !errors.Is(err, ErrHeld) {
		t.Errorf("an exclusive lock next to flock(LOCK_SH): %v", err)
	}
	if err := errors.Join(Try(b, Shared), Unlock(a), Lock(b, Exclusive)); err != nil {
		t.Error(err)
	}

	if err := unix.FcntlFlock(a.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: 5, Len: 1}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		r    Range
		m    Mode
		want bool
	}{{Range{}, Exclusive, true}, {Range{5, 1}, Exclusive, true}, {Range{5, 1}, Shared, false}, {Range{6, 0}, Exclusive, false}} {
		if got, err := c.r.Conflicts(b, c.m); got != c.want || err != nil {
			t.Errorf("%+v: Conflicts = %v, %v", c, got, err)
		}
		if err := c.r.Try(b, c.m); errors.Is(err, ErrHeld) != c.want {
			t.Errorf("%+v: Try = %v", c, err)
		}
	}
}

func TestAwaitEndsWithTheContext(t *testing.T) {
	a, _ := openTwice(t)
	if err := Try(a, Exclusive); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := Await(ctx, a.Name(), Shared, time.Millisecond); !errors.Is(err, ErrHeld) || ctx.Err() == nil {
		t.Errorf("%v, with the context's error %v", err, ctx.Err())
	}
}

func TestHoldersMayRemoveTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	var holders atomic.Int32
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 2000 {
				f, err := Open(path, Exclusive)
				if errors.Is(err, ErrHeld) {
					continue
				}
				if err != nil || holders.Add(1) != 1 {
					t.Errorf("%d holders: %v", holders.Load(), err)
					return
				}
				holders.Add(-1)
				if err := errors.Join(os.Remove(path), f.Close()); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

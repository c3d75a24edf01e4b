package locks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// An exclusive lock has only one holder, even though each holder removes the lock file on release.
func TestExclusive(t *testing.T) {
	t.Parallel()
	f := Files{Dir: t.TempDir()}
	var in atomic.Int32
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 20 {
				l, err := f.Lock(t.Context(), Resource{Group: "vg0"}, Exclusive)
				if err != nil {
					t.Error(err)
					return
				}
				if n := in.Add(1); n != 1 {
					t.Errorf("%d holders", n)
				}
				in.Add(-1)
				if err := l.Unlock(0); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if l, err := os.ReadDir(f.Dir); err != nil || len(l) != 0 {
		t.Errorf("left over: %v, %v", l, err)
	}
}

func TestModes(t *testing.T) {
	t.Parallel()
	f := Files{Dir: t.TempDir()}
	r := Resource{Group: "vg0"}
	a, err := f.Lock(t.Context(), r, Shared)
	if err != nil {
		t.Fatal(err)
	}
	b, err := f.Lock(t.Context(), r, Shared)
	if err != nil {
		t.Fatal("a second reader:", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Millisecond)
	defer cancel()
	if _, err := f.Lock(ctx, r, Exclusive); !errors.Is(err, ErrHeld) {
		t.Error("a writer beside readers:", err)
	}
	if err := errors.Join(a.Unlock(0), b.Unlock(0)); err != nil {
		t.Error(err)
	}
	v := Resource{Group: "vg0", Volume: "x"}
	a, err = f.Lock(t.Context(), v, Exclusive)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Lock(t.Context(), v, Exclusive)
	if !errors.Is(err, ErrHeld) || !strings.Contains(err.Error(), fmt.Sprint("process ", os.Getpid())) {
		t.Error("a volume that is in use is refused at once:", err)
	}
	if err := a.Unlock(0); err != nil {
		t.Error(err)
	}
}

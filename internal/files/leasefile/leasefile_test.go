package leasefile

import (
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A reader must always see a lease during a renewal, because a service supervisor that sees none
// kills its service.
func TestARenewalLeavesNoGap(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lease")
	open := func() *Lease {
		l, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	writer, reader := open(), open()
	writer.Set(7, 1)
	var over atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer over.Store(true)
	wg.Go(func() {
		for end := env.Boot(1); !over.Load(); end++ {
			writer.Set(7, end)
		}
	})
	for began := time.Now(); time.Since(began) < 300*time.Millisecond; {
		if reader.End(7) == 0 {
			t.Fatal("there is no lease while it is renewed")
		}
	}
}

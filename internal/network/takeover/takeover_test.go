package takeover_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/takeover"
)

const limit = 10 * time.Millisecond

func TestOnlyALongCallLosesTheRole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g takeover.Guard
		var readers atomic.Int32
		g.Init(limit, func() func() { return func() { readers.Add(1) } })
		defer g.Stop()
		for range 100 {
			if !g.Run(func() { time.Sleep(limit * 9 / 10) }) {
				t.Fatal("a short call lost the role")
			}
		}
		time.Sleep(10 * limit)
		if g.Run(func() { time.Sleep(5 * limit) }) || readers.Load() != 1 {
			t.Fatalf("a long call kept the role, or started %d readers", readers.Load())
		}
	})
}

// The old reader returns while the new one is in a call of its own, which must still be watched.
func TestSecondTakeover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g takeover.Guard
		var readers atomic.Int32
		second := make(chan bool)
		g.Init(limit, func() func() {
			if readers.Add(1) > 1 {
				return func() {}
			}
			return func() { second <- g.Run(func() { time.Sleep(5 * limit) }) }
		})
		defer g.Stop()
		first := g.Run(func() { time.Sleep(limit * 3 / 2) })
		if !g.Busy() {
			t.Error("the old reader has ended the call of the new reader")
		}
		if second := <-second; first || second || readers.Load() != 2 {
			t.Errorf("the readers kept their roles: %v, %v, with %d takeovers", first, second, readers.Load())
		}
	})
}

package nas

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

func TestOnlyOlderDataStopsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, stopped := nashost.Instance(t.TempDir()), make(chan bool, 1)
		go func() { stopped <- awaitOlderData(t.Context(), in, "a.0.3") }()
		for _, step := range []struct {
			what, generation string
			stops            bool
		}{
			{"a change of the shares", "a.0.3", false},
			{"an edit of the volume", "b.0.0", false},
			{"the reversal of that edit", "a.0.3", false},
			{"a promotion that has lost writes", "a.0.7", true},
		} {
			must(t, in.Write(nashost.ConfigFile, nasconf.Config{Generation: step.generation}))
			time.Sleep(2 * pollInterval)
			synctest.Wait()
			if got := len(stopped) > 0 && <-stopped; got != step.stops {
				t.Fatalf("after %s, the server stops: %t", step.what, got)
			}
		}
	})
}

//go:build bench

package dlm

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/test/bench/dlm/rounds"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// newOurs starts three nodes with default settings and opens a lockspace on each. Node 1 is the
// master of the locks that the clients on node 2 take. The clients of the hot lock run on all
// nodes.
func newOurs(t *testing.T) func(run) rounds.Result {
	t.Helper()
	c := cluster.New(t, 3).Up()
	ctx := t.Context()
	var spaces []*dlm.Space
	for _, n := range c.Nodes {
		k, err := dlm.Open(ctx, filepath.Join(n.Run, dlm.SocketName))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = k.Close() })
		s, err := k.Space(ctx, "bench")
		if err != nil {
			t.Fatal(err)
		}
		spaces = append(spaces, s)
	}

	mastered := 0
	return func(r run) rounds.Result {
		for ; mastered < r.Clients; mastered++ {
			if _, err := spaces[0].Lock(ctx, fmt.Sprint("lock ", mastered), dlm.NL); err != nil {
				t.Fatal(err)
			}
		}
		res, err := rounds.Run(ctx, r.Clients, r.For, func(ctx context.Context, i int) error {
			s, name := spaces[1], fmt.Sprint("lock ", i)
			if r.Hot {
				s, name = spaces[i%3], "hot"
			}
			l, err := s.Lock(ctx, name, dlm.EX)
			if err != nil {
				return err
			}
			return l.Unlock(ctx)
		})
		if err != nil {
			t.Fatal(err)
		}
		return res
	}
}

// memory returns the bytes used per lock when there are n locks, one per resource, with names like
// those of gfs2.
func memory(t *testing.T, n int) float64 {
	t.Helper()
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := heap()
	s := core.New(core.Config{Node: 1})
	if err := s.Start(1, []core.Member{{ID: 1}}); err != nil {
		t.Fatal(err)
	}
	name := make([]byte, 0, 24)
	for i := range n {
		name = fmt.Appendf(name[:0], "%8x%16x", i%5, i)
		if _, err := s.Lock(core.Request{Name: name, Mode: core.PR, Notify: true}); err != nil {
			t.Fatal(err)
		}
		s.Clear()
	}
	per := float64(heap()-before) / float64(n)
	runtime.KeepAlive(s)
	return per
}

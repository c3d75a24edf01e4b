package dlm_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
)

// BenchmarkRemote locks and unlocks resources that another node masters. The concurrent users are
// separate connections, or goroutines that share a connection.
func BenchmarkRemote(b *testing.B) {
	for _, k := range []struct{ programs, clients int }{{1, 1}, {1, 256}, {16, 16}, {256, 256}} {
		b.Run(fmt.Sprintf("%d in %d", k.clients, k.programs), func(b *testing.B) {
			c := dlmtest.New(b, 2)
			_, master := open(b, c, 1, "jobs")
			var spaces []*dlm.Space
			for i := range k.clients {
				lock(b, master, fmt.Sprint("r", i), dlm.NL)
				if i < k.programs {
					_, s := open(b, c, 2, "jobs")
					spaces = append(spaces, s)
				}
			}

			b.ReportAllocs()
			b.ResetTimer()
			var wg sync.WaitGroup
			for i := range k.clients {
				s, name := spaces[i%k.programs], fmt.Sprint("r", i)
				wg.Go(func() {
					for range b.N/k.clients + 1 {
						l, err := s.Lock(b.Context(), name, dlm.EX)
						if err == nil {
							err = l.Unlock(b.Context())
						}
						if err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			wg.Wait()
		})
	}
}

// BenchmarkHot measures clients on three nodes that contend for one lock.
func BenchmarkHot(b *testing.B) {
	const clients = 8
	c := dlmtest.New(b, 3)
	var spaces []*dlm.Space
	for i := range 3 {
		_, s := open(b, c, i+1, "jobs")
		spaces = append(spaces, s)
	}
	b.ResetTimer()
	var wg sync.WaitGroup
	for i := range clients {
		s := spaces[i%3]
		wg.Go(func() {
			for range b.N/clients + 1 {
				l, err := s.Lock(b.Context(), "hot", dlm.EX)
				if err == nil {
					err = l.Unlock(b.Context())
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

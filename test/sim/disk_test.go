package sim

import (
	"fmt"
	"math/rand/v2"
	"testing"

	worker "github.com/blockhouse-san/blockhouse/node/worker/storage"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// disk simulates a disk that moves from host to host, on a target whose worker sees only some of
// the records and whose commands may hang. It returns a violation if a host is admitted while
// another host's write is in flight.
func disk(seed uint64) string {
	const volume, iqn = "v", "iqn.2026-11.x:disk"
	rng := rand.New(rand.NewPCG(seed, 1))
	holders := [][]string{nil, {"a"}, {"b"}, {"c"}}
	var want, in []string
	reach, writing := worker.AccessList{}, map[string]int{}

	for step := range 300 {
		if rng.IntN(4) == 0 {
			want = holders[rng.IntN(len(holders))]
		}
		if rng.IntN(3) == 0 {
			// A host can write as soon as the target admits it. The target then completes the
			// writes that other hosts have in flight.
			in, _ = reach.HandOver(volume, iqn, want)
			for host, left := range writing {
				if left > 0 && len(in) > 0 && in[0] != host {
					return fmt.Sprintf("step %d: %s is let in, and a write of %s is in flight", step, in[0], host)
				}
			}
			clear(writing)
			reach = worker.AccessOf(&target.Config{Targets: []target.Target{{IQN: iqn, ACL: target.ACL{Names: in},
				LUNs: []target.LUN{{Number: scsi.LUN(1), Volume: volume}}}}})
		}
		for _, host := range in {
			writing[host] = rng.IntN(5)
		}
	}
	if now, all := reach.HandOver(volume, iqn, in); !all || len(now) != len(in) {
		return "who is in is not let in again"
	}
	return ""
}

func TestDiskGoesFromHostToHost(t *testing.T) {
	t.Parallel()
	for seed := range uint64(200) {
		if bad := disk(seed); bad != "" {
			t.Fatalf("seed %d: %s", seed, bad)
		}
	}
}

package storage

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Disk commands of version 1 produce the same results as in release 4e3ede85. The digest comes from
// running this test in that release.
func TestDiskCommandsOfVersion1AreFrozen(t *testing.T) {
	t.Parallel()
	const want = "c6b71d0670de613a1a6bdbe68c2f10c1730abc4904a503986256e45a7d1ef944"
	l, fenced := diskLab(t)
	r, sum := rand.New(rand.NewPCG(1, 1)), sha256.New()
	processes := []string{"", "", "", "p1", "p2"}
	for range 20000 {
		l.index++
		host := fmt.Sprint("h", r.IntN(3))
		var err error
		switch n := r.IntN(12); {
		case n < 6:
			c := attachOf(host)
			c.Member, c.Shared, c.GFS2, c.InUse = r.IntN(4) > 0, r.IntN(2) == 0, r.IntN(10) == 0, r.IntN(3) == 0
			c.Process, c.After = processes[r.IntN(5)], processes[r.IntN(5)]
			c.Initiator += []string{"", "", "", "x"}[r.IntN(4)]
			if d := l.vol().Disk; d != nil {
				c.Grant = []uint64{0, d.Grant, d.Grant, d.Grant - 1}[r.IntN(4)]
			}
			_, err = l.Apply(l.index, &c)
		case n < 9:
			_, err = l.Apply(l.index, &DiskDetach{Volume: volID, Host: host, Process: processes[r.IntN(5)]})
		case n < 10:
			l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeRemoved, Node: host})
		default:
			if fenced[host] = r.IntN(3) == 0; fenced[host] {
				l.NodeChanged(l.index, fsm.NodeEvent{What: fsm.NodeFenced, Node: host})
			}
		}
		state := []any{err == nil, l.vol().Disk, l.vol().Changed, l.s.Targets, l.s.Accounts}
		if err := json.NewEncoder(sum).Encode(state); err != nil {
			t.Fatal(err)
		}
	}
	if got := fmt.Sprintf("%x", sum.Sum(nil)); got != want {
		t.Errorf("the digest of all states is %s, want %s", got, want)
	}
}

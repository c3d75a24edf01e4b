package faults

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestPauses pauses and resumes processes and whole machines.
func TestPauses(t *testing.T) {
	t.Parallel()
	f := newField(t, 3).up()

	// In the known failure, a virtual machine that was not scheduled for 7 s made corosync unstable
	// and increased its memory usage.
	f.row(t, "Stopped7s", func(t *testing.T) {
		roles := []struct {
			what string
			node func() *cluster.Node
			part []ipc.Kind
			// evict is set if the node may be evicted, which requires that its control process is
			// paused. A node with a paused worker still renews its lease.
			evict bool
		}{
			{"the leader's machine", f.Leader, nil, true},
			{"a member's machine", f.member, nil, true},
			{"a storage worker", f.member, []ipc.Kind{ipc.Storage}, false},
			{"the leader's locks worker", f.Leader, []ipc.Kind{ipc.Locks}, false},
		}
		for i := range repetitions(t, 1, len(roles)) {
			r := roles[i%len(roles)]
			f.healthy(60 * time.Second)
			n := r.node()
			rest := f.others(n)
			before, size := len(f.history(rest[0], "evict")), rss(t, n)
			thaw := f.freeze(n, r.part...)
			time.Sleep(7 * time.Second)
			f.decides(t, rest[0], settle*busy)
			thaw()
			f.healthy(60 * time.Second)
			for _, e := range f.history(f.Leader(), "evict")[before:] {
				if e.Node != n.Name || !r.evict {
					t.Errorf("%s was paused, and %s was evicted: %s", r.what, e.Node, e.Reason)
				}
			}
			for _, x := range f.Nodes {
				if now := rss(t, x); now > 2*size+100 {
					t.Errorf("%s uses %d MiB after %s was paused, %d MiB before", x.Name, now, r.what, size)
				}
			}
			t.Logf("%s was paused for 7 s: %d evictions, %d MiB before and %d MiB after", r.what,
				len(f.history(f.Leader(), "evict"))-before, size, rss(t, n))
		}
	})

	// A node that joins slowly is a member as soon as it is admitted. Other cluster stacks have
	// fenced such a node before it sent its first message.
	f.row(t, "SlowJoin", func(t *testing.T) {
		n := f.member()
		f.leave(n)
		pulse, done := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			pid := []int{n.Proc().PID()}
			for pulse.Err() == nil {
				signal(pid, stop)
				time.Sleep(150 * time.Millisecond)
				signal(pid, cont)
				time.Sleep(50 * time.Millisecond)
			}
		}()
		n.Join(f.others(n)[0])
		time.Sleep(2 * time.Second)
		done()
		<-stopped
		f.healthy(60 * time.Second)
		f.onlyEvicted(t, f.Leader())
	})

	// Every command must time out, even if the daemon does not respond.
	f.row(t, "CommandsHaveDeadlines", func(t *testing.T) {
		n := f.member()
		thaw := f.freeze(n, ipc.Kind("none"))
		signal([]int{n.Proc().PID()}, stop)
		defer thaw()
		f.broke("control", func() { signal([]int{n.Proc().PID()}, cont) })
		for _, c := range strings.Split(`status
status --check
node list
quorum show
fence list
fence history
fence run n1 --confirm n1
volume list
lun list
target list
session list
portal list
reservation list
token create
leave --yes`, "\n") {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			out, code, took := f.cli(ctx, n, append([]string{"--timeout", "200ms"}, strings.Fields(c)...)...)
			cancel()
			if code != 6 && code != 8 || took > 10*time.Second {
				t.Errorf("%s: status %d after %v: %s", c, code, took, out)
			}
		}
	})
}

package netcheck

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// TestLockPorts checks that hosts probe the lock ports only of hosts with which they share a
// lockspace.
func TestLockPorts(t *testing.T) {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4", "n5")
	ports := func(node string) (out string) {
		h.Cluster().Read(func(v machines.View) {
			for _, p := range lockPorts(v, node) {
				out += fmt.Sprintf("%s %s %s; ", p.Node, p.What, p.Address)
			}
		})
		return out
	}
	for _, n := range []string{"n1", "n2", "n3"} {
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: "fs"}})
		var seq uint64
		var in []string
		h.Cluster().Read(func(v machines.View) {
			sp := v.Locks.State().Spaces["fs"]
			seq, in = sp.Seq, sp.Members()
		})
		if n == "n3" && ports("n1") != "" {
			t.Errorf("while the lockspace stands still, n1 looks at %s", ports("n1"))
		}
		for _, x := range in {
			localnodetest.Must(t, h.Raft,
				lockspace.Stopped{Member: lockspace.Member{Node: x, Incarnation: 1, Space: "fs"}, Seq: seq})
		}
		if n == "n1" && ports("n1") != "" {
			t.Errorf("alone in its lockspace, n1 looks at %s", ports("n1"))
		}
	}
	for _, n := range []string{"n4", "n5"} { // a lockspace of clusterd's own lock manager, not the kernel's
		m := lockspace.Member{Node: n, Incarnation: 1, Space: lockspace.Own("jobs")}
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: m})
		if n == "n5" {
			m.Node = "n4"
			localnodetest.Must(t, h.Raft, lockspace.Stopped{Member: m, Seq: 5})
		}
	}
	for node, want := range map[string]string{
		"n1": "n2 dlm n2:21064; n2 locks n2:7425; n3 dlm n3:21064; ",
		"n3": "n1 dlm n1:21064; n1 locks n1:7425; n2 dlm n2:21064; ",
		"n4": "n5 locks n5:7425; ",
	} {
		if got := ports(node); got != want {
			t.Errorf("%s looks at %q, want %q", node, got, want)
		}
	}
}

// The tables are /proc/net/tcp and tcp6 of an x86 machine.
func TestKernelLocksLinked(t *testing.T) {
	t.Parallel()
	const head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
	for name, c := range map[string]struct {
		line string
		want bool
	}{
		"we connected":       {"   0: 0100000A:C350 0200000A:5248 01 00000000:00000000 00:00000000 00000000     0        0 0 1", true},
		"it connected":       {"   0: 0100000A:5248 0200000A:C350 01 00000000:00000000 00:00000000 00000000     0        0 0 1", true},
		"it does not answer": {"   0: 0100000A:C350 0200000A:5248 02 00000000:00000000 00:00000000 00000000     0        0 0 1", false},
		"another one's":      {"   0: 0100000A:C350 0300000A:5248 01 00000000:00000000 00:00000000 00000000     0        0 0 1", false},
		"another port":       {"   0: 0100000A:C350 0200000A:0CBC 01 00000000:00000000 00:00000000 00000000     0        0 0 1", false},
		"IPv4 in IPv6": {"   0: 0000000000000000FFFF00000100000A:C350 0000000000000000FFFF00000200000A:5248 " +
			"01 0:0 0:0 0 0 0 0", true},
		"IPv6": {"   0: B80D0120000000000000000001000000:C350 B80D0120000000000000000002000000:5248 " +
			"01 0:0 0:0 0 0 0 0", true},
		"something is damaged": {"   0: xx 0200000A 01", false},
	} {
		peer := []netip.Addr{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("2001:db8::2")}
		if got := linked(head+c.line+"\n", peer); got != c.want {
			t.Errorf("%s: linked is %v", name, got)
		}
	}
}

package dlmc

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

type fake struct{ acked chan string }

func (fake) Status() Status {
	return Status{ID: 1, Quorate: true, View: 7,
		Members: []Member{{ID: 1, Member: true}, {ID: 2, Member: true}, {ID: 3, Fencing: true}}}
}

func (fake) Lockspaces() []Lockspace {
	two := []Node{{ID: 1, Started: true, Added: 3}, {ID: 2, Started: true, Added: 4}}
	return []Lockspace{
		{Name: "fs1", ID: 0x2df2d2e9, Done: &Change{Seq: 4, Members: 2, Joined: 1, Nodes: two}},
		{Name: "fs2", ID: 5, Flags: Stopped,
			Done: &Change{Seq: 4, Members: 3, Joined: 1, Nodes: append(two, Node{ID: 3, Started: true, Added: 4})},
			Next: &Change{Seq: 9, Members: 2, Removed: 1, Failed: 1, Wait: WaitFencing,
				Nodes: append(two, Node{ID: 3, Removed: 9, Failed: true})}},
	}
}

func (fake) Plocks(space string) string { return "0-9 WR 2/100/1 of " + space + "\n" }
func (fake) Log() string                { return strings.Repeat("x", 2*maxDump) + "the end\n" }
func (f fake) FenceAck(node string)     { f.acked <- node }

// Debian's unmodified dlm_tool understands all replies.
func TestStockTool(t *testing.T) {
	testproc.Need(t, "dlm_tool")
	tool, err := testproc.Find("dlm_tool")
	if err != nil {
		t.Fatal(err)
	}
	f := fake{acked: make(chan string, 1)}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Serve(ctx, f) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	ask := func(args ...string) string {
		t.Helper()
		var out []byte
		var err error
		for range 1500 { // until the server listens
			if out, err = exec.CommandContext(ctx, tool, args...).CombinedOutput(); err == nil && len(out) > 0 {
				return string(out)
			}
			time.Sleep(20 * time.Millisecond)
		}
		t.Fatalf("dlm_tool %v: %v\n%s", args, err, out)
		return ""
	}
	const want = `dlm lockspaces
name          fs1
id            0x2df2d2e9
flags         0x00000000 
change        member 2 joined 1 remove 0 failed 0 seq 4,4
members       1 2 
all nodes
nodeid 1 member 1 failed 0 start 1 seq_add 3 seq_rem 0 check none
nodeid 2 member 1 failed 0 start 1 seq_add 4 seq_rem 0 check none

name          fs2
id            0x00000005
flags         0x00000004 kern_stop
change        member 3 joined 1 remove 0 failed 0 seq 4,4
members       1 2 3 
new change    member 2 joined 0 remove 1 failed 1 seq 9,9
new status    wait fencing
new members   1 2 
all nodes
nodeid 1 member 1 failed 0 start 1 seq_add 3 seq_rem 0 check none
nodeid 2 member 1 failed 0 start 1 seq_add 4 seq_rem 0 check none
nodeid 3 member 0 failed 3 start 0 seq_add 0 seq_rem 9 check fence 0

`
	if diff := cmp.Diff(want, ask("ls", "-n")); diff != "" {
		t.Errorf("ls -n (-want +got):\n%s", diff)
	}
	st := ask("status")
	for _, l := range []string{"cluster nodeid 1 quorate 1 ring seq 7 7\n", "node 2 M ", "node 3 X ", "fence 3 "} {
		if !strings.Contains(st, l) {
			t.Errorf("status lacks %q:\n%s", l, st)
		}
	}
	if got := ask("plocks", "fs1"); got != "0-9 WR 2/100/1 of fs1\n" {
		t.Errorf("plocks: %q", got)
	}
	if got := ask("dump"); !strings.HasSuffix(strings.TrimSpace(got), "the end") || len(got) < maxDump/2 {
		t.Errorf("dump of %d bytes", len(got))
	}
	if out, err := exec.CommandContext(ctx, tool, "fence_ack", "3").CombinedOutput(); err != nil {
		t.Fatalf("fence_ack: %v\n%s", err, out)
	}
	select {
	case n := <-f.acked:
		if n != "3" {
			t.Errorf("fence_ack of %q", n)
		}
	case <-time.After(time.Minute):
		t.Error("fence_ack did not arrive")
	}
}

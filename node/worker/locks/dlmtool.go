package locks

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/dlm/plock"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// dlmTool supplies the data that dlm_tool shows for this worker.
type dlmTool struct{ d *driver }

func idOf(r *members.Record) int {
	if r == nil {
		return 0
	}
	return r.Index
}

// members returns the membership from the latest state.
func (w *worker) members() *members.State {
	s, _ := w.latest()
	var ms members.State
	_ = json.Unmarshal(s.Members, &ms) // the driver has already logged any error
	return &ms
}

// Status implements dlmc.Source.
func (t dlmTool) Status() dlmc.Status {
	s, left := t.d.w.latest()
	ms := t.d.w.members()
	out := dlmc.Status{ID: s.Index, Quorate: left > 0, View: ms.View}
	for _, r := range ms.List() {
		if r.Active() || r.Status == members.Evicted {
			out.Members = append(out.Members,
				dlmc.Member{ID: r.Index, Member: r.Active(), Fencing: r.Status == members.Evicted})
		}
	}
	return out
}

// Lockspaces implements dlmc.Source.
func (t dlmTool) Lockspaces() []dlmc.Lockspace {
	s, _ := t.d.w.latest()
	var ls lockspace.State
	_ = json.Unmarshal(s.Lockspaces, &ls)
	t.d.w.mu.Lock()
	here := t.d.w.detail.Spaces
	t.d.w.mu.Unlock()
	open := slices.ContainsFunc(t.Status().Members, func(m dlmc.Member) bool { return m.Fencing })
	var out []dlmc.Lockspace
	for _, name := range ls.Names() {
		l, ok := here[name]
		if !ok {
			continue
		}
		sp := ls.Spaces[name]
		x := dlmc.Lockspace{Name: name, ID: sp.ID}
		for flag, on := range map[uint32]bool{dlmc.Joining: l.Joining, dlmc.Leaving: l.Leaving, dlmc.Stopped: l.Halted} {
			if on {
				x.Flags |= flag
			}
		}
		if l.Seq != 0 {
			x.Done = &dlmc.Change{Seq: l.Seq}
			for id, joined := range l.Members {
				x.Done.Nodes = append(x.Done.Nodes, dlmc.Node{ID: id, Added: joined, Started: true})
				if joined == l.Seq {
					x.Done.Joined++
				}
			}
		}
		if sp.Seq != l.Seq {
			x.Next = change(sp, open)
		}
		for _, c := range []*dlmc.Change{x.Done, x.Next} {
			if c != nil {
				slices.SortFunc(c.Nodes, func(a, b dlmc.Node) int { return cmp.Compare(a.ID, b.ID) })
				c.Members = len(c.Nodes) - c.Removed
			}
		}
		out = append(out, x)
	}
	return out
}

// change returns the latest change of a lockspace in the form that dlm_tool expects.
func change(sp *lockspace.Space, open bool) *dlmc.Change {
	c := &dlmc.Change{Seq: sp.Seq}
	waits := 0
	for _, n := range sp.Nodes {
		c.Nodes = append(c.Nodes, dlmc.Node{ID: n.ID, Added: n.Joined, Started: n.Stopped >= sp.Seq})
		if n.Joined == sp.Seq {
			c.Joined++
		}
		if n.Stopped < sp.Seq {
			waits++
		}
	}
	for _, g := range sp.Gone {
		if g.Seq == sp.Seq {
			c.Nodes = append(c.Nodes, dlmc.Node{ID: g.ID, Removed: g.Seq, Failed: g.Failed})
			c.Removed++
			if g.Failed {
				c.Failed++
			}
		}
	}
	switch {
	case open:
		c.Wait = dlmc.WaitFencing
	case waits > 0:
		c.Wait, c.Messages = waits, true
	}
	return c
}

// Plocks implements dlmc.Source. It uses the output format of dlm_controld.
func (t dlmTool) Plocks(space string) string {
	s, _ := t.d.w.latest()
	var ls lockspace.State
	_ = json.Unmarshal(s.Lockspaces, &ls)
	sp := ls.Spaces[space]
	if sp == nil {
		return ""
	}
	locks, waits := t.d.plocks.List(sp.ID)
	var b strings.Builder
	for _, l := range []struct {
		list []plock.Info
		end  string
	}{{locks, ""}, {waits, " WAITING"}} {
		for _, i := range l.list {
			mode := "RD"
			if i.Ex {
				mode = "WR"
			}
			fmt.Fprintf(&b, "%d %s %d-%d nodeid %d pid %d owner %x rown 0%s\n",
				i.Inode, mode, i.Start, i.End, i.Node, i.PID, i.Owner, l.end)
		}
	}
	return b.String()
}

// Log implements dlmc.Source.
func (t dlmTool) Log() string { return t.d.notes.text() }

// FenceAck implements dlmc.Source.
func (t dlmTool) FenceAck(node string) {
	s, _ := t.d.w.latest()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, err := t.d.srv.Request(ctx, ipc.LocksFenceAck, ipc.LockspaceRequest{Incarnation: s.Incarnation, Why: node})
	t.d.note("dlm_tool fence_ack %s: %v", node, err)
}

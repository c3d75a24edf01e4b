//nolint:staticcheck // what is deprecated is what is tested here
package machines

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// first stands in for the neighboring sub-machines of a program that was written against the first
// release. It has only the methods that the interfaces of that release required.
type first struct {
	heard  []string
	spaces []string
	copies []string
}

func (f *first) say(what, node string) { f.heard = append(f.heard, strings.TrimSpace(what+" "+node)) }

func (f *first) Open(_ uint64, v members.Victim)                  { f.say("open", v.Node) }
func (*first) Pending(string) (bool, int)                         { return false, 0 }
func (*first) HeldBy(string) string                               { return "" }
func (*first) Admitted(uint64, string, uint64, time.Time, string) {}
func (f *first) Removed(node string)                              { f.say("removed", node) }
func (f *first) NodeUsers(string) []string                        { return f.copies }
func (f *first) Purge(_ uint64, initiators []string)              { f.say("purge", initiators[0]) }
func (f *first) NodeLost(_ uint64, node string)                   { f.say("lost", node) }
func (f *first) Of(string) []string                               { return f.spaces }
func (f *first) MarkFenced(_ uint64, node string, _ uint64)       { f.say("fenced", node) }
func (f *first) NodeDead(node string, _ uint64)                   { f.say("dead", node) }
func (f *first) FenceClosed(uint64)                               { f.say("closed", "") }
func (f *first) want(t *testing.T, heard ...string) {
	t.Helper()
	if !slices.Equal(f.heard, heard) {
		t.Errorf("heard %q, want %q", f.heard, heard)
	}
	f.heard = nil
}

// TestNeighborsOfTheFirstRelease checks that implementations of the first release's interfaces
// still compile and receive the same calls.
func TestNeighborsOfTheFirstRelease(t *testing.T) {
	t.Parallel()
	own := &first{spaces: []string{"gfs"}, copies: []string{"v1"}}
	me := members.New(own)
	me.Bind(own, settings.New(me), own, own)
	log := newScript(t)
	log.twoNodes(me)

	log.refused(me, members.Leave{Node: "n2", Incarnation: 1}, "is a member of the lockspaces [gfs]")
	log.must(me, members.Evict{Now: log.now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent", By: "n1"})
	own.want(t, "open n2", "lost n2")

	me.MarkFenced(99, "n2", 1)
	own.want(t, "purge iqn.2026-01.test:n2")

	log.refused(me, members.Remove{Node: "n2"}, "holds replicas of the volumes [v1]")
	own.copies = nil
	log.must(me, members.Remove{Node: "n2"})
	own.want(t, "removed n2")
	if got := me.Sealed(); len(got) != 0 {
		t.Errorf("secrets %v", got)
	}

	fe := fencing.New()
	fe.Bind(own, own, own)
	fe.Open(1, members.Victim{Node: "n3", Incarnation: 1, Epoch: 7})
	log.must(fe, fencing.Fenced{Now: log.now, Node: "n3", Epoch: 7, Evidence: powerOff})
	own.want(t, "fenced n3", "dead n3", "closed")
}

// TestMachinesBoundAsInTheFirstRelease checks that our own sub-machines still work when they are
// connected as in the first release.
func TestMachinesBoundAsInTheFirstRelease(t *testing.T) {
	t.Parallel()
	fe := fencing.New()
	me := members.New(fe)
	st, se, re := storage.New(me), settings.New(me), pr.New()
	lo := lockspace.New(me, fe)
	fe.Bind(me, st, lo)
	me.Bind(st, se, re, lo)
	st.Bind(re)
	re.Bind(st)
	log := newScript(t)
	log.twoNodes(me)

	log.must(st, storage.WorkerSet{Node: "n2", Incarnation: 1, Control: 1, Seq: 1, Worker: "w"})
	if w := st.State().Alive()["n2"]; w != "w" {
		t.Errorf("worker %q lives on n2", w)
	}
	log.must(me, members.Evict{Now: log.now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent", By: "n1"})
	rec, _ := me.Get("n2")
	log.must(fe, fencing.Fenced{Now: log.now, Node: "n2", Epoch: rec.EvictEpoch, Evidence: powerOff})
	if rec, _ = me.Get("n2"); rec.Status != members.Fenced {
		t.Errorf("n2 is %s", rec.Status)
	}
	if w := st.State().Alive()["n2"]; w != "" {
		t.Errorf("worker %s lives on a machine without power", w)
	}
	log.must(me, members.Remove{Node: "n2"})
}

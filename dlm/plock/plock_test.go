package plock

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestAsLinux compares the lock table of one file with the Linux kernel's. Open files (OFD locks)
// represent the owners.
func TestAsLinux(t *testing.T) {
	t.Parallel()
	const owners, size = 4, 24
	path := filepath.Join(t.TempDir(), "f")
	var fs []*os.File
	for range owners {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		fs = append(fs, f)
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	var f file
	var granted, refused int
	for i := range 30000 {
		o := rnd.IntN(owners)
		start := uint64(rnd.IntN(size))
		r := Range{Start: start, End: start + uint64(rnd.IntN(8)), Ex: rnd.IntN(2) == 0, Owner: Owner{1, uint64(o)}}
		l := unix.Flock_t{Type: unix.F_RDLCK, Start: int64(r.Start), Len: int64(r.End - r.Start + 1)}
		if r.Ex {
			l.Type = unix.F_WRLCK
		}
		if rnd.IntN(20) == 0 { // to the end of the file
			r.End, l.Len = math.MaxInt64, 0
		}
		switch rnd.IntN(3) {
		case 0:
			l.Type = unix.F_UNLCK
			if err := unix.FcntlFlock(fs[o].Fd(), unix.F_OFD_SETLK, &l); err != nil {
				t.Fatal(err)
			}
			f = f.clear(r.Owner, r.Start, r.End)
		case 1:
			if err := unix.FcntlFlock(fs[o].Fd(), unix.F_OFD_GETLK, &l); err != nil {
				t.Fatal(err)
			}
			if free := l.Type == unix.F_UNLCK; free != (f.conflict(&r) == nil) {
				t.Fatalf("%d: %+v is free in Linux: %v; here %+v", i, r, free, f)
			}
		default:
			err := unix.FcntlFlock(fs[o].Fd(), unix.F_OFD_SETLK, &l)
			if (err == nil) != (f.conflict(&r) == nil) {
				t.Fatalf("%d: %+v: Linux says %v; here %+v", i, r, err, f)
			}
			if err == nil {
				f = f.set(r)
				granted++
			} else {
				refused++
			}
		}
	}
	if granted < 1000 || refused < 1000 {
		t.Errorf("%d granted, %d refused", granted, refused)
	}
}

func TestInfoMatchesKernelLayout(t *testing.T) {
	t.Parallel()
	i := Info{Op: OpGet, Ex: true, Wait: true, Close: true, PID: 1, Node: 2, Result: -11, Space: 4, Inode: 5, Start: 6,
		End: 7, Owner: 8}
	b := i.Append(nil)
	if got, err := ParseInfo(b); err != nil || got != i || len(b) != InfoLen {
		t.Errorf("%+v %v of %d bytes", got, err, len(b))
	}
	for _, bad := range [][]byte{nil, b[:63], append([]byte{2}, b[1:]...)} {
		if _, err := ParseInfo(bad); err == nil {
			t.Errorf("%x is taken", bad)
		}
	}
}

// cluster simulates nodes whose kernels hold the locks that they were granted, connected by streams
// that can break.
type cluster struct {
	rnd   *rand.Rand
	seq   uint64
	cores map[int32]*Core
	wire  map[[2]int32][]Message // in order
	have  map[int32]map[uint64]file
	asks  map[int32][]Info   // pending kernel requests
	log   map[int32][]Record // journals
	trace []string
	given int

	cancelled int
}

func (n *cluster) tell(id int32, i Info) {
	n.log[id] = append(n.log[id], Record{Asked, i})
	n.cores[id].Ask(i)
}

// replace restarts a node's process, which knows only what is in the journal.
func (n *cluster) replace(id int32) {
	c := NewCore(id)
	if n.rnd.IntN(2) == 0 {
		n.log[id] = n.cores[id].Records() // a compacted journal
	}
	for _, r := range n.log[id] {
		c.Restore(r)
	}
	n.cores[id] = c
	maps.DeleteFunc(n.wire, func(k [2]int32, _ []Message) bool { return k[0] == id || k[1] == id })
	c.Start(Epoch{Space: 1, Seq: n.seq, Nodes: slices.Sorted(maps.Keys(n.cores))})
	n.flush(id)
	for _, o := range slices.Sorted(maps.Keys(n.cores)) {
		if o != id {
			n.cores[o].Reconnected(id)
			n.flush(o)
		}
	}
}

func (n *cluster) flush(id int32) {
	for _, o := range n.cores[id].Take() {
		if o.To != 0 {
			k := [2]int32{id, o.To}
			n.wire[k] = append(n.wire[k], o.Message)
			continue
		}
		i := o.Message.Info
		n.log[id] = append(n.log[id], Record{Answered, i})
		// The kernel matches the answer to a waiting request by its fields, and other answers by
		// their order.
		at := slices.IndexFunc(n.asks[id], func(a Info) bool {
			if i.Wait {
				return a.Wait && a.Owner == i.Owner && a.Op == i.Op
			}
			return !a.Wait
		})
		if at < 0 || n.asks[id][at].Owner != i.Owner || n.asks[id][at].Op != i.Op {
			panic(fmt.Sprintf("an answer that nobody waits for: %+v", i))
		}
		n.asks[id] = slices.Delete(n.asks[id], at, at+1)
		if i.Op == OpCancel {
			n.interrupted(id, i)
		}
		if i.Op == OpLock && i.Result == 0 {
			n.have[id][i.Inode] = n.have[id][i.Inode].set(i.lock())
			n.given++
		}
		n.trace = append(n.trace, fmt.Sprintf("%d has the answer %+v", id, i))
	}
}

// interrupted checks the answer to a cancellation: either the lock will never be granted, or it
// already was.
func (n *cluster) interrupted(id int32, i Info) {
	lock := func(a Info) bool {
		a.Node = id
		return i.cancels(&a)
	}
	if waits := slices.ContainsFunc(n.asks[id], lock); waits != (i.Result == 0) {
		panic(fmt.Sprintf("cancel says %d, and the lock waits: %v", i.Result, waits))
	}
	n.asks[id] = slices.DeleteFunc(n.asks[id], lock)
	n.cancelled++
}

// conflict describes a pair of conflicting locks, or returns "".
func (n *cluster) conflict() string {
	all := map[uint64]file{}
	for _, id := range slices.Sorted(maps.Keys(n.cores)) {
		for inode, f := range n.have[id] {
			f = slices.Clone(f)
			// An owner that requests a read lock on a range that it holds for writing has given up
			// the write lock, although the answer may still be in flight.
			for _, a := range n.asks[id] {
				for _, r := range slices.Clone(f) {
					if a.Op == OpLock && !a.Ex && a.Inode == inode && a.Owner == r.Owner.ID && r.Ex &&
						r.overlaps(a.Start, a.End) {
						r.Ex, r.Start, r.End = false, max(r.Start, a.Start), min(r.End, a.End)
						f = f.set(r)
					}
				}
			}
			for _, r := range f {
				if o := all[inode].conflict(&r); o != nil {
					return fmt.Sprintf("inode %d: %+v and %+v", inode, *o, r)
				}
			}
			all[inode] = append(all[inode], f...)
		}
	}
	return ""
}

func (n *cluster) start() {
	n.seq++
	ids := slices.Sorted(maps.Keys(n.cores))
	for _, id := range ids {
		n.cores[id].Halt(1)
	}
	n.rnd.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	for _, id := range ids {
		n.cores[id].Start(Epoch{Space: 1, Seq: n.seq, Nodes: slices.Sorted(maps.Keys(n.cores))})
		n.flush(id)
		for range n.rnd.IntN(6) { // some nodes start earlier than others
			n.carry()
		}
	}
}

// carry delivers one message.
func (n *cluster) carry() bool {
	ks := slices.SortedFunc(maps.Keys(n.wire), func(a, b [2]int32) int { return int(a[0]-b[0])*100 + int(a[1]-b[1]) })
	ks = slices.DeleteFunc(ks, func(k [2]int32) bool { return len(n.wire[k]) == 0 })
	if len(ks) == 0 {
		return false
	}
	k := ks[n.rnd.IntN(len(ks))]
	m := n.wire[k][0]
	n.wire[k] = n.wire[k][1:]
	if c := n.cores[k[1]]; c != nil && n.cores[k[0]] != nil {
		c.Receive(k[0], m)
		n.flush(k[1])
	}
	return true
}

// Streams break, and nodes fail, join and restart their processes. No two owners may ever hold
// conflicting locks, and every request must eventually be answered.
func TestNoWrongGrant(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	given, cancelled := 0, 0
	for seed := range uint64(1500) {
		n := &cluster{rnd: rand.New(rand.NewPCG(seed, 7)), cores: map[int32]*Core{}, wire: map[[2]int32][]Message{},
			have: map[int32]map[uint64]file{}, asks: map[int32][]Info{}, log: map[int32][]Record{}}
		add := func(id int32) {
			n.cores[id], n.have[id], n.asks[id], n.log[id] = NewCore(id), map[uint64]file{}, nil, nil
		}
		for id := range int32(3) {
			add(id + 1)
		}
		n.start()
		for range 400 {
			ids := slices.Sorted(maps.Keys(n.cores))
			id := ids[n.rnd.IntN(len(ids))]
			switch x := n.rnd.IntN(100); {
			case x < 50:
				n.carry()
			case x < 90:
				n.ask(id)
			case x < 95: // a stream breaks
				to := ids[n.rnd.IntN(len(ids))]
				if to != id {
					delete(n.wire, [2]int32{id, to})
					delete(n.wire, [2]int32{to, id})
					n.cores[id].Reconnected(to)
					n.flush(id)
					n.cores[to].Reconnected(id)
					n.flush(to)
				}
			case x < 96:
				n.replace(id)
			case x < 98 && len(ids) > 1: // a node dies
				delete(n.cores, id)
				delete(n.have, id)
				maps.DeleteFunc(n.wire, func(k [2]int32, _ []Message) bool { return k[0] == id || k[1] == id })
				n.start()
			case len(ids) < 4:
				for i := int32(1); i < 5; i++ {
					if n.cores[i] == nil {
						add(i)
						n.start()
						break
					}
				}
			}
			if c := n.conflict(); c != "" {
				for _, l := range n.trace[max(0, len(n.trace)-30):] {
					t.Log(l)
				}
				t.Fatalf("seed %d: %s", seed, c)
			}
		}
		// Release all held locks until no request is waiting.
		for range 200 {
			for n.carry() {
			}
			left := 0
			for _, id := range slices.Sorted(maps.Keys(n.cores)) {
				left += len(n.asks[id])
				if len(n.asks[id]) > 0 && n.rnd.IntN(5) == 0 { // breaks deadlocks between two waiters
					n.kill(id, 0)
				}
				for o := range uint64(3) {
					if !slices.ContainsFunc(n.asks[id], func(a Info) bool { return a.Owner == o }) {
						n.unlock(id, o, uint64(n.rnd.IntN(2)), 0, math.MaxInt64)
					}
				}
			}
			if left == 0 {
				break
			}
		}
		for n.carry() {
		}
		for id, a := range n.asks {
			if n.cores[id] != nil && len(a) > 0 {
				t.Fatalf("seed %d: node %d waits for %+v", seed, id, a)
			}
		}
		given, cancelled = given+n.given, cancelled+n.cancelled
	}
	if given < 10000 || cancelled < 1000 {
		t.Errorf("only %d locks were given, %d cancelled", given, cancelled)
	}
	t.Logf("PROOF %d POSIX locks given on up to 4 nodes that die and come, over streams that are cut: none wrong", given)
}

// A process that waits for a lock can be killed, even while the lockspace waits for a fence.
func TestCancelWhileStopped(t *testing.T) {
	t.Parallel()
	c := NewCore(1)
	var answers []Info
	run := func(f func()) {
		f()
		for out := c.Take(); len(out) > 0; out = c.Take() {
			for _, o := range out {
				if o.To == 0 {
					answers = append(answers, o.Message.Info)
				} else {
					c.Receive(1, o.Message)
				}
			}
		}
	}
	held := Info{Op: OpLock, Ex: true, Wait: true, PID: 1, Node: 1, Space: 7, End: 9, Owner: 1}
	wait := Info{Op: OpLock, Ex: true, Wait: true, PID: 2, Node: 1, Space: 7, End: 9, Owner: 2}
	cancel := wait
	cancel.Op, cancel.Wait = OpCancel, false
	run(func() { c.Start(Epoch{Space: 7, Seq: 1, Nodes: []int32{1}}) })
	run(func() { c.Ask(held) })
	run(func() { c.Ask(wait) })
	run(func() { c.Halt(7) })
	answers = nil
	run(func() { c.Ask(cancel) })
	if want := []Info{cancel}; !slices.Equal(answers, want) {
		t.Fatalf("the answer to the signal is %+v, want %+v", answers, want)
	}
	run(func() { c.Start(Epoch{Space: 7, Seq: 2, Nodes: []int32{1}}) })
	run(func() { c.Ask(Info{Op: OpUnlock, Node: 1, Space: 7, End: 9, Owner: 1}) })
	if locks, waits := c.List(7); len(locks)+len(waits) > 0 {
		t.Errorf("the killed process has %+v, waits for %+v", locks, waits)
	}
}

// ask simulates a system call by one of three processes, each of which waits for its answer.
func (n *cluster) ask(id int32) {
	o := uint64(n.rnd.IntN(3))
	inode := uint64(n.rnd.IntN(2))
	start := uint64(n.rnd.IntN(10))
	end := start + uint64(n.rnd.IntN(4))
	if at := slices.IndexFunc(n.asks[id], func(a Info) bool { return a.Owner == o }); at >= 0 {
		switch n.rnd.IntN(10) {
		case 0:
			n.kill(id, at)
		case 1, 2:
			n.signal(id, at)
		}
		return
	}
	switch n.rnd.IntN(4) {
	case 0:
		n.unlock(id, o, inode, start, end)
		return
	case 1:
		n.asks[id] = append(n.asks[id], Info{Op: OpGet, Owner: o})
		n.tell(id, Info{Op: OpGet, Ex: true, Space: 1, Inode: inode, Start: start, End: end, Owner: o})
	default:
		i := Info{Op: OpLock, Ex: n.rnd.IntN(2) == 0, Wait: n.rnd.IntN(2) == 0, Space: 1, Inode: inode, Start: start,
			End: end, Owner: o}
		n.asks[id] = append(n.asks[id], i)
		n.tell(id, i)
	}
	n.flush(id)
}

// signal interrupts a process that waits for a lock. The process then waits for the answer to the
// cancellation.
func (n *cluster) signal(id int32, at int) {
	a := n.asks[id][at]
	if !a.Wait || slices.ContainsFunc(n.asks[id], func(o Info) bool { return o.cancels(&a) }) {
		return
	}
	a.Op, a.Wait = OpCancel, false
	n.asks[id] = append(n.asks[id], a)
	n.tell(id, a)
	n.flush(id)
}

// kill kills a process if it is waiting for a lock, and the kernel abandons the request. Other
// processes are not killed.
func (n *cluster) kill(id int32, at int) {
	a := n.asks[id][at]
	if !a.Wait || slices.ContainsFunc(n.asks[id], func(o Info) bool { return o.cancels(&a) }) {
		return // the process is waiting for the answer to its cancellation
	}
	n.asks[id] = slices.Delete(n.asks[id], at, at+1)
	n.have[id][a.Inode] = n.have[id][a.Inode].clear(Owner{id, a.Owner}, 0, math.MaxInt64)
	n.tell(id, Info{Op: OpUnlock, Close: true, Space: 1, Inode: a.Inode, End: math.MaxInt64, Owner: a.Owner})
	n.flush(id)
}

func (n *cluster) unlock(id int32, o, inode, start, end uint64) {
	n.have[id][inode] = n.have[id][inode].clear(Owner{id, o}, start, end)
	i := Info{Op: OpUnlock, Space: 1, Inode: inode, Start: start, End: end, Owner: o}
	n.asks[id] = append(n.asks[id], i)
	n.tell(id, i)
	n.flush(id)
}

// Only the master of a lockspace may grant a lock. The check matters because hosts that share a
// different lockspace with this node are connected too.
func TestOnlyTheMasterAnswers(t *testing.T) {
	t.Parallel()
	c := NewCore(2)
	c.Start(Epoch{Space: 7, Seq: 1, Nodes: []int32{1, 2}})
	i := Info{Op: OpLock, Node: 2, Space: 7, Inode: 5, End: 9, Ex: true, Wait: true, PID: 3, Owner: 4}
	c.Ask(i)
	granted := func(from int32) bool {
		c.Take()
		c.Receive(from, Message{Answer, 1, i})
		return slices.ContainsFunc(c.Take(), func(o Out) bool { return o.To == 0 })
	}
	if granted(3) {
		t.Error("a node that is not in the lockspace granted a lock")
	}
	if !granted(1) {
		t.Error("the master is not heard")
	}
}

// A waiting read request of owner 1 downgrades its write lock when it is granted. The reader that
// has waited longer for that write lock must be granted too.
func TestGrantThatDowngradesWakesOlderWaiters(t *testing.T) {
	t.Parallel()
	writer := Info{Op: OpLock, Ex: true, Node: 1, Owner: 1, End: 9}
	s := &space{all: map[uint64]file{0: file(nil).set(writer.lock())},
		waits: []Info{{Op: OpLock, Wait: true, Node: 2, Owner: 2, End: 9},
			{Op: OpLock, Wait: true, Node: 1, Owner: 1, End: 19}}}
	var c Core
	if c.grant(s); len(s.waits) != 0 || len(c.out) != 2 {
		t.Errorf("%d requests are granted, and these still wait: %+v", len(c.out), s.waits)
	}
}

package gray

import (
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// The strength of the faults.
const (
	lossPercent   = 20
	largestPacket = 1400
	networkDelay  = 200 * time.Millisecond
	diskDelay     = 400 * time.Millisecond
	// flapPhase is how long a flapping part is dead, and then how long it works. It exceeds the node lease.
	flapPhase = 3 * time.Second
	// A slow process alternates between a pause and a short run.
	processPause = 900 * time.Millisecond
	processRun   = 100 * time.Millisecond
)

// fault breaks a part and repairs it again.
type fault struct {
	// begin breaks the part, and returns the function that repairs it.
	begin func() (end func())
	// An intermittent fault alternates between these two phases. Both are zero for a steady fault.
	broken, working time.Duration
}

// hold keeps the fault active until done reports true. It calls done often, from the caller's goroutine.
func (f fault) hold(done func() bool) {
	// wait reports whether the fault continues after d.
	wait := func(d time.Duration) bool {
		for end := time.Now().Add(d); !done(); time.Sleep(20 * time.Millisecond) {
			if d > 0 && time.Now().After(end) {
				return true
			}
		}
		return false
	}
	phase := func() bool {
		defer f.begin()()
		return wait(f.broken)
	}
	for phase() && wait(f.working) {
	}
}

// faultOf returns the fault of a cell. The node n is nil if the part belongs to no node.
func (r *rig) faultOf(t *testing.T, c cell, n *cluster.Node) (f fault) {
	if c.mode == flapping {
		f.broken, f.working = flapPhase, flapPhase
	}
	switch {
	case c.part.kind == disk:
		f.begin = func() func() { return r.breakDisk(c, n) }
	case c.part.kind == process && c.mode == slow:
		f = fault{func() func() { return pause(t, r.pidOf(c.part, n), syscall.SIGCONT) }, processPause, processRun}
	case c.part.kind == process:
		f.begin = func() func() { return r.kill(t, c, n) }
	default:
		f.begin = func() func() { return r.breakNetwork(c, n) }
	}
	return f
}

func (r *rig) breakDisk(c cell, n *cluster.Node) (repair func()) {
	d := r.disks[mountPoint(n, c.part.name)]
	if c.mode == slow {
		d.Slow(diskDelay)
		return func() { d.Slow(0) }
	}
	d.Die()
	return d.Repair
}

// pidOf waits until a process runs, and returns its ID.
func (r *rig) pidOf(p part, n *cluster.Node) int {
	switch p.name {
	case arbiterName:
		return r.arbiter.PID()
	case controlName:
		return n.Proc().PID()
	}
	var worker ipc.Proc
	r.Wait("the "+p.name+" worker runs on "+n.Name, patience, func() (bool, string) {
		worker, _ = n.Worker(ipc.Kind(p.name))
		return worker.Alive(), "it does not run"
	})
	return worker.PID
}

// pause stops a process, and returns a function that sends it the signal then.
func pause(t *testing.T, pid int, then syscall.Signal) func() {
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatalf("stop process %d: %v", pid, err)
	}
	return func() { _ = syscall.Kill(pid, then) } // the process may have been killed meanwhile
}

// kill takes a process away until restart is called. The control process restarts a killed worker at
// once, so that is how a worker flaps. A dead worker hangs instead, and is killed when the fault ends.
func (r *rig) kill(t *testing.T, c cell, n *cluster.Node) (restart func()) {
	switch {
	case c.part.name == arbiterName:
		if err := r.arbiter.Kill(); err != nil {
			t.Fatal(err)
		}
		return r.arbiter.Start
	case c.part.name == controlName:
		n.KillControl()
		return n.Start
	case c.mode == dead:
		return pause(t, r.pidOf(c.part, n), syscall.SIGKILL)
	}
	crash := func() { _ = syscall.Kill(r.pidOf(c.part, n), syscall.SIGKILL) }
	crash()
	return crash
}

// affectedLinks returns the links on which a network fault acts. A port fails on both networks.
func (r *rig) affectedLinks(p part, n *cluster.Node) (out []*testnet.Port) {
	switch {
	case p.name == arbiterName:
		return r.links[arbiterName]
	case p.kind == port:
		return r.links[n.Name]
	case p.kind == link:
		return r.links[n.Name][p.number-1 : p.number]
	}
	for _, links := range r.links {
		if p.number <= len(links) {
			out = append(out, links[p.number-1])
		}
	}
	return out
}

func (r *rig) breakNetwork(c cell, n *cluster.Node) (repair func()) {
	var x testnet.Traffic // selects the frames to the machine
	if c.part.kind == port {
		x.DestinationPort = c.part.number
	}
	switch c.mode {
	case lossy:
		x.Percent = lossPercent
	case small:
		x.LargerThan = largestPacket
	}
	for _, l := range r.affectedLinks(c.part, n) {
		switch {
		case c.mode == slow:
			l.Delay(x, networkDelay)
		case c.mode == oneWay && c.part.kind == network:
			// The switch forwards nothing to every second machine.
			if l.Addr.Addr().As4()[3]%2 == 0 {
				r.net.Drop(nil, l, x)
			}
		case c.mode == oneWay:
			r.net.Drop(l, nil, x.Reversed())
		case c.part.kind == network: // each frame passes the switch once
			r.net.Drop(nil, l, x)
		case c.part.kind == link && x == testnet.Traffic{}: // a pulled cable also takes the carrier away
			l.Down()
		default:
			r.net.Cut(nil, l, x)
		}
	}
	return r.net.Heal
}

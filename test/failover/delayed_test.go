package failover

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// delayingConn can hold back SCSI commands. It passes on all other PDUs, so the target's pings do not
// end the session.
type delayingConn struct {
	net.Conn
	mu             sync.Mutex
	delaying       bool
	partial, later []byte
}

func (c *delayingConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.delaying {
		return c.Conn.Write(p)
	}
	for c.partial = append(c.partial, p...); len(c.partial) >= iscsi.BHSLen; {
		b := c.partial
		n := iscsi.BHSLen + (int(b[5])<<16|int(b[6])<<8|int(b[7])+3)&^3
		if len(b) < n {
			break
		}
		c.partial = b[n:]
		if iscsi.Opcode(b[0]&0x3f) == iscsi.OpScsiCommand {
			c.later = append(c.later, b[:n]...)
		} else if _, err := c.Conn.Write(b[:n]); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// delayWrite logs x in, calls prepare, and sends a write of block 0 that stays in the
// network. deliver lets the write continue, and fails the test if it then changes the block.
func (r *rig) delayWrite(x *nexus, prepare func()) (deliver func()) {
	r.t.Helper()
	var c *delayingConn
	x.cfg.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		inner, err := r.client.Node().Dial(ctx, network, address)
		c = &delayingConn{Conn: inner}
		return c, err
	}
	prepare()
	if _, status := x.do(scsi.Write(0, 1, false), bytes.Repeat([]byte{'a'}, 4096), nil); status != scsi.StatusGood {
		r.t.Fatalf("the write before the delayed one: %s", status)
	}
	locked := func(f func()) {
		c.mu.Lock()
		defer c.mu.Unlock()
		f()
	}
	locked(func() { c.delaying = true })
	delayed, cdb, outcome := bytes.Repeat([]byte{'z'}, 4096), scsi.Write(0, 1, false), make(chan string, 1)
	go func() {
		result, err := x.s.Exec(r.t.Context(), r.lun, cdb.Bytes(), scsi.DirOut, delayed, nil)
		outcome <- fmt.Sprint(result.Err(), err)
	}()
	r.Wait("the write is in the network", time.Minute, func() (held bool, _ string) {
		locked(func() { held = len(c.later) > len(delayed) })
		return held, ""
	})
	return func() {
		r.t.Helper()
		locked(func() {
			c.delaying = false
			_, _ = c.Conn.Write(append(c.later, c.partial...)) // it fails if the target has reset the connection
		})
		r.t.Log("the delayed write ends with:", <-outcome)
		block := make([]byte, 4096)
		if err := r.dev.ReadAt(r.t.Context(), block, 0); err != nil || block[0] != 'a' {
			r.t.Errorf("block 0 begins with %q after the delayed write (%v)", block[0], err)
		}
	}
}

// TestDelayedWrites delays a write in the network across each operation after which a host may assume
// that the write will not happen.
func TestDelayedWrites(t *testing.T) {
	r := newRig(t, 3, 3)
	cluster.NewCaller(t, r.Leader().API()).OK("POST", api.PathTargets,
		api.TargetCreate{Name: r.iqn, Address: floatingIP + "/24", IfNotExists: true}, nil)
	standby := func(host []*nexus) *nexus { return host[r.primary().Index%len(host)] }
	step := func(name string, f func()) {
		t.Log(name)
		if f(); t.Failed() {
			t.FailNow()
		}
	}

	step("a move of the address and its return", func() {
		deliver, first := r.delayWrite(r.atAddress("moved"), func() {}), r.primary()
		for _, n := range []*cluster.Node{r.Nodes[first.Index%len(r.Nodes)], first} {
			r.handover(n.Name)
			r.Wait("the address is at "+n.Name, time.Minute, func() (bool, string) { return r.hasAddress(n), "" })
		}
		deliver()
	})
	step("a reset on a standby", func() {
		host := r.host("reset")
		other := standby(host)
		deliver := r.delayWrite(r.atAddress("slow"), func() {})
		other.do(scsi.ReadCapacity16CDB(32), nil, make([]byte, 32))
		if err := other.s.LUReset(t.Context(), r.lun); err != nil {
			t.Fatal(err)
		}
		deliver()
	})
	step("PREEMPT AND ABORT on a standby", func() {
		const kind = scsi.PRWriteExclusiveRegOnly
		victim, winner := r.atAddress("victim"), standby(r.host("winner"))
		good := func(statuses ...scsi.Status) {
			for _, status := range statuses {
				if status != scsi.StatusGood {
					t.Fatalf("the reservation commands end with %v", statuses)
				}
			}
		}
		deliver := r.delayWrite(victim, func() {
			good(victim.prout(scsi.SARegister, 0, 0, 1), victim.prout(scsi.SAReserve, kind, 1, 0))
		})
		good(winner.prout(scsi.SARegister, 0, 0, 2), winner.prout(scsi.SAPreemptAndAbort, kind, 2, 1))
		deliver()
		good(winner.prout(scsi.SAClear, 0, 2, 0))
	})
	step("a fence of the writing node", func() {
		primary := r.primary()
		victim, x := r.Nodes[primary.Index%len(r.Nodes)], r.atAddress("node")
		state := func() api.Node {
			s, _ := primary.Status()
			for _, n := range s.Nodes {
				if n.Name == victim.Name {
					return n
				}
			}
			return api.Node{}
		}
		x.cfg = initiator.Config{InitiatorName: state().Initiator, NopTimeout: time.Minute}
		deliver := r.delayWrite(x, func() {})
		victim.PowerCut()
		r.Wait(victim.Name+" is fenced", time.Minute, func() (bool, string) {
			n := state()
			return n.State == api.NodeFenced, string(n.State)
		})
		deliver()
	})
}

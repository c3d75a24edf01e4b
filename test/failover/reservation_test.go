package failover

import (
	"context"
	"fmt"
	"net"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// nexus is a dedicated session with one node.
type nexus struct {
	r    *rig
	node *cluster.Node
	cfg  initiator.Config
	s    *initiator.Session
}

// host returns one nexus per node for a host. All of them use the same ISID, as a real host does.
func (r *rig) host(name string) (out []*nexus) {
	for _, n := range r.Nodes {
		out = append(out, &nexus{r: r, node: n,
			cfg: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:client." + name, NopTimeout: time.Minute,
				Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
					return r.client.Node().Dial(ctx, network, address)
				}}})
	}
	r.t.Cleanup(func() {
		for _, x := range out {
			if x.s != nil {
				x.s.Cut()
			}
		}
	})
	return out
}

// do repeats a command until its status is neither CHECK CONDITION (such as a unit attention or an
// ALUA transition) nor BUSY. It logs in again if necessary.
func (x *nexus) do(c scsi.CDB, out, in []byte) (n int, status scsi.Status) {
	x.r.t.Helper()
	return x.r.exec(x.node.Name, func() *nexus { return x }, c, out, in)
}

// writeAtPrimary writes a block over the host's path to the primary, even if the primary moves.
func (r *rig) writeAtPrimary(host []*nexus) scsi.Status {
	r.t.Helper()
	path := func() *nexus { return host[slices.Index(r.Nodes, r.primary())] }
	_, status := r.exec("the primary", path, scsi.Write(0, 1, false), make([]byte, 4096), nil)
	return status
}

// exec implements do. It calls path before each attempt.
func (r *rig) exec(through string, path func() *nexus, c scsi.CDB, out, in []byte) (n int, status scsi.Status) {
	r.t.Helper()
	dir := scsi.DirNone
	if out != nil {
		dir = scsi.DirOut
	} else if in != nil {
		dir = scsi.DirIn
	}
	r.Wait(fmt.Sprintf("%s through %s", c.Cmd.Name, through), 60*time.Second, func() (bool, string) {
		x := path()
		ctx, cancel := context.WithTimeout(x.r.t.Context(), 20*time.Second)
		defer cancel()
		if x.s == nil || x.s.Err() != nil {
			s, err := initiator.Login(ctx, x.node.IP+":3260", x.r.iqn, x.cfg)
			if err != nil {
				return false, err.Error()
			}
			x.s = s
		}
		res, err := x.s.Exec(ctx, x.r.lun, c.Bytes(), dir, out, in)
		if err != nil {
			return false, err.Error()
		}
		n, status = res.N, res.Status
		return status != scsi.StatusCheckCondition && status != scsi.StatusBusy, fmt.Sprint(res.Err())
	})
	return n, status
}

func (x *nexus) prout(sa int, typ scsi.PRType, key, newKey uint64) scsi.Status {
	x.r.t.Helper()
	b := (&scsi.PROut{Key: key, NewKey: newKey}).Bytes(sa)
	c, err := scsi.PersistentReserveOut(sa, typ, uint32(len(b)))
	if err != nil {
		x.r.t.Fatal(err)
	}
	_, st := x.do(c, b, nil)
	return st
}

// state returns the reservation state that the node reports: the generation, the keys, and the
// holder's key and type.
func (x *nexus) state() string {
	x.r.t.Helper()
	read := func(sa int) []byte {
		c, err := scsi.PersistentReserveIn(sa, 512)
		if err != nil {
			x.r.t.Fatal(err)
		}
		b := make([]byte, 512)
		n, _ := x.do(c, nil, b)
		return b[:n]
	}
	gen, keys, err := scsi.ParseReadKeys(read(scsi.SAReadKeys))
	if err != nil {
		x.r.t.Fatal(err)
	}
	_, key, typ, err := scsi.ParseReadReservation(read(scsi.SAReadReservation))
	if err != nil {
		x.r.t.Fatal(err)
	}
	return fmt.Sprintf("generation %d, keys %x, %s by %x", gen, keys, typ, key)
}

// TestReservations (F26) lets hosts register on every path, including standby paths, and reserve
// through any of them. Every node must report the same state, even after the primary dies.
func TestReservations(t *testing.T) {
	r := newRig(t, 3, 3)
	a, b := r.host("a"), r.host("b")
	for i := range a {
		if st := a[i].prout(scsi.SARegister, 0, 0, 0xa); st != scsi.StatusGood {
			t.Fatalf("register a through %s: %s", a[i].node.Name, st)
		}
		if st := b[i].prout(scsi.SARegister, 0, 0, 0xb); st != scsi.StatusGood {
			t.Fatalf("register b through %s: %s", b[i].node.Name, st)
		}
	}
	for turn := range testproc.Count(t, 1) {
		p := r.primary()
		standby := slices.IndexFunc(r.Nodes, func(n *cluster.Node) bool { return n != p })
		if st := a[standby].prout(scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, 0xa, 0); st != scsi.StatusGood {
			t.Fatalf("reserve through %s, which does not serve: %s", r.Nodes[standby].Name, st)
		}
		if st := b[standby].prout(scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, 0xb, 0); st != scsi.StatusReservationConflict {
			t.Errorf("a second reservation: %s", st)
		}
		want := a[standby].state()
		r.signal(p, syscall.SIGKILL)
		for i := range a {
			if got := a[i].state(); got != want {
				t.Errorf("turn %d: %s says %s, want %s", turn, r.Nodes[i].Name, got, want)
			}
		}
		r.awaitAllInSync(60 * time.Second)
		// A host that is not registered must not be able to write.
		if st := r.writeAtPrimary(r.host("stranger")); st != scsi.StatusReservationConflict {
			t.Errorf("a write by an unregistered initiator: %s", st)
		}
		if st := r.writeAtPrimary(b); st != scsi.StatusGood {
			t.Errorf("a write of a registrant: %s", st)
		}
		if st := a[standby].prout(scsi.SARelease, scsi.PRWriteExclusiveRegOnly, 0xa, 0); st != scsi.StatusGood {
			t.Errorf("release: %s", st)
		}
	}
}

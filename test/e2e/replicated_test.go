package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// path is the session through one node's portal of an initiator that has a session with every node.
type path struct {
	t    *testing.T
	node *cluster.Node
	s    *initiator.Session
	told []scsi.ASC // unit attentions, in order

	// login replaces s with a new session.
	login func()
	// resets counts the sessions that exec has replaced.
	resets int
}

func newPath(t *testing.T, c *cluster.Cluster, n *cluster.Node, initiatorName, iqn string) *path {
	t.Helper()
	p := &path{t: t, node: n}
	p.login = func() {
		c.Wait("a login at "+n.Name, 30*time.Second, func() (bool, string) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			s, err := initiator.Login(ctx, n.IP+":3260", iqn, initiator.Config{InitiatorName: initiatorName,
				Path: uint16(n.Index)})
			p.s = s
			return err == nil, fmt.Sprint(err)
		})
	}
	p.login()
	t.Cleanup(func() { _ = p.s.Close() })
	return p
}

// primaryPath logs in at the primary of the volume, which is LUN 1 of the target, and returns the
// path when its port is active. The primary can move at any time, and the status names a primary
// before its port is active.
func primaryPath(t *testing.T, c *cluster.Cluster, volume, iqn string) (p *path) {
	t.Helper()
	c.Wait("an active port of volume "+volume, time.Minute, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		v, err := api.Get[api.Volume](ctx, c.Leader().API(), api.PathVolumes+"/"+volume)
		if err != nil || v.Primary == "" {
			return false, fmt.Sprint(err, cluster.JSON(v))
		}
		n := c.Node(v.Primary)
		s, err := initiator.Login(ctx, n.IP+":3260", iqn, initiator.Config{InitiatorName: "iqn.2026-11.test:a",
			Path: uint16(n.Index)})
		if err != nil {
			return false, err.Error()
		}
		tur := scsi.TestUnitReady()
		for range 3 { // unit attentions
			var res initiator.Result
			if res, err = s.Exec(ctx, 1, tur.Bytes(), scsi.DirNone, nil, nil); err == nil {
				err = res.Err()
			}
			if err == nil {
				t.Cleanup(func() { _ = s.Close() })
				p = &path{t: t, node: n, s: s}
				return true, ""
			}
		}
		_ = s.Close()
		return false, fmt.Sprint(n.Name, ": ", err)
	})
	return p
}

// expectMissedPing fails the test with err unless the target has closed the session because a ping
// exceeded its limit of one second. A busy machine causes that, and a host's initiator then logs in again.
func (p *path) expectMissedPing(err error) {
	p.t.Helper()
	testwait.Until(p.t, "the log of "+p.node.Name+" explains the end of a session", 10*time.Second, func() (bool, string) {
		return strings.Count(p.node.Logs(), "the initiator did not respond to a NOP-In") > p.resets, err.Error()
	})
}

// exec runs a command on LUN 1 and records the unit attentions that precede it.
func (p *path) exec(cdb scsi.CDB, out, in []byte) *initiator.Result {
	p.t.Helper()
	dir := scsi.DirNone
	switch {
	case out != nil:
		dir = scsi.DirOut
	case in != nil:
		dir = scsi.DirIn
	}
	for {
		ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
		res, err := p.s.Exec(ctx, 1, cdb.Bytes(), dir, out, in)
		cancel()
		if err != nil && p.login != nil {
			p.expectMissedPing(fmt.Errorf("%s: %w", cdb.Cmd, err))
			p.t.Logf("PROOF logging in at %s again, because the machine stalled during a ping: %v", p.node.Name, err)
			_ = p.s.Close()
			p.resets++
			p.login()
			continue
		}
		if err != nil {
			p.t.Fatalf("%s at %s: %v", cdb.Cmd, p.node.Name, err)
		}
		var s *scsi.Sense
		if errors.As(res.Err(), &s) && s.Key == scsi.UnitAttention {
			p.told = append(p.told, s.Code)
			continue
		}
		return &res
	}
}

// ready returns the additional sense code of TEST UNIT READY, or 0 if the port is active.
func (p *path) ready() scsi.ASC {
	p.t.Helper()
	var s *scsi.Sense
	if errors.As(p.exec(scsi.TestUnitReady(), nil, nil).Err(), &s) {
		return s.Code
	}
	return 0
}

// lunOnly returns the designators of VPD page 83 that identify the logical unit or the target. It
// drops the port designators, which are meant to differ between nodes.
func lunOnly(b []byte) (out []byte) {
	for b = b[4:]; len(b) >= 4 && len(b) >= 4+int(b[3]); b = b[4+int(b[3]):] {
		if b[1]>>4&3 != 1 {
			out = append(out, b[:4+int(b[3])]...)
		}
	}
	return out
}

// TestVolumeThroughEveryNode accesses a volume with three replicas through each node. Its identity
// must be byte-for-byte the same everywhere, and reservations must work through any port. A
// handover and the death of the serving process must move the volume without affecting data or
// reservations.
func TestVolumeThroughEveryNode(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx := t.Context()
	a := c.Leader().API()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n1", LUN: 1})
	volume := func() api.Volume {
		for _, n := range c.Nodes {
			if s, err := n.Status(); err == nil && !s.Stale && len(s.Volumes) == 1 {
				return s.Volumes[0]
			}
		}
		return api.Volume{}
	}
	whole := func() (v api.Volume) {
		t.Helper()
		c.Wait("three replicas in sync", 60*time.Second, func() (bool, string) {
			v = volume()
			return v.State == "ready" && len(v.ISR) == 3 && v.Handover == "", cluster.JSON(v)
		})
		return v
	}
	whole()
	paths := map[string]*path{}
	for _, n := range c.Nodes {
		paths[n.Name] = newPath(t, c, n, "iqn.2026-11.test:a", iqn)
	}
	// active waits until one port is active and the others are not, and returns the active path.
	active := func(but string) (p *path) {
		t.Helper()
		for n, x := range paths {
			if x.s.Err() != nil { // its worker died, or its lease expired
				paths[n] = newPath(t, c, x.node, "iqn.2026-11.test:a", iqn)
			}
		}
		c.Wait("one active port, not of "+but, 30*time.Second, func() (bool, string) {
			saw, on := "", 0
			for _, x := range paths {
				code := x.ready()
				saw += fmt.Sprintf("%s %v; ", x.node.Name, code)
				switch code {
				case 0:
					on++
					p = x
				case scsi.ASCStandby, scsi.ASCUnavailable:
				default:
					return false, saw
				}
			}
			return on == 1 && p.node.Name != but, saw
		})
		return p
	}
	p := active("")
	if p.node.Name != "n1" {
		t.Fatalf("%s serves, n1 was asked for", p.node.Name)
	}

	// Every node must report the same identity.
	type question struct {
		name string
		cdb  scsi.CDB
		cut  func([]byte) []byte
	}
	var qs []question
	ask := func(name string, cut func([]byte) []byte, op scsi.Opcode, sa int, args ...scsi.Arg) {
		cdb, err := scsi.Build(op, sa, args...)
		if err != nil {
			t.Fatal(err)
		}
		qs = append(qs, question{name, cdb, cut})
	}
	room := scsi.Arg{ID: scsi.FAlloc, Value: 252}
	ask("INQUIRY", nil, scsi.OpInquiry, scsi.NoSA, room)
	for _, page := range []uint64{0x00, 0x80, 0x83, 0x86, 0xB0, 0xB1, 0xB2} {
		cut := map[uint64]func([]byte) []byte{0x83: lunOnly}[page]
		ask(fmt.Sprintf("VPD page %02X", page), cut, scsi.OpInquiry, scsi.NoSA, room,
			scsi.Arg{ID: scsi.FEVPD, Value: 1}, scsi.Arg{ID: scsi.FPage, Value: page})
	}
	ask("READ CAPACITY (10)", nil, scsi.OpReadCapacity10, scsi.NoSA)
	ask("READ CAPACITY (16)", nil, scsi.OpServiceActionIn16, scsi.SAReadCapacity16, room)
	ask("MODE SENSE (10)", nil, scsi.OpModeSense10, scsi.NoSA, room, scsi.Arg{ID: scsi.FPage, Value: 0x3F},
		scsi.Arg{ID: scsi.FSubpage, Value: 0xFF})
	ask("REPORT TARGET PORT GROUPS", nil, scsi.OpMaintenanceIn, scsi.SAReportTPG, room, scsi.Arg{ID: scsi.FDataFormat, Value: 1})
	ask("REPORT SUPPORTED OPERATION CODES", nil, scsi.OpMaintenanceIn, scsi.SAReportSupportedOps,
		scsi.Arg{ID: scsi.FAlloc, Value: 4096})
	groups, err := scsi.Build(scsi.OpMaintenanceIn, scsi.SAReportTPG, room)
	if err != nil {
		t.Fatal(err)
	}
	same := func(when string) {
		t.Helper()
		// The other nodes receive the changed record with the next Raft message.
		c.Wait(when+": all nodes report the same port states, and every port can serve", time.Minute, func() (bool, string) {
			var first []byte
			for _, n := range c.Nodes {
				in := make([]byte, 252)
				in = in[:paths[n.Name].exec(groups, nil, in).N]
				if first == nil {
					first = in
				}
				gs, _, err := scsi.ParsePortGroups(in, false)
				if err != nil || len(gs) != 3 || !bytes.Equal(in, first) ||
					slices.ContainsFunc(gs, func(g scsi.PortGroup) bool { return g.State == scsi.AccessUnavailable }) {
					return false, fmt.Sprintf("%s: %v, %v", n.Name, gs, err)
				}
			}
			return true, ""
		})
		for _, q := range qs {
			var first []byte
			for _, n := range c.Nodes {
				in := make([]byte, 4096)
				res := paths[n.Name].exec(q.cdb, nil, in)
				if res.Err() != nil {
					t.Fatalf("%s: %s at %s: %v", when, q.name, n.Name, res.Err())
				}
				got := in[:res.N]
				if q.cut != nil {
					got = q.cut(got)
				}
				if first == nil {
					first = got
				}
				if len(got) == 0 || !bytes.Equal(got, first) {
					t.Errorf("%s: %s at %s:\n%x\nat %s:\n%x", when, q.name, n.Name, got, c.Nodes[0].Name, first)
				}
			}
		}
	}
	same("at first")

	// Register through every port, and reserve through a standby port.
	pout := func(p *path, sa int, typ scsi.PRType, o scsi.PROut) *initiator.Result {
		t.Helper()
		list := o.Bytes(sa)
		cdb, err := scsi.PersistentReserveOut(sa, typ, uint32(len(list)))
		if err != nil {
			t.Fatal(err)
		}
		return p.exec(cdb, list, nil)
	}
	for i, n := range c.Nodes {
		if res := pout(paths[n.Name], scsi.SARegister, 0, scsi.PROut{NewKey: uint64(i + 1)}); res.Status != scsi.StatusGood {
			t.Fatalf("register at %s: %v", n.Name, res.Err())
		}
	}
	const typ = scsi.PRWriteExclusiveRegOnly
	if res := pout(paths["n2"], scsi.SAReserve, typ, scsi.PROut{Key: 2}); res.Status != scsi.StatusGood {
		t.Fatalf("reserve at n2: %v", res.Err())
	}
	reserved := func(when string) {
		t.Helper()
		for _, n := range c.Nodes {
			in := make([]byte, 4096)
			get := func(sa int) []byte {
				cdb, err := scsi.PersistentReserveIn(sa, 4096)
				if err != nil {
					t.Fatal(err)
				}
				res := paths[n.Name].exec(cdb, nil, in)
				if res.Err() != nil {
					t.Fatalf("%s: reservations at %s: %v", when, n.Name, res.Err())
				}
				return in[:res.N]
			}
			// A node that is neither the primary nor the recipient of the command applies the
			// change slightly later.
			c.Wait(when+": "+n.Name+" knows the reservations", time.Minute, func() (bool, string) {
				gen, keys, err := scsi.ParseReadKeys(get(scsi.SAReadKeys))
				_, holder, ty, err2 := scsi.ParseReadReservation(get(scsi.SAReadReservation))
				return err == nil && err2 == nil && gen == 3 && len(keys) == 3 && holder == 2 && ty == typ,
					fmt.Sprintf("generation %d, keys %x, %x holds %v (%v)", gen, keys, holder, ty, errors.Join(err, err2))
			})
		}
		stranger := newPath(t, c, active("").node, "iqn.2026-11.test:b", iqn)
		defer stranger.s.Cut() // a host with one path would prevent the handover
		if res := stranger.exec(scsi.Write(0, 1, false), make([]byte, 512), nil); res.Status != scsi.StatusReservationConflict {
			t.Errorf("%s: write by an unregistered initiator: %v %v", when, res.Status, res.Err())
		}
	}
	reserved("at first")

	data := bytes.Repeat([]byte("acknowledged...."), 32)
	write := func(p *path, lba uint64) {
		t.Helper()
		if res := p.exec(scsi.Write(lba, 1, false), data, nil); res.Err() != nil {
			t.Fatalf("write at %s: %v", p.node.Name, res.Err())
		}
	}
	check := func(p *path, upTo uint64) {
		t.Helper()
		for lba := range upTo + 1 {
			in := make([]byte, 512)
			if res := p.exec(scsi.Read(lba, 1), nil, in); res.Err() != nil || !bytes.Equal(in, data) {
				t.Fatalf("block %d at %s: %v %q", lba, p.node.Name, res.Err(), in[:16])
			}
		}
	}
	write(p, 0)

	// A handover closes no session and notifies every session.
	for _, x := range paths {
		x.told = nil
	}
	if _, err := api.Post[api.Done](ctx, a, api.PathVolumes+"/v1/handover", api.VolumeHandover{To: "n3"}); err != nil {
		t.Fatal(err)
	}
	if p = active("n1"); p.node.Name != "n3" {
		t.Fatalf("%s serves after a handover to n3", p.node.Name)
	}
	for _, x := range paths {
		c.Wait("the session at "+x.node.Name+" is notified", time.Minute, func() (bool, string) {
			x.ready()
			return len(x.told) > 0 && x.told[0] == scsi.ASCAsymmetricAccessChanged, fmt.Sprint(x.told)
		})
	}
	check(p, 0)
	write(p, 1)
	same("after a handover")
	reserved("after a handover")

	// Kill the serving worker. Its replacement starts quickly and may become the next primary. Then
	// kill the whole node, so that another node must take over.
	epoch := whole().Epoch
	w, err := p.node.Worker(ipc.Storage)
	if err == nil {
		err = syscall.Kill(w.PID, syscall.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Wait("the volume has a new primary process", 60*time.Second, func() (bool, string) {
		v := volume()
		if v.Handover != "" {
			t.Fatalf("the failover revived the completed handover: %s", cluster.JSON(v))
		}
		return v.Epoch > epoch, cluster.JSON(v)
	})
	paths[p.node.Name] = newPath(t, c, p.node, "iqn.2026-11.test:a", iqn)
	p = active("")
	check(p, 1)
	whole()
	dead := p.node.Name
	p.node.Kill()
	delete(paths, dead)
	p = active(dead)
	check(p, 1)
	write(p, 2)
	c.Node(dead).Start()
	paths[dead] = newPath(t, c, c.Node(dead), "iqn.2026-11.test:a", iqn)
	whole()
	check(active(""), 2)
	same("after a death")
	reserved("after a death")
}

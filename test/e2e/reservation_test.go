package e2e

import (
	"cmp"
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
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// reserver is an initiator port that uses reservations on LUN 1. Its ISID is derived from its name,
// so it is the same nexus after a new login.
type reserver struct {
	t      *testing.T
	c      *cluster.Cluster
	portal string
	iqn    string
	name   string
	s      *initiator.Session
}

func newReserver(t *testing.T, c *cluster.Cluster, n *cluster.Node, name string) *reserver {
	t.Helper()
	r := &reserver{t: t, c: c, portal: n.IP + ":3260", iqn: "iqn.2026-11.io.blockhouse:demo.disks",
		name: "iqn.2026-11.test:" + name}
	t.Cleanup(func() {
		if r.s != nil {
			_ = r.s.Close()
		}
	})
	r.login()
	return r
}

// login closes any existing session, logs in, and clears the unit attentions of the new session.
func (r *reserver) login() {
	r.t.Helper()
	if r.s != nil {
		_ = r.s.Close()
	}
	r.c.Wait("a login of "+r.name, 30*time.Second, func() (bool, string) {
		ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Second)
		defer cancel()
		s, err := initiator.Login(ctx, r.portal, r.iqn, initiator.Config{InitiatorName: r.name})
		r.s = s
		return err == nil, fmt.Sprint(err)
	})
	// A worker that has just started exposes the LUN once its epoch is committed.
	r.c.Wait("the LUN is ready for "+r.name, time.Minute, func() (bool, string) {
		res, err := r.exec(scsi.TestUnitReady(), nil, nil)
		if err != nil { // the gate was still opening
			ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Second)
			defer cancel()
			_ = r.s.Close()
			if s, e := initiator.Login(ctx, r.portal, r.iqn, initiator.Config{InitiatorName: r.name}); e == nil {
				r.s = s
			}
			return false, err.Error()
		}
		return res.Status != scsi.StatusCheckCondition, fmt.Sprint(res.Err())
	})
}

func (r *reserver) exec(cdb scsi.CDB, out, in []byte) (initiator.Result, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	dir := scsi.DirNone
	switch {
	case out != nil:
		dir = scsi.DirOut
	case in != nil:
		dir = scsi.DirIn
	}
	return r.s.Exec(ctx, 1, cdb.Bytes(), dir, out, in)
}

func (r *reserver) pout(sa int, typ scsi.PRType, p scsi.PROut) (initiator.Result, error) {
	list := p.Bytes(sa)
	cdb, err := scsi.PersistentReserveOut(sa, typ, uint32(len(list)))
	if err != nil {
		r.t.Fatal(err)
	}
	return r.exec(cdb, list, nil)
}

func (r *reserver) write() (initiator.Result, error) {
	return r.exec(scsi.Write(0, 1, false), make([]byte, 512), nil)
}

// want returns a function that checks a command's status. For CHECK CONDITION, text must occur in
// the description of the sense data.
func (r *reserver) want(what string, st scsi.Status, text string) func(initiator.Result, error) {
	return func(res initiator.Result, err error) {
		r.t.Helper()
		if err != nil {
			r.t.Fatalf("%s by %s: %v", what, r.name, err)
		}
		if e := res.Err(); res.Status != st || text != "" && (e == nil || !strings.Contains(e.Error(), text)) {
			r.t.Fatalf("%s by %s: %v %v, want %v %s", what, r.name, res.Status, e, st, text)
		}
	}
}

// keys reads PRGENERATION and the registered keys, and the reservation.
func (r *reserver) keys() (gen uint32, keys []uint64, holder uint64, typ scsi.PRType) {
	r.t.Helper()
	in := make([]byte, 4096)
	get := func(sa int) []byte {
		cdb, err := scsi.PersistentReserveIn(sa, uint16(len(in)))
		if err != nil {
			r.t.Fatal(err)
		}
		res, err := r.exec(cdb, nil, in)
		if err != nil { // the node was readmitted, which reset its sessions
			r.login()
			res, err = r.exec(cdb, nil, in)
		}
		if err == nil {
			err = res.Err()
		}
		if err != nil {
			r.t.Fatalf("PERSISTENT RESERVE IN by %s: %v", r.name, err)
		}
		return in[:res.N]
	}
	gen, keys, err := scsi.ParseReadKeys(get(scsi.SAReadKeys))
	if err != nil {
		r.t.Fatal(err)
	}
	if _, holder, typ, err = scsi.ParseReadReservation(get(scsi.SAReadReservation)); err != nil {
		r.t.Fatal(err)
	}
	return gen, keys, holder, typ
}

func killWorker(t *testing.T, n *cluster.Node) {
	t.Helper()
	p, err := n.Worker(ipc.Storage)
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(p.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

// TestReservations checks that persistent reservations are cluster state. After a worker is killed,
// the new worker enforces them from the first login on, regardless of APTPL. A RESERVE is released
// together with its nexus, other nexuses get each unit attention once, and the API shows the
// holders.
func TestReservations(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n3 := c.Node("n3")
	lun(t, c, "n3", 16<<20)
	a, b := newReserver(t, c, n3, "a"), newReserver(t, c, n3, "b")
	a.want("register", scsi.StatusGood, "")(a.pout(scsi.SARegister, 0, scsi.PROut{NewKey: 0xA}))
	a.want("reserve", scsi.StatusGood, "")(a.pout(scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, scsi.PROut{Key: 0xA}))
	b.want("write", scsi.StatusReservationConflict, "")(b.write())
	for round := range 2 {
		killWorker(t, n3)
		b.login()
		b.want("write after the worker was killed", scsi.StatusReservationConflict, "")(b.write())
		a.login()
		a.want("write after the worker was killed", scsi.StatusGood, "")(a.write())
		if gen, keys, holder, typ := a.keys(); gen != uint32(1+round) || len(keys) != 1 || keys[0] != 0xA ||
			holder != 0xA || typ != scsi.PRWriteExclusiveRegOnly {
			t.Fatalf("after the kill: generation %d, keys %x, holder %x, type %v", gen, keys, holder, typ)
		}
		// The second round runs with APTPL=1.
		a.want("register with APTPL", scsi.StatusGood,
			"")(a.pout(scsi.SARegister, 0, scsi.PROut{Key: 0xA, NewKey: 0xA, APTPL: true}))
	}
	// The other nexus gets exactly one unit attention for a change that affects it.
	b.want("register", scsi.StatusGood, "")(b.pout(scsi.SARegister, 0, scsi.PROut{NewKey: 0xB}))
	b.want("write of a registrant", scsi.StatusGood, "")(b.write())
	a.want("preempt and abort", scsi.StatusGood, "")(a.pout(scsi.SAPreemptAndAbort, scsi.PRWriteExclusiveRegOnly,
		scsi.PROut{Key: 0xA, NewKey: 0xB}))
	b.want("told", scsi.StatusCheckCondition, "2a/05")(b.exec(scsi.TestUnitReady(), nil, nil))
	b.want("unit attention reported only once", scsi.StatusGood, "")(b.exec(scsi.TestUnitReady(), nil, nil))
	b.want("write after the preemption", scsi.StatusReservationConflict, "")(b.write())

	l, err := api.Get[api.List[api.Reservation]](t.Context(), c.Nodes[0].API(), api.PathReservations)
	if err != nil || len(l.Items) != 1 {
		t.Fatalf("%+v %v", l, err)
	}
	if r := l.Items[0]; r.Volume != "v1" || !strings.HasPrefix(r.Holder, a.name+",i,0x") ||
		r.Type != scsi.PRWriteExclusiveRegOnly.String() || r.Generation != 5 ||
		len(r.Registrations) != 1 || r.Registrations[0].Key != "0x000000000000000a" ||
		r.Registrations[0].Initiator != a.name || !r.Registrations[0].Holder {
		t.Errorf("%s", cluster.JSON(r))
	}
	events := reservationEvents(t, c)
	if len(events) != 6 || events[0]["action"] != "register" || events[5]["action"] != "preempt-and-abort" {
		t.Errorf("events: %v", events)
	}

	// A RESERVE belongs to its nexus, so it is released when the worker of that nexus dies.
	a.want("clear", scsi.StatusGood, "")(a.pout(scsi.SAClear, 0, scsi.PROut{Key: 0xA}))
	six := func(op scsi.Opcode) scsi.CDB {
		cdb, err := scsi.Build(op, scsi.NoSA)
		if err != nil {
			t.Fatal(err)
		}
		return cdb
	}
	b.want("RESERVE(6)", scsi.StatusGood, "")(b.exec(six(scsi.OpReserve6), nil, nil))
	a.want("write under RESERVE", scsi.StatusReservationConflict, "")(a.write())
	if err := b.s.Close(); err != nil {
		t.Error(err)
	}
	a.want("write after the logout", scsi.StatusGood, "")(a.write())
	b.login()
	b.want("RESERVE(6)", scsi.StatusGood, "")(b.exec(six(scsi.OpReserve6), nil, nil))
	killWorker(t, n3)
	_ = b.s.Close()
	a.login()
	c.Wait("the RESERVE of a lost nexus ends", time.Minute, func() (bool, string) {
		res, err := a.write()
		if err != nil {
			a.login()
		}
		return err == nil && res.Status == scsi.StatusGood, fmt.Sprint(res.Status, err)
	})
}

// reservationEvents returns the reservation events of all leaders, in Raft log order.
func reservationEvents(t *testing.T, c *cluster.Cluster) (out []map[string]any) {
	t.Helper()
	for _, e := range leaderEvents(t, c, "reservation.changed") {
		out = append(out, e.Data)
	}
	index := func(e map[string]any) float64 { i, _ := e["index"].(float64); return i }
	slices.SortStableFunc(out, func(a, b map[string]any) int { return cmp.Compare(index(a), index(b)) })
	return out
}

// TestReservationDecidedOnce kills the leader between the commit and the response, restarts control
// processes while requests are in flight, and lets leases expire. Each request must be applied once
// or not at all, and the response must show which. The test uses one initiator, for which each
// REGISTER AND IGNORE increments PRGENERATION by exactly one.
func TestReservationDecidedOnce(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3)
	n1, n3 := c.Node("n1"), c.Node("n3")
	n1.Env = []string{"BLOCKHOUSE_CRASH=reserve-decided"}
	c.Up()
	lun(t, c, "n3", 16<<20)
	a := newReserver(t, c, n3, "a")
	// The first node is the one that is set to crash, but on a busy machine another node may have
	// become the leader.
	for l := c.Leader(); l != n1; l = c.Leader() {
		l.KillControl()
		c.Wait("another leads", 30*time.Second, func() (bool, string) {
			q, err := n1.Quorum()
			return err == nil && q.Quorate && q.Leader != l.Name, fmt.Sprint(err, q.Leader)
		})
		l.Start()
	}
	var key uint64
	var gen uint32
	var good, refused, unknown int
	type answer struct {
		res initiator.Result
		err error
	}
	// send registers the next key.
	send := func() chan answer {
		key++
		p := scsi.PROut{NewKey: key}
		out := make(chan answer, 1)
		go func() {
			res, err := a.pout(scsi.SARegisterAndIgnoreKey, 0, p)
			out <- answer{res, err}
		}()
		return out
	}
	// check verifies that the response matches the reservation state.
	check := func(when string, x answer) initiator.Result {
		t.Helper()
		res, err := x.res, x.err
		if err != nil {
			a.login()
		}
		now, keys, _, _ := a.keys()
		applied := len(keys) == 1 && keys[0] == key
		switch {
		case err != nil:
			unknown++
			if now != gen && (now != gen+1 || !applied) {
				t.Fatalf("%s: unanswered (%v), generation %d became %d, keys %d", when, err, gen, now, keys)
			}
		case res.Status == scsi.StatusGood:
			good++
			if now != gen+1 || !applied {
				t.Fatalf("%s: GOOD for key %d, generation %d became %d, keys %d", when, key, gen, now, keys)
			}
		default:
			refused++
			var se *scsi.Sense
			if !errors.As(res.Err(), &se) || se.Code != scsi.ASCTransition {
				t.Fatalf("%s: %v", when, res.Err())
			}
			if now != gen {
				t.Fatalf("%s: %v, and generation %d became %d", when, res.Err(), gen, now)
			}
		}
		gen = now
		return res
	}
	// The leader commits and dies.
	if res := check("the leader dies at the commit", <-send()); res.Status != scsi.StatusGood && unknown == 0 {
		t.Errorf("%v", res.Err())
	}
	select {
	case <-n1.Proc().Done():
	case <-time.After(60 * time.Second):
		t.Fatal("the leader is still running: the crash point was not reached")
	}
	n1.Env = nil
	n1.Start()
	for i := range 3 {
		c.Wait("n3 serves", 30*time.Second, func() (bool, string) {
			r, err := n3.Report(ipc.Storage)
			return err == nil && r.Gate == "serving", r.Gate
		})
		l := c.Leader()
		kill := time.After(time.Duration(3+7*i) * time.Millisecond)
		for killed := false; !killed; {
			out := send()
			var x answer
			select {
			case x = <-out:
			case <-kill:
				l.KillControl()
				l.Start()
				killed = true
				x = <-out
			}
			check(fmt.Sprintf("round %d: %s is killed", i, l.Name), x)
		}
	}
	// The control process of the target's node restarts while a request waits for it.
	c.Wait("n3 serves", 30*time.Second, func() (bool, string) {
		r, err := n3.Report(ipc.Storage)
		return err == nil && r.Gate == "serving", r.Gate
	})
	n3.KillControl()
	out := send()
	n3.Start()
	check("control is restarted", <-out)
	c.Wait("n3 serves", 30*time.Second, func() (bool, string) {
		r, err := n3.Report(ipc.Storage)
		return err == nil && r.Gate == "serving", r.Gate
	})
	if res := check("no faults", <-send()); res.Status != scsi.StatusGood {
		t.Errorf("%v", res.Err())
	}
	// Without the control process no reservation request returns GOOD, but writes continue (SAFETY
	// §2).
	const ended = "connection to the control process closed\t" + `{"worker": "storage"`
	seen := strings.Count(n3.Logs(), ended)
	n3.KillControl()
	// Until the worker has detected the disconnect, it cannot determine the outcome of a request.
	c.Wait("the worker notices", time.Minute, func() (bool, string) { return strings.Count(n3.Logs(), ended) > seen, "" })
	last := <-send()
	var se *scsi.Sense
	if last.err != nil || !errors.As(last.res.Err(), &se) || se.Code != scsi.ASCTransition {
		t.Errorf("without control: %v, %v", last.err, last.res.Err())
	}
	a.want("write without control", scsi.StatusGood, "")(a.write())
	n3.Start()
	c.Wait("n3 serves", 30*time.Second, func() (bool, string) {
		r, err := n3.Report(ipc.Storage)
		return err == nil && r.Gate == "serving", r.Gate
	})
	if now, keys, _, _ := a.keys(); now != gen || len(keys) != 1 {
		t.Errorf("the request that was refused: generation %d became %d, keys %d", gen, now, keys)
	}
	t.Logf("PROOF reservations: %d requests GOOD, %d refused, %d unanswered, each applied once or not at all", good,
		refused, unknown)
}

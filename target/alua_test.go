package target

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// port is a gate with a fixed access state. It treats the command classes as a cluster node does
// (node/worker/storage, VolumeGate).
type port struct{ state atomic.Pointer[error] }

func (p *port) Incarnation() Incarnation { return 1 }
func (p *port) Now() env.Boot            { return 0 }
func (p *port) Enter(_ Incarnation, op Op, _ env.Boot) error {
	if op == OpInquire || op == OpReserve || op == OpLogin {
		return nil
	}
	return *p.state.Load()
}
func (p *port) Leave(Incarnation, Op, env.Boot) error { return nil }

// answersAnywhere lists the commands that a port handles even if its node does not serve the volume
// (SPC-4 5.15.2.4.4 and .5). MODE SELECT is excluded, because its settings belong to the serving
// node.
var answersAnywhere = map[string]bool{
	"INQUIRY": true, "REPORT LUNS": true, "REQUEST SENSE": true, "LOG SENSE": true, "MODE SENSE (6)": true,
	"MODE SENSE (10)": true, "READ CAPACITY (10)": true, "READ CAPACITY (16)": true, "REPORT TARGET PORT GROUPS": true,
	"REPORT SUPPORTED OPERATION CODES": true, "REPORT SUPPORTED TASK MANAGEMENT FUNCTIONS": true,
	"RECEIVE COPY STATUS (LID1)": true, "RECEIVE COPY OPERATING PARAMETERS": true, // of this session's own copies
	"RESERVE (6)": true, "RESERVE (10)": true, "RELEASE (6)": true, "RELEASE (10)": true,
}

// TestAccessStates runs every command in every access state. Initiators use the sense data to
// classify a path as ghost, pending or down, and a command that slipped through would write without
// the primary's knowledge.
func TestAccessStates(t *testing.T) {
	t.Parallel()
	for _, state := range []struct {
		err  error
		code scsi.ASC
	}{{nil, 0}, {ErrStandby, scsi.ASCStandby}, {ErrUnavailable, scsi.ASCUnavailable}, {ErrNotReady, scsi.ASCTransition}} {
		name := "active"
		if state.err != nil {
			name = state.err.Error()
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := &port{}
			l := lunOn(0, capableStore(t, 16<<10))
			l.Gate = g
			b := newBench(t, Options{}, l)
			g.state.Store(&state.err)
			c := b.login(loginOpt{name: "iqn.2026-01.net.host:a"})
			for _, x := range fenceCases(t, scsi.PRTypes[0], 0) {
				if state.err == nil && x.cmd.Op == scsi.OpSanitize {
					continue // it would continue in the background
				}
				r := c.do(0, x.cdb, x.out, x.in)
				for r.status == scsi.StatusCheckCondition && r.sense.Key == scsi.UnitAttention {
					r = c.do(0, x.cdb, x.out, x.in)
				}
				told := r.status == scsi.StatusCheckCondition && r.sense.Key == scsi.NotReady && r.sense.Code == state.code
				anywhere := answersAnywhere[x.cmd.Name] || x.cmd.Op == scsi.OpPersistentReserveIn ||
					x.cmd.Op == scsi.OpPersistentReserve
				if want := state.err != nil && !anywhere; told != want {
					t.Errorf("%s: status %v, sense %v; refused for the state of the port %v, want %v",
						x.name, r.status, r.sense, told, want)
				}
			}
		})
	}
}

// TestStandbyBeforeReservation checks that an inactive port reports its access state even if the
// command also conflicts with a reservation. Initiators take RESERVATION CONFLICT to mean that the
// path works.
func TestStandbyBeforeReservation(t *testing.T) {
	t.Parallel()
	f := newFenced(t)
	g := &port{}
	active := error(nil)
	g.state.Store(&active)
	f.conf.Targets[0].LUNs[0].Gate = g
	f.apply()
	c := f.ready(loginOpt{name: "iqn.2026-01.net.host:d"})
	f.set(t, 0, false, false)
	tur, err := scsi.Build(scsi.OpTestUnitReady, scsi.NoSA)
	if err != nil {
		t.Fatal(err)
	}
	if r := c.do(0, tur, nil, 0); r.status != scsi.StatusReservationConflict {
		t.Fatalf("active: %v %v", r.status, r.sense)
	}
	g.state.Store(&[]error{ErrStandby}[0])
	c.do(0, tur, nil, 0).want(t, "standby", scsi.StatusCheckCondition, scsi.NotReady, scsi.ASCStandby)
}

// TestPortGroups checks that every nexus gets one unit attention when a volume's paths change, and
// that REPORT TARGET PORT GROUPS then matches the configuration.
func TestPortGroups(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 1)
	groups := func(active uint16) (out []scsi.PortGroup) {
		for i := range uint16(3) {
			g := scsi.PortGroup{State: scsi.AccessStandby, Group: i + 1, Ports: []uint16{i + 1}}
			if g.Group == active {
				g.State = scsi.AccessOptimized
			}
			out = append(out, g)
		}
		return out
	}
	l.Groups = groups(1)
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	tur, err := scsi.Build(scsi.OpTestUnitReady, scsi.NoSA)
	rtpg, err2 := scsi.Build(scsi.OpMaintenanceIn, scsi.SAReportTPG, scsi.Arg{ID: scsi.FAlloc, Value: 255},
		scsi.Arg{ID: scsi.FDataFormat, Value: 1})
	if err := errors.Join(err, err2); err != nil {
		t.Fatal(err)
	}
	said := func(what string, active uint16) {
		t.Helper()
		r := c.do(1, rtpg, nil, 255)
		got, transition, err := scsi.ParsePortGroups(r.data, true)
		if err != nil || transition == 0 || !slices.EqualFunc(got, groups(active), func(a, b scsi.PortGroup) bool {
			return a.State == b.State && a.Group == b.Group && slices.Equal(a.Ports, b.Ports)
		}) {
			t.Errorf("%s: %+v, transition %d s, %v", what, got, transition, err)
		}
	}
	said("at first", 1)
	step := func(what string, code scsi.ASC, change func(*LUN)) {
		t.Helper()
		change(&b.conf.Targets[0].LUNs[0])
		b.apply()
		b.apply() // repeating it changes nothing
		if code != 0 {
			c.do(1, tur, nil, 0).want(t, what, scsi.StatusCheckCondition, scsi.UnitAttention, code)
		}
		c.do(1, tur, nil, 0).want(t, what+", again", scsi.StatusGood, 0, 0)
	}
	step("nothing changed", 0, func(l *LUN) { l.Groups = groups(1) })
	step("another node", scsi.ASCAsymmetricAccessChanged, func(l *LUN) { l.Groups = groups(2) })
	said("after the change", 2)
	step("this node serves", scsi.ASCAsymmetricAccessChanged, func(l *LUN) { l.Serving.Lease = 1 })
	step("after a loss of power", scsi.ASCPowerOn, func(l *LUN) { l.Serving = Serving{Lease: 2, PowerLost: true} })
	step("it no longer serves", 0, func(l *LUN) { l.Serving = Serving{} })
}

package target

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

const addressPort = 20001

// movingGate is a gate that a test can put on standby.
type movingGate struct {
	Open
	standby atomic.Bool
}

func (g *movingGate) Enter(_ Incarnation, op Op, _ Boot) error {
	if g.standby.Load() && op != OpInquire {
		return ErrStandby
	}
	return nil
}

// newFloatingBench returns a server whose only portal is on a floating address.
func newFloatingBench(t *testing.T) (*bench, *Address, *movingGate) {
	l, gate := lunOf(t, 0), &movingGate{}
	l.Gate = gate
	b := newBench(t, Options{}, l)
	b.conf.Addresses = []Address{{Addr: anyPort.Addr(), Port: addressPort, Targets: []string{testIQN}}}
	b.apply()
	return b, &b.conf.Addresses[0], gate
}

func TestAddressHasItsOwnPort(t *testing.T) {
	t.Parallel()
	b, a, _ := newFloatingBench(t)
	c := b.ready(loginOpt{})
	if port := b.srv.list()[0].nexus.Port; port != addressPort {
		t.Fatalf("the nexus has port %d, which belongs to the node", port)
	}
	groups := b.srv.list()[0].withAddressGroup([]scsi.PortGroup{{State: scsi.AccessOptimized, Group: 1}}, 1)
	if g := groups[1]; g.State != scsi.AccessOptimized || g.Group != addressPort ||
		!slices.Equal(g.Ports, []uint16{addressPort}) {
		t.Errorf("port groups %+v", groups)
	}
	a.OwnPorts = []string{testIQN}
	b.apply()
	c.gone() // a session never changes its port
	b.ready(loginOpt{})
	if port := b.srv.list()[0].nexus.Port; port != 1 {
		t.Errorf("a target that keeps its own port has port %d", port)
	}
}

func TestAddressExposesBoundTargets(t *testing.T) {
	t.Parallel()
	b, a, _ := newFloatingBench(t)
	c := b.ready(loginOpt{})
	a.Targets = nil
	b.apply()
	c.gone()
	if st := dial(t, b.addr()).tryLogin(loginOpt{}); st != iscsi.StatusNotFound {
		t.Errorf("login to a target that is not bound: %v", st)
	}
	a.Public = true
	b.apply()
	b.ready(loginOpt{})
}

func TestAddressHidesMove(t *testing.T) {
	t.Parallel()
	b, a, gate := newFloatingBench(t)
	reader, writer := b.ready(loginOpt{}), b.ready(loginOpt{name: "iqn.2026-01.net.host:b"})
	a.Closed = true
	b.apply()
	gate.standby.Store(true)
	reader.send(reader.command(0, scsi.Read(0, 1), nil, 512))
	writer.sendWrite(0, 1)
	reader.silent(200 * time.Millisecond)
	writer.silent(100 * time.Millisecond)
	if st := dial(t, b.addr()).tryLogin(loginOpt{}); st != iscsi.StatusServiceUnavailable {
		t.Fatalf("login during a move: %v", st)
	}

	gate.standby.Store(false)
	reader.wantStatuses(scsi.StatusBusy)
	writer.wantStatuses(scsi.StatusBusy)
	a.Closed, a.Failed = false, []string{b.conf.Targets[0].LUNs[0].Volume}
	b.apply()
	c := b.ready(loginOpt{})
	gate.standby.Store(true)
	c.do(0, scsi.Read(0, 1), nil, 512).
		want(t, "a read of a failed volume", scsi.StatusCheckCondition, scsi.NotReady, scsi.ASCStandby)
}

// A write that arrives after the node has left the address must not run, although its connection is still open.
func TestLeaveAddress(t *testing.T) {
	t.Parallel()
	for _, immediate := range []bool{false, true} {
		b, _, _ := newFloatingBench(t)
		c := b.ready(loginOpt{})
		b.srv.LeaveAddress(netip.MustParseAddr("192.0.2.1"))()
		c.nop(nil)

		notify := b.srv.LeaveAddress(anyPort.Addr())
		data := bytes.Repeat([]byte{7}, 512)
		write := c.command(0, scsi.Write(0, 1, false), data, 0)
		write.Immediate, c.limit = immediate, 300*time.Millisecond
		_, err := c.tryDo(write, data)
		notify()
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the write before the notification ended with %v, want no response", err)
		}
		c.limit = time.Minute
		c.gone()
		if got := b.ready(loginOpt{}).do(0, scsi.Read(0, 1), nil, 512); bytes.Equal(got.data, data) {
			t.Error("the write has run")
		}
	}
}

// A reset that arrives after the node has left the address must not affect other initiators.
func TestEndedSessionResetsNothing(t *testing.T) {
	t.Parallel()
	for _, f := range []iscsi.TaskFunc{iscsi.FuncLUReset, iscsi.FuncTargetWarmReset, iscsi.FuncTargetColdReset} {
		t.Run(f.String(), func(t *testing.T) {
			t.Parallel()
			b, _, _ := newFloatingBench(t)
			old := b.ready(loginOpt{})
			notify := b.srv.LeaveAddress(anyPort.Addr())
			defer notify()
			other := b.ready(loginOpt{name: "iqn.2026-01.net.host:b"})
			old.tmf(f, 0, iscsi.ReservedTag, 0)
			old.silent(300 * time.Millisecond)
			if res := other.do(0, scsi.Read(0, 1), nil, 512); res.status != scsi.StatusGood {
				t.Errorf("the read of the other initiator got %+v", res)
			}
		})
	}
}

// A request that arrives while its session ends gets no Reject. QEMU fails a rejected command, but
// retries a command after its connection is lost.
func TestEndedSessionRejectsNothing(t *testing.T) {
	t.Parallel()
	data := make([]byte, 512)
	for name, send := range map[string]func(*client){
		"command": func(c *client) {
			write := c.command(0, scsi.Write(0, 1, false), data, 0)
			write.Immediate, write.Final = true, true // like a command that was in the window just before the end
			c.send(write, data)
		},
		"data of an aborted task": func(c *client) {
			c.send(&iscsi.DataOut{Final: true, ITT: 0x7777, TTT: iscsi.ReservedTag}, data)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, _, _ := newFloatingBench(t)
			c := b.ready(loginOpt{})
			s := b.srv.list()[0]
			setEnded := func(ended bool) {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.ended = ended
			}
			setEnded(true) // the state of session.end before it closes the connections
			defer setEnded(false)
			send(c)
			c.silent(300 * time.Millisecond)
		})
	}
}

// TestAddressRulesAreMissed checks that disabling a rule for floating addresses makes its test fail.
func TestAddressRulesAreMissed(t *testing.T) {
	testproc.AllRulesOn(t)
	run := testproc.Mutated(t)
	for rule, test := range map[mutation.Rule]string{
		mutation.AddressResetsFirst: "^TestLeaveAddress$",
		mutation.AddressHidesMove:   "^TestAddressHidesMove$",
		mutation.AddressOwnPort:     "^TestAddressHasItsOwnPort$",
	} {
		out, err := run(string(rule), test)
		if err == nil || !bytes.Contains(out, []byte("--- FAIL: ")) {
			t.Errorf("%s is disabled, but its test does not fail: %v\n%s", rule, err, out)
		}
	}
}

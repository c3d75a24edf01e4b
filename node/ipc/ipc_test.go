package ipc

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap/zaptest"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// patience limits each wait for a condition.
const patience = time.Minute

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type recorder struct {
	mu     sync.Mutex
	states []Stamp
	last   State
	leases []Lease
	ready  []bool
	down   bool
}

func (r *recorder) OnState(s State) {
	r.mu.Lock()
	r.states, r.last = append(r.states, s.Stamp), s
	r.mu.Unlock()
}
func (r *recorder) OnLease(l Lease, ready bool) {
	r.mu.Lock()
	r.leases, r.ready = append(r.leases, l), append(r.ready, ready)
	r.mu.Unlock()
}
func (r *recorder) OnShutdown()        { r.mu.Lock(); r.down = true; r.mu.Unlock() }
func (r *recorder) Report(rep *Report) { rep.Gate = "serving" }

func start(t *testing.T) (*Server, *recorder, string) {
	t.Helper()
	r := &recorder{}
	s, path := startWith(t, r)
	return s, r, path
}

func startWith(t *testing.T, h Handler) (*Server, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "w.sock")
	s, err := Listen(path, WorkerHello{Kind: Storage, Incarnation: "w1", PID: 1}, h, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); s.Serve(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return s, path
}

func run(t *testing.T, c *Control, request func(Request)) chan error {
	done := make(chan error, 1)
	if request == nil {
		request = func(Request) {}
	}
	go func() { done <- c.Run(func(Report) {}, request) }()
	t.Cleanup(func() { _ = c.Close() })
	return done
}

// ended waits for a connection to close. If it stays open, the test fails instead of hanging.
func ended(t *testing.T, done chan error) error {
	t.Helper()
	select {
	case err := <-done:
		return err
	case <-time.After(time.Minute):
		t.Fatal("the link goes on")
		return nil
	}
}

func TestWorkerRefusesWhatIsOlder(t *testing.T) {
	for _, c := range []struct {
		name string
		s    Stamp
		ok   bool
	}{
		{"same again", Stamp{10, 3, 2}, true},
		{"newer", Stamp{11, 3, 2}, true},
		{"older index", Stamp{9, 3, 2}, false},
		{"older view, newer index", Stamp{12, 2, 2}, false},
		{"older epoch, newer index", Stamp{12, 3, 1}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, r, path := start(t)
			ctl, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
			if err != nil {
				t.Fatal(err)
			}
			done := run(t, ctl, nil)
			if err := ctl.State(State{Stamp: Stamp{10, 3, 2}}); err != nil {
				t.Fatal(err)
			}
			if err := ctl.State(State{Stamp: c.s}); err != nil {
				t.Fatal(err)
			}
			if c.ok {
				testwait.Until(t, "obeyed", patience, func() bool {
					r.mu.Lock()
					defer r.mu.Unlock()
					return len(r.states) == 2
				})
				return
			}
			if err := ended(t, done); !errors.Is(err, ErrRefused) {
				t.Fatalf("link ended with %v, want a refusal", err)
			}
			r.mu.Lock()
			defer r.mu.Unlock()
			if len(r.states) != 1 {
				t.Fatalf("obeyed %v", r.states)
			}
			rep, err := Status(t.Context(), path)
			if err != nil || rep.Refusals != 1 || rep.Highest != (Stamp{10, 3, 2}) {
				t.Fatalf("%+v %v", rep, err)
			}
		})
	}
}

func TestNewerControlProcessWins(t *testing.T) {
	_, r, path := start(t)
	old, err := Connect(t.Context(), path, ControlHello{Incarnation: 5})
	if err != nil {
		t.Fatal(err)
	}
	oldDone := run(t, old, nil)
	young, err := Connect(t.Context(), path, ControlHello{Incarnation: 6})
	if err != nil {
		t.Fatal(err)
	}
	run(t, young, nil)
	if err := ended(t, oldDone); err == nil {
		t.Fatal("the old control was not dropped")
	}
	if _, err := Connect(t.Context(), path, ControlHello{Incarnation: 5}); !errors.Is(err, ErrRefused) {
		t.Fatalf("an old control came back: %v", err)
	}
	if err := young.State(State{Stamp: Stamp{1, 1, 1}}); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the young one is obeyed", patience, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.states) == 1
	})
}

func TestLeaseWaitsForItsMinimumIndex(t *testing.T) {
	_, r, path := start(t)
	ctl, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	run(t, ctl, nil)
	for _, f := range []func() error{
		func() error { return ctl.State(State{Stamp: Stamp{10, 1, 1}}) },
		func() error { return ctl.Lease(Lease{Stamp{12, 1, 1}, 100}) },
		func() error { return ctl.State(State{Stamp: Stamp{12, 1, 1}}) },
		func() error { return ctl.Lease(Lease{Stamp{12, 1, 1}, 101}) },
	} {
		if err := f(); err != nil {
			t.Fatal(err)
		}
	}
	testwait.Until(t, "two leases", patience, func() bool { r.mu.Lock(); defer r.mu.Unlock(); return len(r.ready) == 2 })
	if r.ready[0] || !r.ready[1] {
		t.Fatalf("ready: %v, want false then true", r.ready)
	}
}

func TestARequestSurvivesARestartOfControl(t *testing.T) {
	s, _, path := start(t)
	first, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan Request, 4)
	run(t, first, func(r Request) { got <- r })
	type answer struct {
		r   Reply
		err error
	}
	ans := make(chan answer, 1)
	go func() {
		r, err := s.Request(t.Context(), "volume.ready", map[string]string{"uuid": "u"})
		ans <- answer{r, err}
	}()
	a := <-got
	_ = first.Close() // the control process dies before it replies
	second, err := Connect(t.Context(), path, ControlHello{Incarnation: 2})
	if err != nil {
		t.Fatal(err)
	}
	run(t, second, func(r Request) { got <- r })
	b := <-got
	if a.Seq != b.Seq || a.Worker != b.Worker {
		t.Fatalf("repeated as %+v, was %+v", b, a)
	}
	if err := second.Reply(Reply{Seq: b.Seq, Index: 7}); err != nil {
		t.Fatal(err)
	}
	if x := <-ans; x.err != nil || x.r.Index != 7 {
		t.Fatalf("%+v", x)
	}
}

func TestFramesBeforeHelloAndHugeFramesEndTheConnection(t *testing.T) {
	_, _, path := start(t)
	for name, raw := range map[string][]byte{
		"state first": func() []byte {
			j, _ := json.Marshal(frame{T: TState})
			return append([]byte{0, 0, 0, byte(len(j))}, j...)
		}(),
		"huge":    {0xff, 0xff, 0xff, 0xff},
		"no json": {0, 0, 0, 1, '{'},
	} {
		c, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write(raw); err != nil {
			t.Fatal(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(time.Minute))
		b := make([]byte, 1)
		for {
			if _, err = c.Read(b); err != nil {
				break
			}
		}
		if os.IsTimeout(err) {
			t.Errorf("%s: connection stays open", name)
		}
		_ = c.Close()
	}
}

func TestHoldIsExclusiveAndNamesTheHolder(t *testing.T) {
	dir := t.TempDir()
	f, err := LockProcess(dir, "storage", "x")
	if err != nil {
		t.Fatal(err)
	}
	_, err = LockProcess(dir, "storage", "y")
	if !errors.Is(err, os.ErrExist) || !strings.Contains(err.Error(), "locked by pid") {
		t.Fatalf("second hold: %v", err)
	}
	p, err := ReadPID(PIDFile(dir, "storage"))
	if err != nil || !p.Alive() || p.Incarnation != "x" {
		t.Fatalf("%+v %v", p, err)
	}
	p.Start++
	if p.Alive() {
		t.Fatal("another process with this pid counts as this one")
	}
	_ = f.Close()
	f, err = LockProcess(dir, "storage", "y")
	if err != nil {
		t.Fatal(err)
	}
	_ = f.Close()
}

type answerer struct{ recorder }

func (*answerer) Answer(t Type, body func(any) error) (any, error) {
	var q EventsAfter
	if err := body(&q); err != nil {
		return nil, err
	}
	return Events{Worker: string(t), Last: q.After + 1}, nil
}

// TestAsk checks that a query needs no hello and does not displace the control process, and that a
// worker that cannot answer closes the connection.
func TestAsk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "w.sock")
	s, err := Listen(path, WorkerHello{Kind: Storage, Incarnation: "w1", PID: 1}, &answerer{}, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); s.Serve(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	ctl, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	ended := run(t, ctl, nil)
	var e Events
	if err := Query(t.Context(), path, TEvents, EventsAfter{After: 41}, &e); err != nil || e.Last != 42 || e.Worker != "events" {
		t.Errorf("%+v, %v", e, err)
	}
	select {
	case err := <-ended:
		t.Errorf("the question ended control's connection: %v", err)
	default:
	}
	_, _, old := start(t)
	if err := Query(t.Context(), old, TStats, struct{}{}, &e); err == nil {
		t.Error("a worker without answers gave one")
	}
	past, stop := context.WithCancel(t.Context())
	stop()
	if err := Query(past, path, TStats, struct{}{}, &e); !errors.Is(err, context.Canceled) {
		t.Errorf("%v", err)
	}
}

// TestStateTravelsInParts checks that the worker always has the full state, and that unchanged
// parts are not sent.
func TestStateTravelsInParts(t *testing.T) {
	raw := rapid.Map(rapid.IntRange(0, 2), func(n int) json.RawMessage { return json.RawMessage(strconv.Itoa(n)) })
	rapid.Check(t, func(rt *rapid.T) {
		var sent, last State
		for range rapid.IntRange(1, 6).Draw(rt, "states") {
			s := State{Members: raw.Draw(rt, "members"), Storage: raw.Draw(rt, "storage"),
				Reservations: raw.Draw(rt, "reservations"), Lockspaces: raw.Draw(rt, "lockspaces"),
				Volumes: rapid.MapOfN(rapid.SampledFrom([]string{"a", "b", "c"}), raw, 0, 3).Draw(rt, "volumes"),
				Targets: rapid.MapOfN(rapid.SampledFrom([]string{"a", "b", "c"}), raw, 0, 3).Draw(rt, "targets"),
				Nouns:   rapid.MapOfN(rapid.SampledFrom([]string{"a", "b", "c"}), raw, 0, 3).Draw(rt, "nouns")}
			part := s.without(&sent)
			for id, v := range part.Volumes {
				if bytes.Equal(v, sent.Volumes[id]) {
					rt.Fatalf("volume %s is sent again", id)
				}
			}
			for iqn, v := range part.Targets {
				if bytes.Equal(v, sent.Targets[iqn]) {
					rt.Fatalf("target %s is sent again", iqn)
				}
			}
			b, err := json.Marshal(part)
			if err != nil {
				rt.Fatal(err)
			}
			var got State
			if err := json.Unmarshal(b, &got); err != nil {
				rt.Fatal(err)
			}
			got.with(&last)
			if !reflect.DeepEqual(got, s) {
				rt.Fatalf("arrived as %+v\nwas %+v", got, s)
			}
			sent, last = s, got
		}
	})
}

// stateOf returns a state of sub-machine 3 at the given index, with one target for each name.
func stateOf(index uint64, targets ...string) State {
	s := State{Stamp: Stamp{Index: index}, Storage: json.RawMessage(`{"generation":1,"targets":null}`),
		Targets: map[string]json.RawMessage{}}
	for _, t := range targets {
		s.Targets[t] = json.RawMessage(`{"iqn":"` + t + `"}`)
	}
	return s
}

// TestAMissingStateIsNoticed checks that a worker rejects later states if a state is lost or
// reordered, because only changes are sent. The worker closes the connection, and receives the full
// state on the next one.
func TestAMissingStateIsNoticed(t *testing.T) {
	for name, order := range map[string][]int{"lost": {0, 2}, "late": {0, 2, 1}, "twice": {0, 1, 1}} {
		t.Run(name, func(t *testing.T) {
			_, r, path := start(t)
			ctl, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
			if err != nil {
				t.Fatal(err)
			}
			done := run(t, ctl, nil)
			states := []State{stateOf(1, "a"), stateOf(2, "a", "b"), stateOf(2, "a", "b", "c")}
			var sent State
			frames := make([]State, len(states))
			for i, s := range states {
				s.Number = uint64(i + 1)
				frames[i], sent = s.without(&sent), s
			}
			for _, i := range order {
				_ = ctl.conn.Send(TState, frames[i])
			}
			if err := ended(t, done); !errors.Is(err, ErrRefused) {
				t.Fatalf("the link ended with %v, want a refusal", err)
			}

			again, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
			if err != nil {
				t.Fatal(err)
			}
			run(t, again, nil)
			if err := again.State(states[2]); err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, "the worker has all targets", patience, func() bool {
				r.mu.Lock()
				defer r.mu.Unlock()
				return reflect.DeepEqual(r.last.Targets, states[2].Targets)
			})
		})
	}
}

func TestControlRefusesAWorkerThatIsTooOld(t *testing.T) {
	s, _, path := start(t)
	s.mu.Lock()
	s.hello.Protocol = OldestProtocol - 1
	s.mu.Unlock()
	if _, err := Connect(t.Context(), path, ControlHello{Incarnation: 1}); !errors.Is(err, ErrTooOld) {
		t.Errorf("got %v, want %v", err, ErrTooOld)
	}
}

// TestWorkerRefusesAControlProcessThatIsTooOld also checks that only a worker without a state exits.
func TestWorkerRefusesAControlProcessThatIsTooOld(t *testing.T) {
	for _, hasState := range []bool{false, true} {
		_, r, path := start(t)
		if hasState {
			ctl, err := Connect(t.Context(), path, ControlHello{Incarnation: 1})
			if err != nil {
				t.Fatal(err)
			}
			run(t, ctl, nil)
			if err := ctl.State(stateOf(1)); err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, "the state", patience, func() bool { r.mu.Lock(); defer r.mu.Unlock(); return len(r.states) == 1 })
		}
		c, err := net.Dial("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		old := &Control{conn: NewConn(c)}
		err = old.hello(ControlHello{Incarnation: 2, Protocol: OldestProtocol - 1})
		_ = old.Close()
		r.mu.Lock()
		if !errors.Is(err, ErrRefused) || r.down == hasState {
			t.Errorf("with a state %v: got %v and the shutdown %v", hasState, err, r.down)
		}
		r.mu.Unlock()
	}
}

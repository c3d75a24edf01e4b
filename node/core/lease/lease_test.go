package lease

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bubbleClock is a real clock that, unlike env.Real, follows the fake time inside a synctest
// bubble.
type bubbleClock struct {
	env.Real
	began time.Time
}

func newBubbleClock() env.Clock { return bubbleClock{began: time.Now()} }

func (c bubbleClock) Now() env.Boot { return env.Boot(time.Hour + time.Since(c.began)) }

// testLeader is a test fixture with a leader and one member, connected by a pipe.
type testLeader struct {
	g         *Granter
	r         *Renewer
	verifyErr atomic.Pointer[error]
	verified  atomic.Int64
	leads     atomic.Bool

	mu     sync.Mutex
	rec    members.Record
	ends   []env.Boot
	sentBy []env.Boot // the time at which each grant arrived
	denies []Denial
	dialed []string
}

func newTestLeader(t *testing.T, inc uint64) *testLeader {
	s := &testLeader{rec: members.Record{Name: "n1", Incarnation: 1, BootID: "b1", Status: members.Member}}
	s.leads.Store(true)
	log, clock := zaptest.NewLogger(t), newBubbleClock()
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	t.Cleanup(func() { cancel(); wg.Wait() })
	s.g = NewGranter(Granter{Logs: func() map[string]raftlog.Position { return nil }, TTL: 400 * time.Millisecond,
		Clock: clock, Log: log,
		Verify: func(context.Context) error {
			s.verified.Add(1)
			if e := s.verifyErr.Load(); e != nil {
				return *e
			}
			return nil
		},
		Leader: func() (localnode.Peer, bool) { return localnode.Peer{Name: "n9", Raft: "n9:1"}, s.leads.Load() },
		Member: func(n string) (members.Record, ipc.Stamp, bool) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.rec, ipc.Stamp{Index: 7, View: 2, Epoch: 3}, n == s.rec.Name
		},
		Heard: func(Renewal) bool { return true }, Spoke: func(Renewal) {}, Came: func(Renewal) {},
		Ask: func(string) []string { return nil }, Lost: func(string) {},
	})
	wg.Go(func() { s.g.Run(ctx) })
	s.r = &Renewer{Interval: 20 * time.Millisecond, TTL: 400 * time.Millisecond, Clock: clock, Log: log,
		Leader: func() (localnode.Peer, bool) { return localnode.Peer{}, false },
		Peers:  func() []localnode.Peer { return []localnode.Peer{{Name: "p", Raft: "p:1"}} },
		Fill:   func() Renewal { return Renewal{Node: "n1", Incarnation: inc, BootID: "b1"} },
		Dial: func(_ context.Context, p localnode.Peer) (net.Conn, error) {
			s.mu.Lock()
			s.dialed = append(s.dialed, p.Name)
			s.mu.Unlock()
			a, b := net.Pipe()
			wg.Go(func() { _ = s.g.Serve(ctx, "n1", b) })
			return a, nil
		},
		Granted: func(end env.Boot, _ Grant) {
			s.mu.Lock()
			s.ends = append(s.ends, end)
			s.sentBy = append(s.sentBy, clock.Now())
			s.mu.Unlock()
		},
		Denied: func(d Denial) { s.mu.Lock(); s.denies = append(s.denies, d); s.mu.Unlock() },
	}
	wg.Go(func() { s.r.Run(ctx) })
	return s
}

func (s *testLeader) wait(t *testing.T, what string, ok func() bool) {
	t.Helper()
	testwait.Until(t, what, time.Minute, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return ok()
	})
}

func TestALeaseCountsFromTheSendOfItsRequest(t *testing.T) {
	s := newTestLeader(t, 1)
	s.wait(t, "five grants", func() bool { return len(s.ends) >= 5 })
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, e := range s.ends {
		if e.Sub(s.sentBy[i]) > s.g.TTL {
			t.Fatalf("lease %d ends %v after its grant came: more than the TTL", i, e.Sub(s.sentBy[i]))
		}
	}
	if s.verified.Load() == 0 {
		t.Fatal("granted without a proof of leadership")
	}
}

func TestNoGrantWithoutVerifiedLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestLeader(t, 1)
		s.wait(t, "a grant", func() bool { return len(s.ends) > 0 })
		err := errors.New("deposed")
		s.verifyErr.Store(&err)
		// A grant that was verified earlier may still be in flight for a few rounds.
		before := s.verified.Load()
		s.wait(t, "five failed verifications", func() bool { return s.verified.Load() >= before+5 })
		s.mu.Lock()
		n := len(s.ends)
		s.mu.Unlock()
		time.Sleep(300 * time.Millisecond)
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.ends) != n {
			t.Fatalf("%d grants of a leader that cannot prove it", len(s.ends)-n)
		}
	})
}

func TestDenialNamesTheLeader(t *testing.T) {
	s := newTestLeader(t, 1)
	s.leads.Store(false)
	s.wait(t, "the hint is followed", func() bool {
		for _, d := range s.dialed {
			if d == "n9" {
				return true
			}
		}
		return false
	})
	s.leads.Store(true)
	s.wait(t, "a grant", func() bool { return len(s.ends) > 0 })
}

func TestDenialRequestsAdmission(t *testing.T) {
	for name, c := range map[string]struct {
		inc  uint64
		rec  members.Record
		code Code
	}{
		"old incarnation": {1, members.Record{Name: "n1", Incarnation: 2, BootID: "b1", Status: members.Member}, Admit},
		"evicted":         {1, members.Record{Name: "n1", Incarnation: 1, BootID: "b1", Status: members.Evicted}, Admit},
		"rebooted":        {1, members.Record{Name: "n1", Incarnation: 1, BootID: "b0", Status: members.Member}, Admit},
		"removed":         {1, members.Record{Name: "other"}, Unknown},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestLeader(t, c.inc)
			s.mu.Lock()
			s.rec = c.rec
			s.ends = nil
			s.mu.Unlock()
			s.wait(t, "told", func() bool { return len(s.denies) > 0 && s.denies[len(s.denies)-1].Code == c.code })
		})
	}
}

func TestNodeCannotRenewForAnother(t *testing.T) {
	s := newTestLeader(t, 1)
	a, b := net.Pipe()
	done := make(chan error, 1)
	go func() { done <- s.g.Serve(t.Context(), "n2", b) }()
	c := ipc.NewConn(a)
	if err := c.Send(tRenew, Renewal{Node: "n1", Incarnation: 1, BootID: "b1"}); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err == nil {
		t.Fatal("n2 renewed for n1")
	}
	_ = c.Close()
}

// TestADeadLeadersStreamIsLeft simulates a power loss of the old leader. The stream to it neither
// closes nor responds, and a dial is not refused. A member that follows the new leader must not
// lose its lease because of that.
func TestADeadLeadersStreamIsLeft(t *testing.T) {
	for _, at := range []string{"stream", "dial", "refusals"} {
		t.Run(at, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const ttl = 2 * time.Second
				var leads atomic.Pointer[localnode.Peer]
				leads.Store(&localnode.Peer{Name: "old", Raft: "old:1"})
				dialed := make(chan string, 10)
				var tries atomic.Int32
				var ends []net.Conn
				r := &Renewer{Interval: 20 * time.Millisecond, TTL: ttl, Clock: newBubbleClock(), Log: zap.NewNop(),
					Leader: func() (localnode.Peer, bool) { return *leads.Load(), true },
					Peers:  func() []localnode.Peer { return []localnode.Peer{{Name: "old", Raft: "old:1"}} },
					Fill:   func() Renewal { return Renewal{} },
					Dial: func(ctx context.Context, p localnode.Peer) (net.Conn, error) {
						dialed <- p.Name
						if at == "refusals" && p.Name == "old" {
							if tries.Add(1) == 2 {
								leads.Store(&localnode.Peer{Name: "new", Raft: "new:1"})
							}
							return nil, syscall.ECONNREFUSED
						}
						if at == "dial" {
							<-ctx.Done()
							return nil, ctx.Err()
						}
						a, b := net.Pipe()
						ends = append(ends, b)
						go func() { _, _ = io.Copy(io.Discard, b) }() // accept all data, like a socket buffer
						return a, nil
					}}
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan struct{})
				go func() { defer close(done); r.Run(ctx) }()
				<-dialed
				if at == "refusals" {
					<-dialed
				}
				time.Sleep(50 * time.Millisecond)
				began := time.Now()
				leads.Store(&localnode.Peer{Name: "new", Raft: "new:1"})
				if p := <-dialed; p != "new" || time.Since(began) > ttl/2 {
					t.Errorf("%s was asked %v after the election", p, time.Since(began))
				}
				cancel()
				<-done
				for _, c := range ends {
					_ = c.Close()
				}
			})
		})
	}
}

// TestSilentStreamTriggersASecondOne simulates a first connection whose packets are lost
// repeatedly.
func TestSilentStreamTriggersASecondOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 4 * time.Second
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		began, granted, tries := time.Now(), make(chan time.Duration, 1), 0
		var mu sync.Mutex
		r := &Renewer{Interval: 20 * time.Millisecond, TTL: ttl, Clock: newBubbleClock(), Log: zaptest.NewLogger(t),
			Leader: func() (localnode.Peer, bool) { return localnode.Peer{Name: "n9", Raft: "n9:1"}, true },
			Fill:   func() Renewal { return Renewal{Node: "n1"} },
			Granted: func(env.Boot, Grant) {
				select {
				case granted <- time.Since(began):
				default:
				}
			},
			Dial: func(ctx context.Context, _ localnode.Peer) (net.Conn, error) {
				mu.Lock()
				tries++
				first := tries == 1
				mu.Unlock()
				if first {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				a, b := net.Pipe()
				wg.Go(func() {
					c := ipc.NewConn(b)
					defer c.Close()
					for {
						_, body, err := c.Recv()
						var m Renewal
						if err != nil || body(&m) != nil || c.Send(tGrant, Grant{Seq: m.Seq, TTL: ttl}) != nil {
							return
						}
					}
				})
				return a, nil
			}}
		wg.Go(func() { r.Run(ctx) })
		if after := <-granted; after > ttl*3/4 {
			t.Errorf("the first grant came after %v, of a lease of %v", after, ttl)
		}
		time.Sleep(ttl / 2)
		mu.Lock()
		defer mu.Unlock()
		if tries != 2 {
			t.Errorf("%d streams were opened, want 2", tries)
		}
	})
}

// TestLateRenewalIsIgnored checks that a renewal is ignored if a newer one has already arrived
// on another stream.
func TestLateRenewalIsIgnored(t *testing.T) {
	tb := NewTable(detect.Default(time.Second), env.NewManual(env.Boot(time.Hour)))
	tb.Lead()
	say := func(sent env.Boot, state string) bool {
		_, ok := tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 1, Sent: sent,
			Volumes: []ipc.VolumeReport{{UUID: "a", State: state}}}, 1, nil)
		return ok
	}
	if !say(20, "standby") || say(10, "serving") {
		t.Error("the late one is granted, or the first is not")
	}
	if s := tb.Leases()["n1"]; len(s.Volumes) != 1 || s.Volumes[0].State != "standby" {
		t.Errorf("the leader believes %+v", s)
	}
	if !say(0, "serving") {
		t.Error("a node that went back to an older version gets no lease")
	}
}

// TestSlowVerificationKeepsTheStream checks that a slow verification of leadership keeps the stream
// open. On a lossy network, a new stream would take longer than the rest of the lease.
func TestSlowVerificationKeepsTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestLeader(t, 1)
		s.wait(t, "a grant", func() bool { return len(s.ends) > 0 })
		slow := fmt.Errorf("verify leader: %w", context.DeadlineExceeded)
		s.verifyErr.Store(&slow)
		time.Sleep(s.g.TTL / 2)
		s.verifyErr.Store(nil)
		s.mu.Lock()
		n := len(s.ends)
		s.mu.Unlock()
		s.wait(t, "more grants", func() bool { return len(s.ends) > n+3 })
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.dialed) != 1 || len(s.denies) != 0 {
			t.Errorf("%d streams and %d refusals while the leader was slow", len(s.dialed), len(s.denies))
		}
	})
}

// TestVerificationsAreBatched checks that many renewals share one verification of leadership, which
// costs a request to every node. An isolated renewal does not wait.
func TestVerificationsAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestLeader(t, 1)
		s.wait(t, "a grant", func() bool { return len(s.ends) > 0 })
		a, b := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, a) }()
		defer b.Close()
		proofs, began := s.verified.Load(), time.Now()
		const n = 500
		for range n {
			s.g.queue <- pendingRenewal{Renewal{Node: "n1", Incarnation: 1, BootID: "b1"}, ipc.NewConn(b), b, false}
		}
		took := time.Since(began)
		if got, most := s.verified.Load()-proofs, int64(took/(s.g.TTL/40))+2; got > most || got >= n/5 {
			t.Errorf("%d proofs for %d renewals within %v, want at most %d", got, n, took, most)
		}
	})
}

// TestPendingRenewalPreventsEviction checks that a leader that temporarily cannot verify its
// leadership does not declare a node lost whose renewals are waiting for that verification.
func TestPendingRenewalPreventsEviction(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	cfg := detect.Default(time.Second)
	tb := NewTable(cfg, clock)
	tb.Lead()
	ms := []detect.Member{{Node: "n1", Incarnation: 1}, {Node: "n2", Incarnation: 1}}
	for range 100 { // 5 s
		clock.Step(cfg.Tick)
		tb.Tick()
		tb.RecordArrival(Renewal{Node: "n1", Incarnation: 1})
		for _, l := range tb.lost("n0", ms) {
			if l.Node != "n2" {
				t.Fatalf("%s is accused while its renewals wait", l.Node)
			}
		}
	}
	var lost []string
	for range 30 {
		clock.Step(cfg.Tick)
		tb.Tick()
		lost = nil
		for _, l := range tb.lost("n0", ms) {
			lost = append(lost, l.Node)
		}
	}
	if len(lost) != 2 {
		t.Errorf("1.5 s after n1's last word only %v are lost", lost)
	}
}

// TestOnlyTheAdmittedBootRenews simulates a reset of n2. Its new kernel requests leases
// and is denied, and its request for admission does not get through. The admitted kernel must be
// detected as dead.
func TestOnlyTheAdmittedBootRenews(t *testing.T) {
	for _, next := range []Renewal{
		{Node: "n2", Incarnation: 1, BootID: "new"},
		{Node: "n2", Incarnation: 0, BootID: "old"}, // its disk was rolled back
	} {
		clock := env.NewManual(env.Boot(time.Hour))
		cfg := detect.Default(time.Second)
		tb := NewTable(cfg, clock)
		tb.Lead()
		ms := []detect.Member{{Node: "n1", Incarnation: 1, BootID: "b"}, {Node: "n2", Incarnation: 1, BootID: "old"}}
		tb.RecordRenewal(Renewal{Node: "n2", Incarnation: 1, BootID: "old"}, 1, []string{"n1"})

		var lost []detect.Lost
		for range 5 * cfg.TTL / cfg.Tick {
			clock.Step(cfg.Tick)
			tb.Tick()
			tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 1, BootID: "b"}, 1, []string{"n1"})
			tb.RecordArrival(next)
			if lost = tb.lost("n1", ms); len(lost) > 0 {
				break
			}
		}
		if len(lost) != 1 || lost[0].Node != "n2" {
			t.Errorf("%+v asks in vain, and the dead kernel of n2 is a member for ever: lost %v", next, lost)
		}
	}
}

// TestRebootedNodesDoNotIsolateTheLeader simulates a reset of all nodes. Their new kernels are
// denied leases until the old leases have expired. The leader must not consider itself deaf,
// because a leadership transfer would restart that wait.
func TestRebootedNodesDoNotIsolateTheLeader(t *testing.T) {
	voters := []string{"n1", "n2", "n3"}
	for _, asks := range []bool{true, false} {
		clock := env.NewManual(env.Boot(time.Hour))
		cfg := detect.Default(time.Second)
		tb := NewTable(cfg, clock)
		tb.Lead()
		ms := []detect.Member{{Node: "n2", Incarnation: 1, BootID: "old", Lease: 10 * time.Second},
			{Node: "n3", Incarnation: 1, BootID: "old", Lease: 10 * time.Second}}
		var lost []detect.Lost
		for range 20 * cfg.TTL / cfg.Tick {
			clock.Step(cfg.Tick)
			tb.Tick()
			for _, m := range ms {
				if asks {
					tb.RecordArrival(Renewal{Node: m.Node, Incarnation: 1, BootID: "new"})
				}
			}
			if lost = tb.lost("n1", ms); len(lost) > 0 {
				break
			}
		}
		if len(lost) != 2 || tb.LeaderIsolated("n1", lost, voters) == asks {
			t.Errorf("they ask: %v; lost are %v, and the leader hears badly: %v", asks, lost, tb.LeaderIsolated("n1", lost, voters))
		}
	}
}

// When the leader's port fails, the leases of the other nodes expire a moment apart. The first of them must not be
// evicted as if it were the only one.
func TestLeaderIsIsolatedAtTheFirstExpiry(t *testing.T) {
	for _, n3Renews := range []bool{false, true} {
		clock := env.NewManual(env.Boot(time.Hour))
		cfg := detect.Default(time.Second)
		tb := NewTable(cfg, clock)
		tb.Lead()
		ms := []detect.Member{{Node: "n2", Incarnation: 1}, {Node: "n3", Incarnation: 1}}
		var lost []detect.Lost
		for tick := 0; len(lost) == 0; tick++ {
			clock.Step(cfg.Tick)
			tb.Tick()
			for i, m := range ms {
				if tick < 40+3*i || i == 1 && n3Renews {
					tb.RecordArrival(Renewal{Node: m.Node, Incarnation: 1})
					tb.t.Heard(m.Node, 1, clock.Now())
				}
			}
			lost = tb.lost("n1", ms)
		}
		if got := tb.LeaderIsolated("n1", lost, []string{"n1", "n2", "n3"}); len(lost) != 1 || got == n3Renews {
			t.Errorf("n3 renews: %v; lost are %v, and the leader is isolated: %v", n3Renews, lost, got)
		}
	}
}

// TestALongerLeaseIsGivenFirst checks that a lease extension is not removed before the node has
// received an extended lease, however long the node has been a member.
func TestALongerLeaseIsGivenFirst(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	cfg := detect.Default(time.Second)
	tb := NewTable(cfg, clock)
	tb.Lead()
	m := detect.Member{Node: "n1", Incarnation: 1, Lease: 10 * time.Second}
	after := func(d time.Duration) bool {
		clock.Step(d)
		tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 1}, 1, nil)
		return tb.Restarted(m)
	}
	if !after(time.Minute) {
		t.Fatal("an ordinary renewal after a minute does not end it")
	}
	tb.Stay("n1")
	if after(cfg.Patience(m)) {
		t.Error("taken back while it may run")
	}
	if !after(1) {
		t.Error("never taken back")
	}
}

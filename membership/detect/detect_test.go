package detect

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

const ms = time.Millisecond

func at(d time.Duration) env.Boot { return env.Boot(d) }

func TestALeaseEndsAfterTTLAndMargin(t *testing.T) {
	cfg := Default(2 * time.Second)
	tb := New(cfg)
	tb.Lead(0)
	n := []Member{{"n1", 1, "b", 0}}
	for now := time.Duration(0); now < 10*time.Second; now += cfg.Tick {
		tb.Tick(at(now))
		if now == time.Second {
			tb.Heard("n1", 1, at(now))
		}
		lost := len(tb.Lost(n, at(now))) == 1
		if want := now >= time.Second+cfg.TTL+cfg.Margin; lost != want {
			t.Fatalf("at %v: lost %v", now, lost)
		}
	}
}

func TestANewLeaderWaitsForTheOldOnesLeases(t *testing.T) {
	cfg := Default(2 * time.Second)
	tb := New(cfg)
	tb.Lead(at(100 * time.Second))
	n := []Member{{"n1", 1, "b", 0}}
	tb.Lost(n, at(100*time.Second))
	if l := tb.Lost(n, at(100*time.Second+cfg.TTL)); len(l) != 0 {
		t.Fatalf("accused within the old leader's lease: %v", l)
	}
	if l := tb.Lost(n, at(100*time.Second+cfg.TTL+cfg.Margin)); len(l) != 1 {
		t.Fatal("never accused")
	}
}

// The old leader died at 100 s and the new one has led since 101 s. A majority has not followed the
// old leader since its death. So its leases expire 2 s after its death, not 2 s after the election.
func TestOldLeasesExpireWithOldLeadersMajority(t *testing.T) {
	cfg := Default(2 * time.Second)
	lead, died := at(101*time.Second), at(100*time.Second)
	voters := []string{"a", "b", "c", "d", "e"}
	n := []Member{{"n1", 1, "b", 0}}
	for _, c := range []struct {
		name string
		free map[string]env.Boot
		want env.Boot // earliest time at which the lease can be over
	}{
		{"nobody has said", nil, lead},
		{"two of five", map[string]env.Boot{"a": died, "b": died}, lead},
		{"a majority", map[string]env.Boot{"a": died.Add(-ms), "b": died, "c": died.Add(-ms)}, died},
		{"one obeyed longer than the others", map[string]env.Boot{"a": died, "b": died.Add(300 * ms), "c": died},
			died.Add(300 * ms)},
		{"which the rest makes good", map[string]env.Boot{"a": died, "b": died.Add(300 * ms), "c": died, "d": died}, died},
		{"who does not vote does not count", map[string]env.Boot{"a": died, "x": died, "c": died}, lead},
	} {
		tb := New(cfg)
		tb.Lead(lead)
		for v, f := range c.free {
			tb.Free(v, f, voters)
		}
		for now := lead; now < lead.Add(5*time.Second); now = now.Add(cfg.Tick) {
			tb.Tick(now)
			lost := len(tb.Lost(n, now)) == 1
			if want := now >= c.want.Add(cfg.TTL+cfg.Margin); lost != want {
				t.Fatalf("%s: lost at %v: %v", c.name, now.Sub(died), lost)
			}
		}
	}
	// However long the election took, every member has some time to find the new leader.
	tb := New(cfg)
	tb.Lead(lead.Add(time.Minute))
	for _, v := range voters {
		tb.Free(v, died, voters)
	}
	if len(tb.Lost(n, lead.Add(time.Minute+cfg.Settle-ms))) != 0 || len(tb.Lost(n, lead.Add(time.Minute+cfg.Settle))) != 1 {
		t.Error("nobody had time to renew")
	}
	// After a stall of the leader, the silence counts from the end of the stall, regardless of
	// earlier reports.
	tb.Tick(lead.Add(2 * time.Minute))
	tb.Free("a", died, voters)
	if len(tb.Lost(n, lead.Add(2*time.Minute+cfg.Quiet-ms))) != 0 {
		t.Error("accused within our own quiet time")
	}
}

// Every member has time to find a new leader. Once all members but one have found it, the remaining
// member has had enough time too.
func TestOnlyTheDeadDoNotFindTheLeader(t *testing.T) {
	cfg := Default(2 * time.Second)
	// the old leader's leases expired long ago
	const old, lead = env.Boot(time.Hour), env.Boot(time.Hour + 3*time.Second)
	ms := []Member{{Node: "me", Incarnation: 1}, {Node: "there", Incarnation: 1}, {Node: "dead", Incarnation: 1}}
	for _, all := range []bool{true, false} {
		tb := New(cfg)
		tb.Lead(lead)
		tb.Free("me", old, []string{"me", "there", "dead"})
		tb.Free("there", old, []string{"me", "there", "dead"})
		lost := func(after time.Duration) int { return len(tb.Lost(ms, lead.Add(after))) }
		lost(0)
		tb.Heard("me", 1, lead.Add(1))
		if all {
			tb.Heard("there", 1, lead.Add(1))
		}
		if n := lost(cfg.Settle/2 - 1); n != 0 {
			t.Errorf("%d are lost before anybody had time", n)
		}
		if n := lost(cfg.Settle / 2); n != 1 && all || n != 0 && !all {
			t.Errorf("%d are lost; the others are here: %v", n, all)
		}
		if lost(cfg.Settle) == 0 {
			t.Error("the time that they have does not end")
		}
	}
}

// A leader responds to renewals from its election on, but starts checking leases only when its log
// has settled. A lease that it granted in between counts like any other, however early the previous
// leader's leases expired.
func TestEarlierGrantsCount(t *testing.T) {
	cfg := Default(2 * time.Second)
	tb := New(cfg)
	n := []Member{{Node: "n1", Incarnation: 1, BootID: "b"}}
	granted := at(101 * time.Second)
	tb.Heard("n1", 1, granted)
	tb.Lead(granted.Add(500 * ms))
	for _, v := range []string{"a", "b", "c"} {
		tb.Free(v, granted.Add(-time.Second), []string{"a", "b", "c"})
	}
	for now := granted.Add(500 * ms); now < granted.Add(4*time.Second); now = now.Add(cfg.Tick) {
		tb.Tick(now)
		if lost := len(tb.Lost(n, now)) == 1; lost != (now >= granted.Add(cfg.TTL+cfg.Margin)) {
			t.Fatalf("lost %v after the grant: %v", now.Sub(granted), lost)
		}
	}
}

func TestLeaderStallLosesNoNode(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	tb.Lead(0)
	tb.Tick(0)
	tb.Heard("n1", 1, 0)
	n := []Member{{"n1", 1, "b", 0}}
	// The leader was frozen for 5 s, and the renewals are still unread in its socket.
	if tb.Tick(at(5*time.Second)) == 0 {
		t.Fatal("did not notice the stall")
	}
	if len(tb.Lost(n, at(5*time.Second))) != 0 {
		t.Fatal("accused after our own stall")
	}
	for now := 5*time.Second + cfg.Tick; now < 5*time.Second+cfg.Quiet; now += cfg.Tick {
		if tb.Tick(at(now)) != 0 {
			t.Fatal("punctual ticks counted as late")
		}
		if len(tb.Lost(n, at(now))) != 0 {
			t.Fatalf("accused at %v, within the quiet time", now)
		}
	}
	if len(tb.Lost(n, at(5*time.Second+cfg.Quiet))) != 1 {
		t.Fatal("still silent after the quiet time and not lost")
	}
}

// A leader that stalls repeatedly, for any duration, still detects dead nodes. A node that renews
// is never declared lost.
func TestManyStallsDoNotKeepTheDeadAlive(t *testing.T) {
	members := []Member{{"alive", 1, "b", 0}, {"dead", 1, "b", 0}, {"never-heard", 1, "b", 0}}
	for _, stall := range []time.Duration{400 * ms, 3 * time.Second, 30 * time.Second} {
		cfg := Default(2 * time.Second)
		tb := New(cfg)
		now := at(time.Hour)
		tb.Lead(now)
		tb.Heard("dead", 1, now)

		lost := map[string]bool{}
		for turn := range 50 {
			now = now.Add(stall)
			if tb.Tick(now) == 0 {
				t.Fatalf("a stall of %v is not noticed", stall)
			}
			for range 10 {
				for _, l := range tb.Lost(members, now) {
					lost[l.Node] = true
				}
				now = now.Add(cfg.Tick)
				tb.Tick(now)
				tb.Heard("alive", 1, now)
			}
			if turn == 0 && len(lost) > 0 {
				t.Errorf("lost at once after a stall of %v: %v", stall, lost)
			}
		}
		if !lost["dead"] || !lost["never-heard"] || lost["alive"] {
			t.Errorf("with stalls of %v twice a second of work: lost %v", stall, lost)
		}
	}
}

// A renewal from before this leader's election does not count as a renewal with this leader, even
// after the allowance for a stall.
func TestAStallIsNoRenewal(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	tb.Heard("n1", 1, at(time.Minute))
	tb.Lead(at(time.Hour))
	tb.Tick(at(time.Hour + 5*time.Second))
	if tb.Renewed(Member{"n1", 1, "b", 0}) {
		t.Error("n1 counts as renewed")
	}
}

// Waited counts only the time during which the leader was running, because a response may be unread
// after a stall.
func TestWaitingPausesDuringLeaderStall(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	now := at(time.Hour)
	tb.Lead(now)
	waited := func(d time.Duration, things ...string) map[string]time.Duration {
		now = now.Add(d)
		tb.Tick(now)
		return tb.Waited(things, now)
	}
	waited(0, "a")
	if w := waited(11*time.Second, "a"); w["a"] != 0 {
		t.Errorf("%v after a stall of 11 s", w)
	}
	if w := waited(cfg.Tick, "a", "b"); w["a"] != cfg.Tick || w["b"] != 0 {
		t.Errorf("%v one tick later", w)
	}
	waited(cfg.Tick, "b")
	if w := waited(cfg.Tick, "a", "b"); w["a"] != 0 || w["b"] != 2*cfg.Tick {
		t.Errorf("%v: what was not waited for meanwhile begins anew", w)
	}
}

func TestRestartGetsItsExtendedLease(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	tb.Lead(0)
	n := []Member{{"n1", 1, "b", 10 * time.Second}, {"n2", 1, "b", 0}}
	tb.Lost(n, 0)
	tb.Heard("n1", 1, at(time.Second))
	if l := tb.Lost(n, at(10*time.Second)); len(l) != 1 || l[0].Node != "n2" {
		t.Errorf("lost within its lease: %v", l)
	}
	if l := tb.Lost(n, at(12*time.Second)); len(l) != 2 {
		t.Errorf("never lost: %v", l)
	}
}

func TestARenewalOfAnOldIncarnationDoesNotCount(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	tb.Lead(0)
	tb.Heard("n1", 1, at(900*ms))
	if tb.Renewed(Member{"n1", 2, "b", 0}) {
		t.Fatal("incarnation 1 renewed for 2")
	}
	if len(tb.Lost([]Member{{"n1", 2, "b", 0}}, at(950*ms))) != 0 {
		t.Fatal("lost at the moment of its admission")
	}
	if len(tb.Lost([]Member{{"n1", 2, "b", 0}}, at(950*ms+cfg.TTL+cfg.Margin))) != 1 {
		t.Fatal("not lost, though incarnation 2 never renewed")
	}
}

// This is a regression test. A node that was admitted long after the leader's election was evicted
// immediately because it had not renewed yet, and was then admitted again, in an endless loop.
func TestNewlyAdmittedNodeHasTimeToRenew(t *testing.T) {
	cfg := Default(time.Second)
	tb := New(cfg)
	tb.Lead(0)
	for inc := uint64(1); inc < 4; inc++ {
		now := at(time.Duration(inc) * time.Minute)
		m := []Member{{"n1", inc, "b", 0}}
		if len(tb.Lost(m, now)) != 0 || len(tb.Lost(m, now.Add(cfg.TTL))) != 0 {
			t.Fatalf("incarnation %d is lost within its first lease", inc)
		}
		if len(tb.Lost(m, now.Add(cfg.TTL+cfg.Margin))) != 1 {
			t.Fatalf("incarnation %d never renewed and is not lost", inc)
		}
	}
}

// No member is declared lost sooner than TTL + Margin after its last granted renewal, after the
// leader's election, or after the end of the leader's first stall since then. The duration of
// further stalls does not count.
func TestNeverLostEarly(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		cfg := Default(time.Duration(rapid.IntRange(500, 3000).Draw(rt, "ttl")) * ms)
		tb := New(cfg)
		now := at(time.Hour)
		tb.Lead(now)
		floor := map[string]env.Boot{"a": now, "b": now}
		excused := map[string]bool{}
		members := []Member{{"a", 1, "x", 0}, {"b", 1, "x", 0}}
		for range rapid.IntRange(1, 200).Draw(rt, "steps") {
			step := cfg.Tick
			if rapid.IntRange(0, 20).Draw(rt, "stall") == 0 {
				step = time.Duration(rapid.IntRange(300, 5000).Draw(rt, "by")) * ms
			}
			now = now.Add(step)
			if late := tb.Tick(now); late != 0 {
				for n, at := range floor {
					floor[n] = now
					if excused[n] {
						floor[n] = at.Add(late)
					}
					excused[n] = true
				}
			}
			if n := rapid.SampledFrom([]string{"", "a", "b"}).Draw(rt, "renews"); n != "" {
				tb.Heard(n, 1, now)
				floor[n], excused[n] = now, false
			}
			for _, l := range tb.Lost(members, now) {
				if now.Sub(floor[l.Node]) < cfg.TTL+cfg.Margin {
					rt.Fatalf("%s lost %v after its renewal", l.Node, now.Sub(floor[l.Node]))
				}
			}
		}
	})
}

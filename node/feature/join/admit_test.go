package join

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
	fences "github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/node/feature/targets"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

func TestAFlappingNodeIsHeldOutTwiceAsLongEachTime(t *testing.T) {
	now := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	evicted := func(ages ...time.Duration) (h []fencing.Record) {
		for _, a := range ages {
			h = append(h, fencing.Record{Event: fencing.EventEvicted, Node: "n1", At: now.Add(-a)},
				fencing.Record{Event: fencing.EventFenced, Node: "n1", At: now.Add(-a)},
				fencing.Record{Event: fencing.EventEvicted, Node: "n2", At: now})
		}
		return h
	}
	for _, c := range []struct {
		name string
		ages []time.Duration
		want time.Duration
	}{
		{"never", nil, 0},
		{"twice", []time.Duration{time.Minute, 0}, 0},
		{"three times", []time.Duration{3 * time.Minute, time.Minute, 0}, 10 * time.Second},
		{"four times, 3 s ago", []time.Duration{4 * time.Minute, 3 * time.Minute, time.Minute, 3 * time.Second},
			17 * time.Second},
		{"three times, long ago", []time.Duration{3 * time.Hour, 2 * time.Hour, 0}, 0},
		{"a dozen times", []time.Duration{9 * time.Minute, 8 * time.Minute, 7 * time.Minute, 6 * time.Minute,
			5 * time.Minute, 4 * time.Minute, 3 * time.Minute, 2 * time.Minute, time.Minute, 0}, 10 * time.Minute},
	} {
		if got := holdOut(evicted(c.ages...), "n1", now, 10*time.Second); got != c.want {
			t.Errorf("%s: held out %v, want %v", c.name, got, c.want)
		}
		if got := holdOut(evicted(c.ages...), "n1", now, 0); got != 0 {
			t.Errorf("%s: held out %v although that is switched off", c.name, got)
		}
	}
}

// A reboot or a clean stop does not count as flapping, either at that admission or at a later one.
func TestPlannedAbsenceIsNotFlapping(t *testing.T) {
	now := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	at := func(min int) time.Time { return now.Add(time.Duration(min-20) * time.Second) }
	clean := (&kernelstate.Proof{Checked: []string{"gfs2 mounts"}}).Clean()
	stopped := (&kernelstate.Proof{Checked: []string{"gfs2 mounts", plannedCheck}}).Clean()
	for _, c := range []struct {
		name string
		back []string // reasons for its admissions so far; one more eviction follows
		want bool
	}{
		{"three times for no reason", []string{clean, clean}, true},
		{"rebooted", []string{fencing.GoneText("a", "b"), fencing.GoneText("b", "c"), fencing.GoneText("c", "d")}, false},
		{"stopped and started", []string{stopped, stopped, stopped, stopped}, false},
		{"a reboot between", []string{clean, fencing.GoneText("a", "b"), clean}, true},
		{"a reboot instead", []string{clean, fencing.GoneText("a", "b")}, false},
	} {
		var h []fencing.Record
		for i, why := range append(c.back, "") {
			h = append(h, fencing.Record{Event: fencing.EventEvicted, Node: "n1", At: at(2 * i)})
			if i < len(c.back) {
				h = append(h, fencing.Record{Event: fencing.EventAdmit, Node: "n1", At: at(2*i + 1), Text: why})
			}
		}
		if got := holdOut(h, "n1", now, time.Minute) > 0; got != c.want {
			t.Errorf("%s: held out %v, want %v", c.name, got, c.want)
		}
	}
}

// Two kernels that send requests under one name concurrently are two machines. After a reboot only
// the new kernel sends requests.
func TestSecondMachineIsNotAReboot(t *testing.T) {
	times := config.Times{TTL: 2 * time.Second, Renew: 200 * time.Millisecond}
	var a admissions
	at := env.Boot(time.Hour)
	speak := func(boot, api string, d time.Duration) {
		for end := at.Add(d); at < end; at = at.Add(times.Renew) {
			a.noteRequest("n1", boot, api, at)
		}
	}
	speak("old", "10.0.0.1:7420", 5*time.Second)
	speak("new", "10.0.0.1:7420", time.Second)
	if got := concurrentAddresses(a.boots["n1"], at, times); len(got) != 0 {
		t.Errorf("a reboot counts as two machines: %v", got)
	}
	for range 10 {
		speak("new", "10.0.0.2:7420", times.Renew)
		speak("old", "10.0.0.1:7420", times.Renew)
	}
	if got := concurrentAddresses(a.boots["n1"], at, times); !slices.Equal(got, []string{"10.0.0.1:7420", "10.0.0.2:7420"}) {
		t.Errorf("two machines run as n1, and we see %v", got)
	}
	speak("new", "10.0.0.2:7420", 3*times.TTL)
	if got := concurrentAddresses(a.boots["n1"], at, times); len(got) != 0 {
		t.Errorf("one of them was switched off, and we still see %v", got)
	}
}

// A delayed request carries a proof for an earlier incarnation. In the meantime the host was
// admitted by another request, logged in again and was evicted again.
func TestAProofIsOfOneIncarnation(t *testing.T) {
	rec := members.Record{Name: "n1", Incarnation: 3, BootID: "b", Status: members.Evicted}
	for _, c := range []struct {
		name string
		q    admission
		want bool
	}{
		{"clean", admission{Incarnation: 3, Proof: kernelstate.Proof{Checked: []string{"mounts"}}}, true},
		{"of the life before", admission{Incarnation: 2, Proof: kernelstate.Proof{Checked: []string{"mounts"}}}, false},
		{"something is left", admission{Incarnation: 3,
			Proof: kernelstate.Proof{Checked: []string{"mounts"}, Found: []string{"a mount"}}}, false},
		{"not looked at", admission{Incarnation: 3}, false},
		{"could not look", admission{Incarnation: 3, Proof: kernelstate.Proof{Checked: []string{"mounts"}},
			ProofError: "EIO"}, false},
	} {
		if got := c.q.clean(&rec); (got != "") != c.want {
			t.Errorf("%s: %q", c.name, got)
		}
		if !c.want && c.q.ProofError == "" && len(c.q.Proof.Found) == 0 && len(c.q.Proof.Checked) > 0 {
			t.Errorf("%s: refused without a reason", c.name)
		}
	}
}

// The node n2 loses its network but still reaches the disks, and a clone of n2 asks to be admitted.
// The clone's request must not count as proof that n2 has rebooted, however long n2 is silent. Only a
// manual confirmation completes the fence.
func TestCloneDoesNotConfirmAFence(t *testing.T) {
	t.Parallel()
	m, clock := newJoins(t)
	n2 := lease.Renewal{Node: "n2", Incarnation: 1, BootID: "b"}
	pass := func(d time.Duration, renews bool) {
		for end := clock.Now().Add(d); clock.Now() < end; {
			clock.Step(50 * time.Millisecond)
			m.Table.Tick()
			if renews {
				m.adm.noteRequest("n2", "b", "10.0.0.2:7420", clock.Now())
				m.Table.RecordRenewal(n2, 1, nil)
			}
		}
	}
	ask := func(boot string) error {
		_, err := m.admitNode(t.Context(), admission{Node: "n2", BootID: boot, Format: clusterformat.Oldest})
		return err
	}
	pass(time.Second, true)
	for range 10 {
		if ask("copy") == nil {
			t.Fatal("a copy is admitted while the member renews")
		}
		pass(500*time.Millisecond, true)
	}
	for range 40 {
		pass(5*time.Second, false)
		if err := ask("copy"); err == nil || !strings.Contains(err.Error(), "clone") {
			t.Fatalf("the member is silent, and its copy is admitted: %v", err)
		}
	}

	m.must(t, members.Evict{Now: clock.Wall(), Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent", By: "n1"})
	if ask("copy") == nil {
		t.Fatal("a copy closes the fence of the member")
	}
	if err := m.Lead.Fenced(t.Context(), "n2", fencing.Evidence{Method: fencing.Manual, Operator: "t",
		Reason: "off"}); err != nil {
		t.Fatal(err)
	}
	if err := ask("copy"); err != nil {
		t.Errorf("the member is fenced, and its copy cannot take its place: %v", err)
	}
}

// The record of a copy survives a change of leader and a reboot of the copy. If the copy was
// switched off earlier or keeps running, the original machine is readmitted as usual.
func TestCloneIsRememberedWhenTheMemberIsSilent(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		next     string        // the kernel that requests admission when the member is silent
		off      time.Duration // how long the copy was switched off before that
		beside   bool          // the copy keeps requesting admission
		admitted bool
	}{
		{"the copy", "copy", 0, false, false},
		{"the copy was booted, or the member", "next", 0, false, false},
		{"the member was booted", "next", 0, true, true},
		{"the copy was off", "next", 2 * bootRetention, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			m, clock := newJoins(t)
			ask := func(boot string) error {
				_, err := m.admitNode(t.Context(), admission{Node: "n2", BootID: boot, Format: clusterformat.Oldest})
				return err
			}
			pass := func(d time.Duration, boots ...string) {
				for end := clock.Now().Add(d); clock.Now() < end; {
					clock.Step(50 * time.Millisecond)
					m.Table.Tick()
					for _, b := range boots {
						m.adm.noteRequest("n2", b, "", clock.Now())
						if b == "b" {
							m.Table.RecordRenewal(lease.Renewal{Node: "n2", Incarnation: 1, BootID: "b"}, 1, nil)
						}
					}
				}
			}
			lead := func() {
				m.adm = admissions{}
				m.Table.Lead()
			}
			lead()
			pass(time.Second, "b")
			for range 10 {
				if ask("copy") == nil {
					t.Fatal("a copy is admitted while the member renews")
				}
				pass(500*time.Millisecond, "b")
			}
			pass(c.off, "b")
			m.forgetDiskClones(t.Context())

			lead()
			var err error
			for range 60 {
				if err = ask(c.next); err == nil {
					break
				}
				if c.beside && ask("copy") == nil {
					t.Fatal("the copy is admitted")
				}
				pass(500 * time.Millisecond)
			}
			if (err == nil) != c.admitted {
				t.Fatalf("admitted: %v", err)
			}
			if m.forgetDiskClones(t.Context()); c.admitted && m.cloneSetting("n2").Value != "" {
				t.Error("the copy of a former life is kept for ever")
			}
		})
	}
}

// A machine that was reset requests admission shortly after the last request of its old kernel.
func TestRebootIsNotAClone(t *testing.T) {
	t.Parallel()
	m, clock := newJoins(t)
	ask := func() error {
		_, err := m.admitNode(t.Context(), admission{Node: "n2", BootID: "next", Format: clusterformat.Oldest})
		return err
	}
	for range 20 {
		clock.Step(50 * time.Millisecond)
		m.Table.Tick()
		m.adm.noteRequest("n2", "b", "", clock.Now())
	}
	err := ask()
	m.adm.noteRequest("n2", "b", "", clock.Now()) // the old kernel's last request is read late
	for range 200 {
		if err == nil {
			return
		}
		clock.Step(50 * time.Millisecond)
		m.Table.Tick()
		err = ask()
	}
	t.Fatalf("a machine that was reset is not admitted: %v", err)
}

// newJoins returns the Joins of the leader n1, in a cluster with the second member n2, and n1's
// clock.
func newJoins(t *testing.T) (*testJoins, *env.Manual) {
	t.Helper()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	st, err := voters.Load(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	table := lease.NewTable(detect.Default(3*time.Second), clock)
	table.Lead()
	lead := leader.New(t.Context(), leader.Deps{Base: h.Base(), Raft: h.Raft, Table: table})
	deps := feature.Deps{Base: h.Base(), Raft: h.Raft, Table: table, Lead: lead, Standing: st}
	return &testJoins{Joins: Joins{Deps: deps, admitting: new(sync.Mutex),
		accounts: &targets.Accounts{Base: h.Base()}, fences: fences.New(deps, nil)}}, clock
}

type testJoins struct{ Joins }

func (j *testJoins) must(t *testing.T, c fsm.Command) { localnodetest.Must(t, j.Raft, c) }

// Only a later kernel that can still be admitted delays the fence of a node.
func TestSuccessorOfAKernel(t *testing.T) {
	const within = 4 * time.Second
	var a admissions
	now := env.Boot(time.Hour)
	request := func(boot string) { now = now.Add(time.Second); a.noteRequest("n1", boot, "", now) }
	check := func(when string, want bool) {
		t.Helper()
		if got := a.hasSuccessor("n1", "admitted", now, within); got != want {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
	}
	request("earlier")
	request("admitted")
	request("admitted" + cloneMark + "10.0.0.9:7420")
	check("an earlier kernel and a clone of the memory", false)
	request("next")
	check("after a reboot", true)
	now = now.Add(within)
	check("the next kernel is silent", false)
	request("next")
	a.markRefused("n1", "next")
	request("next")
	check("the next kernel was refused", false)
}

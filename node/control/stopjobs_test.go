package control

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestOnlyARestartJobDefersTheStop(t *testing.T) {
	t.Parallel()
	unit := unitOf("0::/system.slice/clusterd.service/control\n")
	for jobs, want := range map[string]bool{
		"81 clusterd.service restart running\n":                                   true,
		"81 clusterd.service stop running\n":                                      false,
		"81 clusterd.service stop running\n82 cron.service restart waiting\n":     false,
		"81 clusterd.service restart running\n82 shutdown.target start waiting\n": false,
		"": false,
	} {
		if got := hasRestartJob(jobs, unit); got != want {
			t.Errorf("jobs %q: got %v", jobs, got)
		}
	}
}

func TestRestartWindowFollowsTheLease(t *testing.T) {
	t.Parallel()
	for ttl, want := range map[time.Duration]time.Duration{2 * time.Second: 6 * time.Second,
		15 * time.Second: 36 * time.Second, time.Minute: 48 * time.Second} {
		if got := restartWindow(ttl); got != want {
			t.Errorf("ttl %v: got %v, want %v", ttl, got, want)
		}
	}
}

func TestLastVoteWaitsForDeferredStop(t *testing.T) {
	t.Parallel()
	all := []members.Record{{Name: "n1", Status: members.Member}, {Name: "n2", Status: members.Member},
		{Name: "n3", Status: members.Member, Lease: time.Minute}}
	voters := []string{"n1", "n2", "n3"}
	down := func(*members.Record) bool { return true }
	if node := needsVote(all, voters, "n2", down); node != "n3" {
		t.Errorf("n3 is down: got %q", node)
	}
	if node := needsVote(all, voters, "n2", func(*members.Record) bool { return false }); node != "" {
		t.Errorf("n3 is back: got %q", node)
	}
	if node := needsVote(all, []string{"n1"}, "n2", down); node != "" {
		t.Errorf("n2 has no vote: got %q", node)
	}
}

func TestPendingStopEndsOnlyWithALeaseOrAReport(t *testing.T) {
	t.Parallel()
	for _, leased := range []bool{false, true} {
		cfg := config.Config{RunDir: t.TempDir(), DataDir: t.TempDir()}
		f, err := os.Create(pendingStopPath(cfg.RunDir))
		if err := errors.Join(err, os.Mkdir(pkiDir(cfg), 0o700)); err != nil {
			t.Fatal(err)
		}
		start, err := suspendPendingStop(cfg.RunDir)
		if err != nil {
			t.Fatal(err)
		}
		reports := 0
		s := &finisher{cfg: cfg, log: zap.NewNop(), file: f, report: func(context.Context) error {
			if reports++; reports < 3 {
				return errors.New("no quorum")
			}
			return nil
		}}
		done := make(chan error)
		go func() { done <- s.run(t.Context()) }()
		want := 3
		if leased {
			want = 0
			start.cancel(zap.NewNop())
		}
		start.release()
		if err := errors.Join(<-done, f.Close()); err != nil || reports != want {
			t.Errorf("leased=%v: %d reports, want %d: %v", leased, reports, want, err)
		}
	}
}

func TestRestartLeaseOfEvictedNodeIsHiddenWhenItIsOver(t *testing.T) {
	t.Parallel()
	var e evictedLeases
	for _, c := range []struct {
		after          time.Duration
		proved, hidden bool
	}{{0, false, false}, {time.Second, true, true}, {11 * time.Second, false, false}, {12 * time.Second, false, true}} {
		r := &members.Record{Name: "n3", Status: members.Fenced, Lease: 10 * time.Second}
		e.hide(&members.State{Members: map[string]*members.Record{"n3": r}}, env.Boot(time.Hour+c.after),
			func(string, uint64) bool { return c.proved })
		if hidden := r.Lease == 0; hidden != c.hidden {
			t.Errorf("%+v: the lease is %v", c, r.Lease)
		}
	}
}

// The control process that deferred the stop renews the lease until it exits. An earlier report
// would make it request admission again. A stop that the cluster will never accept is not retried.
func TestReportFollowsTheExitOfControl(t *testing.T) {
	t.Parallel()
	cfg := config.Config{RunDir: t.TempDir(), DataDir: t.TempDir()}
	f, err := os.Create(pendingStopPath(cfg.RunDir))
	if err := errors.Join(err, os.Mkdir(pkiDir(cfg), 0o700)); err != nil {
		t.Fatal(err)
	}
	control, err := ipc.LockProcess(cfg.RunDir, "clusterd", "7")
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close()
	var exited atomic.Bool
	s := &finisher{cfg: cfg, log: zap.NewNop(), file: f, report: func(context.Context) error {
		if !exited.Load() {
			t.Error("the stop was reported while control still ran")
		}
		return join.ErrStopObsolete
	}}
	s.pending.Stop.Stopping.Control = 7
	time.AfterFunc(10*jobPoll, func() { exited.Store(true); _ = os.Remove(ipc.PIDFile(cfg.RunDir, "clusterd")) })
	if err := errors.Join(s.run(t.Context()), f.Close()); !errors.Is(err, join.ErrStopObsolete) {
		t.Errorf("got %v", err)
	}
}

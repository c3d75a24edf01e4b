package e2e

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// awaitSchedule waits until a schedule meets a condition, and returns the schedule.
func awaitSchedule(t *testing.T, c *cluster.Cluster, at *cluster.Node, name, what string, ok func(api.Schedule) bool) api.Schedule {
	t.Helper()
	return cluster.Await(c, what, 3*time.Minute, func() (api.Schedule, error) {
		return api.Get[api.Schedule](t.Context(), at.API(), api.PathSchedules+"/"+name)
	}, ok)
}

func runEnded(number uint64) func(api.Schedule) bool {
	return func(s api.Schedule) bool {
		return len(s.Runs) > 0 && s.Runs[0].Number == number && s.Runs[0].State != api.RunRunning
	}
}

// typeUntilDone repeats a command until it succeeds, because a busy machine may change the leader.
func typeUntilDone(t *testing.T, c *cluster.Cluster, at *cluster.Node, command string) (out string) {
	t.Helper()
	c.Wait(command, time.Minute, func() (bool, string) {
		var err error
		out, err = at.Command(t.Context(), command)
		return err == nil, out
	})
	return out
}

// TestScheduledScrubSurvivesTheLeader kills the leader during a run. The new leader must finish the
// same run, one volume at a time, and must not scrub any volume twice.
func TestScheduledScrubSurvivesTheLeader(t *testing.T) {
	t.Parallel()
	c, ctx := cluster.New(t, 3).Up(), t.Context()
	first := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == first })
	at := others[0]
	iqn := at.OpenTarget(ctx, "disks")
	image := filepath.Join(t.TempDir(), "disk.raw") // only data makes a scrub take time
	if err := os.WriteFile(image, bytes.Repeat([]byte{1}, 4<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b"} {
		typeUntilDone(t, c, at, "clusteradm volume import "+name+" "+image+" --integrity --node "+at.Name)
	}
	typeUntilDone(t, c, at, "clusteradm volume create plain --size 1M --if-not-exists --node "+at.Name)
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "mirror", Size: 1 << 20, Replicas: 2, LUN: 1,
		Node: at.Name + "," + others[1].Name})
	if err := primaryPath(t, c, "mirror", iqn).exec(scsi.Write(0, 8, true), bytes.Repeat([]byte{1}, 4096), nil).Err(); err != nil {
		t.Fatal(err)
	}
	out := typeUntilDone(t, c, at, "clusteradm schedule add scrub s --when monthly --parallel 1 --rate 1M --volume a,b,plain")
	if !strings.Contains(out, "warning:") {
		t.Errorf("no warning about the volume that cannot be scrubbed:\n%s", out)
	}
	typeUntilDone(t, c, at, "clusteradm volume rename b renamed")

	scrubs := func() (running int, all []*api.Scrub) {
		l, _ := api.Get[api.List[api.Volume]](ctx, at.API(), api.PathVolumes) // the callers poll
		for _, v := range l.Items {
			if v.Checksums != nil && v.Checksums.Scrub != nil {
				all = append(all, v.Checksums.Scrub)
				if v.Checksums.Scrub.State == "running" {
					running++
				}
			}
		}
		return running, all
	}
	started := func() int { return strings.Count(at.Logs(), "volume verification started") }
	typeUntilDone(t, c, at, "clusteradm schedule run s")
	c.Wait("a scrub has started", time.Minute, func() (bool, string) { return started() > 0, "" })
	first.Kill()
	s := awaitSchedule(t, c, at, "s", "the run has ended", runEnded(1))
	var got []string
	for _, item := range s.Runs[0].Items {
		got = append(got, item.Name+" "+string(item.State))
	}
	if want := []string{"plain skipped", "a ok", "renamed ok"}; s.Runs[0].State != api.RunOK || !slices.Equal(got, want) {
		t.Errorf("want the results %q: %s", want, cluster.JSON(s))
	}
	if n := started(); n != 2 {
		t.Errorf("%d scrubs were started for 2 volumes", n)
	}
	c.Wait("the scrubs ran one after the other", time.Minute, func() (bool, string) {
		_, all := scrubs()
		return len(all) == 2 && (!all[0].Began.Before(all[1].Ended) || !all[1].Began.Before(all[0].Ended)), cluster.JSON(all)
	})

	// Stopping a run also stops its scrub.
	typeUntilDone(t, c, at, "clusteradm schedule add scrub slow --when monthly --rate 4K --volume a")
	typeUntilDone(t, c, at, "clusteradm schedule run slow")
	c.Wait("the slow scrub is running", time.Minute, func() (bool, string) { n, all := scrubs(); return n == 1, cluster.JSON(all) })
	typeUntilDone(t, c, at, "clusteradm schedule stop slow")
	c.Wait("the slow scrub has stopped", time.Minute, func() (bool, string) {
		n, all := scrubs()
		return n == 0 && len(all) == 2, cluster.JSON(all)
	})

	// A run starts by the clock, covers all volumes, and compares replicas that have no checksums.
	cluster.NewCaller(t, at.API()).OK("POST", api.PathSchedules, api.ScheduleCreate{Name: "all", When: "every 10s",
		ScheduleJob: api.ScheduleJob{Scrub: &api.ScrubJob{}}}, nil)
	awaitSchedule(t, c, at, "all", "a run has covered all volumes", func(s api.Schedule) bool {
		return slices.ContainsFunc(s.Runs, func(r api.ScheduleRun) bool {
			return r.State == api.RunOK && !r.Due.IsZero() && r.Done == 3 && r.Skipped == 1
		})
	})
	waitVolume(ctx, t, c, at.API(), "mirror", "it was compared", func(v *api.Volume) bool { return v.Compared != nil })
}

// TestScheduledSavesRestore takes a schedule of saves through a failure and a key rotation, and then
// restores the cluster from one of its files.
func TestScheduledSavesRestore(t *testing.T) {
	t.Parallel()
	const phrase = "correct-horse-battery"
	c, ctx := cluster.New(t, 3).Up(), t.Context()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	dir, secret := filepath.Join(t.TempDir(), "saves"), filepath.Join(t.TempDir(), "passphrase")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	refused := func(directory string) {
		t.Helper()
		cluster.NewCaller(t, n2.API()).Fails("refused", "POST", api.PathSchedules, api.ScheduleCreate{Name: "nightly",
			When: "monthly", ScheduleJob: api.ScheduleJob{Save: &api.SaveJob{Directory: directory, PassphraseFile: secret}}})
	}
	refused(t.TempDir()) // the passphrase file is missing
	must(os.WriteFile(secret, []byte(phrase+"\n"), 0o600))
	refused(dir)
	refused(filepath.Dir(secret))
	refused(filepath.Join(n2.Dir, "data"))
	must(os.Mkdir(dir, 0o700))
	foreign := filepath.Join(dir, "manual.bh")
	must(os.WriteFile(foreign, []byte("a user's file"), 0o600))
	printed := typeUntilDone(t, c, n2, "clusteradm schedule add save nightly --when monthly --keep 2 --dir "+dir+
		" --passphrase-file "+secret)
	printed += typeUntilDone(t, c, n2, "clusteradm schedule run nightly --wait")

	must(os.Rename(dir, dir+".away"))
	if out, err := n2.Command(ctx, "clusteradm schedule run nightly --wait"); err == nil {
		t.Errorf("a run without its directory succeeded:\n%s", out)
	}
	var problem *api.Problem
	awaitProblem := func(present bool) {
		t.Helper()
		c.Wait(fmt.Sprint("status reports the failed run: ", present), time.Minute, func() (bool, string) {
			s, err := n1.Status()
			problem = cluster.Problem(s, api.ProblemScheduleFailed, "nightly")
			return err == nil && !s.Stale && (problem != nil) == present, fmt.Sprint(err, cluster.JSON(s.Problems))
		})
	}
	awaitProblem(true)
	_, text := n1.Told(ctx)
	t.Log(text)
	must(os.Rename(dir+".away", dir))
	typeUntilDone(t, c, n1, problem.Command)
	awaitProblem(false)

	typeUntilDone(t, c, n1, "clusteradm cluster rotate-keys --yes")
	typeUntilDone(t, c, n1, "clusteradm volume create late --size 1M --if-not-exists --node n1")
	printed += typeUntilDone(t, c, n2, "clusteradm schedule run nightly --wait")
	t.Log(printed)
	s := awaitSchedule(t, c, n1, "nightly", "all nodes have saved", func(s api.Schedule) bool { return s.Runs[0].Done == 3 })
	for _, n := range c.Nodes {
		if files, err := filepath.Glob(filepath.Join(dir, "*.nightly."+n.Name+".*")); err != nil || len(files) != 2 {
			t.Errorf("%s keeps the files %q (%v), want 2", n.Name, files, err)
		}
	}
	if _, err := os.Stat(foreign); err != nil {
		t.Errorf("the user's file was deleted: %v", err)
	}

	printed += typeUntilDone(t, c, n1, "clusteradm audit -o json") + typeUntilDone(t, c, n1, "clusteradm schedule list -o json")
	for _, n := range c.Nodes {
		n.Kill()
		printed += n.Logs()
	}
	if strings.Contains(printed, phrase) {
		t.Error("the passphrase was printed or logged")
	}
	for _, n := range c.Nodes {
		must(filepath.WalkDir(filepath.Join(n.Dir, "data"), func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := os.ReadFile(path)
			if bytes.Contains(b, []byte(phrase)) {
				t.Errorf("the passphrase is in %s", path)
			}
			return err
		}))
	}

	// n1 loses everything except its volumes, and is restored from the file that n3 wrote.
	entries, err := os.ReadDir(filepath.Join(n1.Dir, "data"))
	must(err)
	for _, e := range entries {
		if e.Name() != "volumes" {
			must(os.RemoveAll(filepath.Join(n1.Dir, "data", e.Name())))
		}
	}
	n1.Start()
	typeUntilDone(t, c, n1, "clusteradm init --restore "+s.Runs[0].Items[2].Detail+" --passphrase-file "+secret+
		" --yes-i-reset-them n2,n3")
	waitVolume(ctx, t, c, n1.API(), "late", "it was restored", func(*api.Volume) bool { return true })
	awaitSchedule(t, c, n1, "nightly", "the schedule was restored", func(s api.Schedule) bool { return s.Save != nil })
}

package snapshots

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestSnapshotAdministration(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	s.scenario("commands", snapshotCommands)
	s.scenario("rollback", rollbackCommand)
	s.scenario("rollback together", rollbackTogether)
	s.scenario("schedule", snapshotSchedule)
	s.scenario("quota", snapshotQuota)
	s.scenario("tenants", snapshotsOfTenants)
	s.scenario("moved replica", snapshotsMoveWithReplica)
	s.scenario("last copy", lastCopyOfSnapshot) // stops n3
}

// expectListed fails the test unless "snapshot list" with the arguments prints exactly these names.
func (s *site) expectListed(args string, want ...string) {
	s.t.Helper()
	var list string
	s.Wait("the temporary snapshot for a slow replica is gone", patience, func() (bool, string) {
		list = s.adm("snapshot list -o name " + args)
		return !strings.Contains(list, "@sync-"), list
	})
	if got := strings.Fields(list); !slices.Equal(got, want) {
		s.t.Fatalf("snapshot list %s: got %q, want %q", args, got, want)
	}
}

// followAdvice waits for a problem, runs the command that it suggests, and waits until it is gone.
func (s *site) followAdvice(code api.ProblemCode, name string) {
	s.t.Helper()
	has := func(x api.Status) bool { return cluster.Problem(x, code, name) != nil }
	problem := cluster.Problem(await(s, string(code)+" appears", api.PathStatus, has), code, name)
	s.adm(strings.TrimPrefix(problem.Command, "clusteradm "))
	await(s, string(code)+" disappears", api.PathStatus, func(x api.Status) bool { return !x.Stale && !has(x) })
}

func snapshotCommands(t *testing.T, s *site) {
	s.createVolume("data", 8*mib, 3)
	s.createVolume("log", 8*mib, 1)
	s.write("data", 0, pattern(1, mib))
	first := s.snapshot("data", "first")
	s.write("data", 0, pattern(2, mib))
	g := admJSON[api.SnapshotGroup](s, "snapshot create data,log both --label app=db").Snapshots
	if len(g) != 2 || g[0].ID != g[1].ID || !slices.Equal(g[1].Group, []string{"data", "log"}) {
		t.Fatalf("snapshot of two volumes: %s", cluster.JSON(g))
	}
	s.expectSnapshot("data", "first", 0, pattern(1, mib))
	s.awaitSnapshot("data", first.ID, "shows its space", func(x api.Snapshot) bool { return x.Used >= mib })

	for code, lines := range map[api.Code][]string{
		api.CodeExists:   {"create log,data first", "create data both --if-not-exists"},
		api.CodeNotFound: {"create data,none x", "list none", "show log first", "rollback data --abort", "rollback data none"},
		api.CodeRefused:  {"remove data first", "rollback data first"}, // not confirmed
		api.CodeUsage: {"create data a/b", "create data, x", "create data,data x", "create data@", "create data " + first.ID,
			"show data@first first", "rollback data", "rollback data first --abort", "quota data 0", "quota data 50"},
	} {
		for _, line := range lines {
			began := time.Now()
			s.refused(code, "snapshot "+line)
			if took := time.Since(began); took > 25*time.Second {
				t.Fatalf("snapshot %s was retried for %v before it was refused", line, took)
			}
		}
	}
	s.adm("snapshot create log,data both --if-not-exists")
	s.expectListed("", "data@first", "data@both", "log@both")
	s.expectListed("data --selector app=db", "data@both")
	s.adm("snapshot remove data@both --yes")
	s.expectListed("", "data@first", "log@both")

	var requests errgroup.Group
	for i := range 6 { // each request is sent twice
		requests.Go(func() error {
			name := fmt.Sprint("concurrent", i/2)
			return s.request(s.Nodes[i%3], "POST", api.PathSnapshots,
				api.SnapshotCreate{Volumes: []string{"log"}, Name: name, RequestID: name}, nil)
		})
	}
	s.must(requests.Wait())
	if u := admJSON[api.SnapshotUsage](s, "snapshot quota log"); u.Count != 4 || u.Quota != api.NoSnapshotQuota || !u.Default {
		t.Fatalf("usage after concurrent requests: %+v", u)
	}
	s.Wait("the leader exports the snapshots", patience, func() (bool, string) {
		text := snapshotMetrics(s)
		return strings.Contains(text, `blockhouse_volume_snapshots{volume="log"} 4`), text
	})
}

// snapshotMetrics returns the leader's metrics about snapshots.
func snapshotMetrics(s *site) string {
	socket := filepath.Join(s.Leader().Run, "clusterd.sock")
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }}}
	response, err := client.Get("http://clusterd/metrics")
	s.must(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	s.must(err)
	return strings.Join(regexp.MustCompile(`(?m)^blockhouse_volume_snapshot.*`).FindAllString(string(text), -1), "\n")
}

func rollbackCommand(t *testing.T, s *site) {
	s.createVolume("app", 8*mib, 2)
	s.write("app", 0, pattern(1, mib))
	s.snapshot("app", "good")
	s.write("app", 0, pattern(2, 2*mib))

	host := s.open("app")
	s.refused(api.CodeRefused, "snapshot rollback app good --yes")
	s.expectListed("app", "app@good")
	s.must(host.Close())
	await(s, "the host has logged out", api.SnapshotPath("app", "good")+"/rollback",
		func(p api.SnapshotRollbackPlan) bool { return len(p.Obstacles) == 0 })

	r := admJSON[api.VolumeRollback](s, "snapshot rollback app good --yes")
	s.expect("app", 0, append(pattern(1, mib), make([]byte, mib)...))
	host = s.open("app")
	s.adm("snapshot rollback app " + r.Undo + " --yes --force --undo-name redo")
	s.expectDevice("the volume after the undo", host, 0, pattern(2, 2*mib))
	s.expectListed("app", "app@good", "app@"+r.Undo, "app@redo")
	if v := s.volume("app"); v.Rollback != nil {
		t.Fatalf("the command did not wait: %s", cluster.JSON(v))
	}
}

func snapshotSchedule(t *testing.T, s *site) {
	s.adm("volume create gold1 --size 8M --label tier=gold")
	s.adm("volume create plain --size 8M")
	s.snapshot("gold1", "mine")
	const add = "schedule add snapshot auto --when monthly "
	for _, flags := range []string{"--keep 251", "--keep-daily -1", "--selector a==b", "--selector=", "--volume gold1 --selector a"} {
		s.refused(api.CodeUsage, add+flags)
	}
	s.adm(add + "--selector tier=gold --together --keep 2")
	s.adm("volume create gold2 --size 8M --label tier=gold")
	var names []string
	for range 3 {
		run := admJSON[api.Schedule](s, "schedule run auto --wait").Runs[0]
		if run.Done != 2 || run.Total != 2 {
			t.Fatalf("run: %s", cluster.JSON(run))
		}
		names = append(names, run.Items[0].Detail)
	}
	s.adm("schedule remove auto")
	s.expectListed("gold1", "gold1@mine", "gold1@"+names[1], "gold1@"+names[2])
	s.expectListed("plain")
	if x := admJSON[api.Snapshot](s, "snapshot show gold2 "+names[2]); len(x.Group) != 2 || x.By != "auto" {
		t.Fatalf("scheduled snapshot: %s", cluster.JSON(x))
	}

	s.adm("snapshot hold gold1 " + names[1])
	s.adm(add + "--volume gold1 --keep 1")
	newest := admJSON[api.Schedule](s, "schedule run auto --wait").Runs[0].Items[0].Detail
	s.adm("schedule remove auto")
	s.expectListed("gold1", "gold1@mine", "gold1@"+names[1], "gold1@"+newest)

	s.adm(add + "--volume plain")
	s.adm("volume delete plain --yes")
	if out, _, exit := s.try("schedule", "run", "auto", "--wait"); exit == 0 {
		t.Fatalf("a schedule whose volume was deleted succeeds: %s", out)
	}
	s.adm("schedule remove auto")
}

func snapshotQuota(t *testing.T, s *site) {
	s.createVolume("busy", 16*mib, 2)
	for i, name := range []string{"old", "new"} {
		s.write("busy", 0, pattern(byte(i), 8*mib))
		s.snapshot("busy", name)
	}
	used := await(s, "the usage is reported", api.PathVolumes+"/busy/snapshot-quota",
		func(u api.SnapshotUsage) bool { return u.Used >= 8*mib }).Used
	s.refused(api.CodeRefused, "snapshot quota busy 4M")
	tight := fmt.Sprint("snapshot quota busy ", used+used/5)
	s.adm(tight)
	s.followAdvice(api.ProblemSnapshotQuota, "busy")

	s.adm(tight)
	s.write("busy", 0, pattern(2, 5*mib))
	s.awaitSnapshot("busy", "old", "is evicted", func(x api.Snapshot) bool { return x.State == api.SnapshotLost })
	s.refused(api.CodeNotFound, "snapshot rollback busy old --yes")
	s.followAdvice(api.ProblemSnapshotLost, "busy")
	s.awaitVolume("busy", "frees the space", func(v api.Volume) bool { return v.Snapshots.Used <= v.Snapshots.Quota })
	s.expectSnapshot("busy", "new", 0, pattern(1, 8*mib))
	s.expect("busy", 0, pattern(2, 5*mib))
	lost := false
	for _, n := range s.Nodes {
		s.must(n.API().RecentEvents(t.Context(), func(e api.Event) error {
			lost = lost || e.Kind == "snapshot.lost" && e.Data["snapshot"] == "old"
			return nil
		}))
	}
	if !lost {
		t.Fatal("the eviction caused no event")
	}
}

func snapshotsOfTenants(t *testing.T, s *site) {
	token := filepath.Join(t.TempDir(), "token")
	s.adm("tenant create k8s " + token + " --quota 1G")
	s.adm("volume create private --size 8M")
	s.snapshot("private", "secret")
	as := " --yes --certs " + token
	s.adm("volume create k8s.a --size 8M" + as)
	s.adm("snapshot create k8s.a own" + as)
	s.expectListed(as, "k8s.a@own")
	for _, line := range []string{"create private x", "create k8s.a,private x", "list private", "show private secret",
		"remove private secret", "rollback private secret", "quota private"} {
		s.refused(api.CodeNotFound, "snapshot "+line+as)
	}
	s.refused(api.CodeDenied, "snapshot quota k8s.a none"+as)
	s.refused(api.CodeDenied, "snapshot rollback k8s.a own --force"+as)
	s.adm("snapshot rollback k8s.a own" + as)

	s.adm("schedule add snapshot site --when monthly --volume k8s.a,private --together")
	name := admJSON[api.Schedule](s, "schedule run site --wait").Runs[0].Items[0].Detail
	s.refused(api.CodeDenied, "snapshot remove k8s.a "+name+as)
	if out := s.adm("snapshot list -o json" + as); strings.Contains(out, "private") {
		t.Fatalf("the tenant sees another volume: %s", out)
	}
	s.adm("snapshot remove k8s.a own" + as)
	s.adm("volume delete k8s.a" + as)
}

func snapshotsMoveWithReplica(_ *testing.T, s *site) {
	old := s.createVolume("single", 8*mib, 1).Primary
	for i, name := range []string{"a", "b"} {
		s.write("single", 0, pattern(byte(i), mib))
		s.snapshot("single", name)
	}
	s.write("single", 0, pattern(2, mib))
	s.adm("volume replica replace single " + old)
	s.awaitVolume("single", "has moved", func(v api.Volume) bool { return !slices.Contains(v.Replicas, old) })
	s.expectSnapshot("single", "a", 0, pattern(0, mib))
	s.expectSnapshot("single", "b", 0, pattern(1, mib))
	await(s, "the sync snapshot is removed", api.PathSnapshots+"?volume=single",
		func(l api.List[api.Snapshot]) bool { return len(l.Items) == 2 })
}

// lastCopyOfSnapshot follows the ways out when the only node with a snapshot is lost.
func lastCopyOfSnapshot(t *testing.T, s *site) {
	v := admJSON[api.Volume](s, "volume create rare --size 8M --node n3")
	s.snapshot("rare", "only")
	s.write("rare", 0, pattern(1, mib))
	// A dangling link in the place of its directory keeps n2 from storing snapshots.
	obstacle := filepath.Join(s.Node("n2").Dir, "data", "volumes", v.UUID+".snap")
	s.must(os.Symlink(filepath.Join(t.TempDir(), "missing"), obstacle))
	s.adm("volume replica replace rare n3 n2")
	s.awaitVolume("rare", "is served by n2", func(v api.Volume) bool { return v.Primary == "n2" })
	if out := s.refused(api.CodeRefused, "volume replica remove rare n3 --yes -o json"); !strings.Contains(out, string(api.ReasonHasSnapshots)) {
		t.Fatalf("refused for another reason: %s", out)
	}
	await(s, "the failed copy is reported", api.PathStatus, func(x api.Status) bool {
		return cluster.Problem(x, api.ProblemSnapshotCopiesMissing, "rare") != nil
	})

	s.Node("n3").Stop()
	s.must(os.Remove(obstacle))
	await(s, "n3 is missed", api.SnapshotPath("rare", "only")+"/rollback", func(p api.SnapshotRollbackPlan) bool {
		return len(p.Obstacles) == 1 && p.Obstacles[0].Reason == api.ReasonNoNodes
	})
	s.awaitVolume("rare", "continues on n2", func(v api.Volume) bool { return len(v.ISR) == 1 && v.Health == api.HealthDegraded })
	r := admJSON[api.VolumeRollback](s, "snapshot rollback rare only --yes --force --no-wait")
	await(s, "the rollback is stuck", api.PathStatus, func(x api.Status) bool {
		return cluster.Problem(x, api.ProblemVolumeRollbackStuck, "rare") != nil
	})
	s.refused(api.CodeTimeout, "snapshot rollback rare --resume --timeout 500ms")
	s.adm("snapshot rollback rare --abort --yes")
	s.awaitSnapshot("rare", r.Undo, "shows the abort", func(x api.Snapshot) bool { return x.RollbackAborted })
	s.expect("rare", 0, pattern(1, mib))

	s.adm("volume replica remove rare n3 --yes --discard-snapshots")
	s.followAdvice(api.ProblemSnapshotLost, "rare")
}

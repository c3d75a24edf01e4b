package features

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

const (
	siteIQN       = "iqn.2026-01.com.example:data"
	siteInitiator = "iqn.2026-01.com.example:host"
	siteSecret    = "secret-of-the-site"
)

func siteFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

// newSite returns a cluster whose name and node names differ from those of other test clusters.
func newSite(t *testing.T, nodes int) *inprocess.Cluster {
	c := inprocess.New(t, 0)
	c.Name = "second"
	for i := range nodes {
		c.Add(fmt.Sprint("m", i+1))
	}
	return c.Up()
}

// openSiteLUN logs in as a host does, with CHAP.
func openSiteLUN(t *testing.T, c *inprocess.Cluster, target string, login initiator.Config) (dev *multipath.Device) {
	t.Helper()
	c.Wait("the LUN opens", time.Minute, func() (bool, string) {
		var err error
		dev, err = multipath.Open(t.Context(), multipath.Options{Session: login,
			Paths: []multipath.Target{{Portal: c.Nodes[0].IP + ":3260", IQN: target, LUN: 1}}})
		return err == nil, fmt.Sprint(err)
	})
	t.Cleanup(func() { _ = dev.Close() })
	return dev
}

// awaitSite waits for the end of the recovery's job, and requires the states of some items.
func awaitSite(t *testing.T, c *inprocess.Cluster, want map[string]api.SiteItemState) api.SiteRecovery {
	t.Helper()
	r := await(t, c, api.PathSiteRecovery, "the recovery ends", func(r api.SiteRecovery) bool { return !r.Running })
	for key, state := range want {
		if !slices.ContainsFunc(r.Items, func(x api.SiteItem) bool { return x.Kind+" "+x.Name == key && x.State == state }) {
			t.Fatalf("%s is not %s: %s", key, state, cluster.JSON(r))
		}
	}
	return r
}

func awaitSiteProblems(t *testing.T, c *inprocess.Cluster, want ...api.ProblemCode) {
	t.Helper()
	await(t, c, api.PathStatus, fmt.Sprint("status reports ", want), func(s api.Status) bool {
		var codes []api.ProblemCode
		for _, p := range s.Problems {
			if strings.HasPrefix(string(p.Code), "cluster.recovery-") {
				codes = append(codes, p.Code)
			}
		}
		return !s.Stale && slices.Equal(codes, want)
	})
}

// siteObjects returns the objects of the backups and saves in a repository.
func siteObjects(t *testing.T, dir string) map[string]string {
	t.Helper()
	objects := map[string]string{}
	for _, sub := range []string{"manifests", "data", "saves", "saved-clusters"} {
		err := filepath.WalkDir(filepath.Join(dir, sub), func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				var content []byte
				content, err = os.ReadFile(path)
				objects[path] = string(content)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return objects
}

func TestALostSiteComesBackAfterAHarmlessDrill(t *testing.T) {
	t.Parallel()
	old := inprocess.New(t, 1).Up()
	hook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(hook.Close)
	n, dir, secret := old.Leader(), t.TempDir(), siteFile(t, siteSecret)
	for _, command := range []string{
		"tenant create k8s " + filepath.Join(t.TempDir(), "token") + " --quota 1G",
		"volume create k8s.claim --size 1M --tenant k8s",
		"volume create disk --size 1M",
		"target create " + siteIQN,
		"account create ann --secret-file " + secret,
		"account bind ann " + siteIQN,
		"acl add " + siteIQN + " " + siteInitiator + " --account ann",
		"lun create db --size 4M --encrypt --lun 1 --target " + siteIQN,
		"lun create scratch --size 1M --lun 7 --target " + siteIQN,
		"share group create staff --gid 30001",
		"share user create bob --uid 30002 --password-file " + secret,
		"service add web --no-probe --nodes n1 --script " + siteFile(t, "#!/bin/sh\nexit 0\n"),
		"isns domain add lab " + siteInitiator,
		"node label n1 zone=a",
		"notify add webhook hook --url-file " + siteFile(t, hook.URL+"/"+siteSecret),
		"backup repository add offsite " + dir + " --passphrase-file " + secret,
		"schedule add backup nightly --when monthly --keep 1 --full-every 1 --repository offsite --volume db,disk,k8s.claim",
	} {
		runOnce(t, n, command)
	}
	var grant api.DiskGrant
	cluster.NewCaller(t, n.API()).OK("POST", api.PathDisks, api.DiskAttach{Volume: "disk", Host: "outside"}, &grant)
	login := initiator.Config{InitiatorName: siteInitiator, CHAP: &iscsi.CHAPCredentials{User: "ann", Secret: []byte(siteSecret)}}
	data := bytes.Repeat([]byte("row "), 1024)
	dev := openSiteLUN(t, old, siteIQN, login)
	if err := dev.WriteAt(t.Context(), data, 8192, 0); err != nil {
		t.Fatal(err)
	}
	_ = dev.Close()
	runOnce(t, n, "schedule run nightly --wait")
	wwid := await(t, old, api.PathLUNs, "the LUNs are listed", func(api.List[api.LUN]) bool { return true }).Items[0].WWID
	original := siteObjects(t, dir)

	t.Log("mistakes change nothing")
	c := newSite(t, 1)
	m, empty := c.Leader(), t.TempDir()
	recoverSite := "site recover " + dir + " --passphrase-file " + secret
	refusal(t, m, "site recover "+empty+" --passphrase-file "+secret)
	if created, _ := os.ReadDir(empty); len(created) > 0 {
		t.Errorf("a mistyped location now has %v", created)
	}
	wrong := siteFile(t, "another passphrase")
	if out := refusal(t, m, "site recover "+dir+" --passphrase-file "+wrong); strings.Contains(out, "empty location") {
		t.Errorf("the advice cannot work: %s", out)
	}
	output := refusal(t, m, recoverSite) + runOnce(t, m, recoverSite+" --dry-run") + refusal(t, m, recoverSite+" --yes --map-node n1=m9")
	refusal(t, m, "site show")

	t.Log("the drill recovers the data, and leaves the rest off")
	output += runOnce(t, m, recoverSite+" --yes")
	awaitSite(t, c, map[string]api.SiteItemState{"volume db": api.SiteDone, "volume k8s.claim": api.SiteDone, "service web": api.SiteDone,
		"disk disk/outside": api.SiteWaiting, "volume scratch": api.SiteNoBackup, "lun " + siteIQN + "/7": api.SiteLeftOut,
		"service-start web": api.SiteWaiting, "schedule nightly": api.SiteWaiting, "receiver hook": api.SiteWaiting})
	awaitSiteProblems(t, c, api.ProblemClusterRecoveryUnconfirmed)
	if out := runOnce(t, m, "target list -o json"); strings.Contains(out, siteInitiator) || strings.Contains(out, grant.Target) {
		t.Errorf("the hosts of the original can log in: %s", out)
	}
	for command, want := range map[string]string{"lun show db": wwid, "volume show db -o json": `"encrypted": true`,
		"volume list --tenant k8s": "claim", "share user list -o json": `"smb": true`, "share user list": "30002", "share group list": "30001",
		"service show web": "disabled", "schedule list -o json": `"items": []`, "notify list -o json": `"items": []`} {
		if out := runOnce(t, m, command); !strings.Contains(out, want) {
			t.Errorf("%s does not show %s: %s", command, want, out)
		}
	}
	refusal(t, m, "volume show scratch")
	if !maps.Equal(siteObjects(t, dir), original) {
		t.Error("the drill has changed the repository")
	}

	t.Log("the original is lost, and a repeated command adds what an operator has replaced")
	n.Kill()
	runOnce(t, m, "volume create scratch --size 1M")
	output += runOnce(t, m, recoverSite+" --yes --use-volume scratch --map-node n1=m1") + runOnce(t, m, "site confirm --yes")
	awaitSite(t, c, map[string]api.SiteItemState{"lun " + siteIQN + "/7": api.SiteDone, "service-start web": api.SiteDone,
		"schedule nightly": api.SiteDone, "receiver hook": api.SiteDone, "isns settings": api.SiteDone, "node-labels n1": api.SiteDone})
	awaitSiteProblems(t, c)
	got := make([]byte, len(data))
	if err := openSiteLUN(t, c, siteIQN, login).ReadAt(t.Context(), got, 8192); err != nil || !bytes.Equal(got, data) {
		t.Errorf("the data differs: %v", err)
	}
	openSiteLUN(t, c, grant.Target, initiator.Config{InitiatorName: grant.Initiator,
		CHAP: &iscsi.CHAPCredentials{User: grant.User, Secret: []byte(grant.Secret)}})
	await(t, c, api.PathServices+"/web", "the service has a node", func(s api.Service) bool { return s.Node == "m1" })
	runOnce(t, m, "notify test hook")
	runOnce(t, m, "tenant token create k8s "+filepath.Join(t.TempDir(), "token"))
	if output += runOnce(t, m, "audit -o json") + m.Logs(); strings.Contains(output, siteSecret) {
		t.Errorf("the secret is visible in: %s", output)
	}

	t.Log("the recovered schedule keeps only one backup, but leaves those of the original alone")
	runOnce(t, m, "schedule run nightly --wait")
	runOnce(t, m, "schedule run nightly --wait")
	now := siteObjects(t, dir)
	for path, content := range original {
		if now[path] != content {
			t.Errorf("%s was changed or deleted", path)
		}
	}
	runOnce(t, m, "site forget --yes")
	refusal(t, m, "site show")
}

func TestConfirmingASiteClosesNoSession(t *testing.T) {
	t.Parallel()
	n, c := inprocess.New(t, 1).Up().Leader(), newSite(t, 1)
	m, location, entry := c.Leader(), t.TempDir()+" --passphrase-file "+siteFile(t, siteSecret), siteIQN+" "+siteInitiator
	for _, command := range []string{
		"target create " + siteIQN,
		"lun create db --size 1M --lun 1 --target " + siteIQN,
		"acl add " + entry + " 127.0.0.0/8",
		"acl remove " + entry,
		"backup repository add offsite " + location,
		"schedule add backup nightly --when monthly --repository offsite --volume db",
		"schedule run nightly --wait",
	} {
		runOnce(t, n, command)
	}
	if out := runOnce(t, m, "site recover "+location+" --yes"); !strings.Contains(out, "the saved list is closed") {
		t.Errorf("the plan does not mention the closed list: %s", out)
	}
	runOnce(t, m, "acl add "+entry)
	session, err := initiator.Login(t.Context(), m.IP+":3260", siteIQN, initiator.Config{InitiatorName: siteInitiator})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = session.Close() })
	if out := refusal(t, m, "site confirm --yes"); !strings.Contains(out, siteInitiator) {
		t.Errorf("the refusal does not name the host: %s", out)
	}
	if err := session.Ping(t.Context(), nil); err != nil {
		t.Errorf("the session was closed: %v", err)
	}
	runOnce(t, m, "acl remove "+entry)
	runOnce(t, m, "site confirm --yes")
	awaitSite(t, c, map[string]api.SiteItemState{"access-list " + siteIQN: api.SiteDone})
}

func TestADrillDoesNotGoIntoServiceUnnoticed(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestALostSiteComesBackAfterAHarmlessDrill
	t.Parallel()
	old, c := inprocess.New(t, 1).Up(), newSite(t, 1)
	n, m, location := old.Leader(), c.Leader(), t.TempDir()+" --passphrase-file "+siteFile(t, siteSecret)
	runOnce(t, n, "volume create db --size 1M")
	runOnce(t, n, "backup repository add offsite "+location)
	runOnce(t, n, "schedule add backup nightly --when monthly --repository offsite --volume db")
	runOnce(t, n, "schedule run nightly --wait")
	runOnce(t, m, "site recover "+location+" --yes")
	runOnce(t, n, "schedule run nightly --wait")
	refusal(t, m, "site confirm --yes")
	refusal(t, m, "site recover recovery --yes")
	runOnce(t, m, "site recover recovery --yes --use-volume db")

	t.Log("the waiting items follow a restore in place")
	runOnce(t, m, "backup restore recovery "+awaitIdleJobs(t, old).Backup+" db --in-place --yes")
	runOnce(t, m, "site confirm --yes")
	if out := runOnce(t, m, "schedule show nightly"); strings.Contains(out, "replaced") {
		t.Errorf("the schedule covers the previous contents: %s", out)
	}
}

func TestASecondRepositoryAddsVolumesButNoOlderConfiguration(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestALostSiteComesBackAfterAHarmlessDrill
	t.Parallel()
	n := inprocess.New(t, 1).Up().Leader()
	weekly, nightly, passphrase := t.TempDir(), t.TempDir(), " --passphrase-file "+siteFile(t, siteSecret)
	for _, command := range []string{
		"volume create archive --size 1M",
		"volume create db --size 1M",
		"backup repository add weekly " + weekly + passphrase,
		"schedule add backup weekly --when monthly --repository weekly --volume archive",
		"schedule run weekly --wait",
		"backup repository add nightly " + nightly + passphrase,
		"schedule add backup nightly --when monthly --repository nightly --volume db",
		"schedule run nightly --wait",
	} {
		runOnce(t, n, command)
	}
	n.Kill()
	c := newSite(t, 1)
	if out := runOnce(t, c.Leader(), "site recover "+nightly+passphrase+" --yes"); !strings.Contains(out, "of the lost cluster: "+weekly) {
		t.Errorf("the other repository is not named: %s", out)
	}
	runOnce(t, c.Leader(), "site recover "+weekly+passphrase+" --name second --yes")
	awaitSite(t, c, map[string]api.SiteItemState{"volume db": api.SiteDone, "volume archive": api.SiteDone,
		"schedule nightly": api.SiteWaiting})
}

func TestTheRecoveryOfASiteOutlastsItsLeaderAndDamage(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestALostSiteComesBackAfterAHarmlessDrill
	t.Parallel()
	bucket := &faultyBucket{objects: map[string][]byte{}, fault: func(string, string) int { return 0 }}
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)
	old := inprocess.New(t, 1).Up()
	n, secret := old.Leader(), siteFile(t, siteSecret)
	location := server.URL + "/bucket --region here --access-key key --secret-key-file " + secret + " --passphrase-file " + secret
	runOnce(t, n, "backup repository add offsite "+location)
	runOnce(t, n, "target create "+siteIQN)
	runOnce(t, n, "acl open "+siteIQN)
	runOnce(t, n, "lun create db --size 1M --lun 1 --target "+siteIQN)
	const volumes = 10 // more than a recovery restores at a time
	for i := 1; i < volumes; i++ {
		cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: fmt.Sprint("v", i), Size: 1 << 20})
	}
	runOnce(t, n, "schedule add backup all --when monthly --repository offsite")
	runOnce(t, n, "schedule add backup db --when monthly --repository offsite --volume db")
	login := initiator.Config{InitiatorName: siteInitiator}
	dev := openSiteLUN(t, old, siteIQN, login)
	var before map[string][]byte
	for _, schedule := range []string{"all", "db"} {
		if err := dev.WriteAt(t.Context(), bytes.Repeat([]byte(schedule[:1]), 4096), 0, 0); err != nil {
			t.Fatal(err)
		}
		bucket.mu.Lock()
		before = maps.Clone(bucket.objects)
		bucket.mu.Unlock()
		runOnce(t, n, "schedule run "+schedule+" --wait")
	}
	_ = dev.Close()
	n.Kill()
	bucket.mu.Lock()
	for key, object := range bucket.objects {
		if before[key] == nil && (strings.HasPrefix(key, "data/") || strings.HasPrefix(key, "saved-clusters/")) {
			bucket.objects[key] = bytes.Repeat([]byte("x"), len(object))
		}
	}
	bucket.mu.Unlock()

	t.Log("the leader changes while the restore of a volume cannot read its data")
	c := newSite(t, 3)
	if out := runOnce(t, c.Leader(), "site recover "+location+" --dry-run"); !strings.Contains(out, "uses an older configuration") {
		t.Errorf("the plan does not name the damaged save: %s", out)
	}
	bucket.fail(func(_, key string) int {
		return map[bool]int{true: http.StatusBadRequest}[strings.HasPrefix(key, "data/")]
	})
	first := c.Leader()
	cluster.NewCaller(t, first.API()).OK("POST", api.PathSiteRecovery, api.SiteRecover{Repository: "recovery"}, nil)
	await(t, c, api.PathSiteRecovery, "the restore is stuck", func(r api.SiteRecovery) bool {
		return slices.ContainsFunc(r.Items, func(x api.SiteItem) bool { return x.Name == "db" && strings.Contains(x.Why, "injected") })
	})
	refusal(t, first, "site confirm --yes")
	first.Replace()
	first.Start()
	bucket.fail(func(string, string) int { return 0 })
	awaitSite(t, c, map[string]api.SiteItemState{"volume db": api.SiteFailed, "lun " + siteIQN + "/1": api.SiteFailed})
	awaitSiteProblems(t, c, api.ProblemClusterRecoveryIncomplete, api.ProblemClusterRecoveryUnconfirmed)

	t.Log("repeating the command chooses the older backup, and states that")
	if out := typeCommand(t, c, c.Leader(), "site recover recovery --yes"); !strings.Contains(out, "is damaged") {
		t.Errorf("the result does not name the damaged backup: %s", out)
	}
	await(t, c, api.PathVolumes, "all volumes exist once", func(l api.List[api.Volume]) bool { return len(l.Items) == volumes })
	typeCommand(t, c, c.Leader(), "site confirm --yes")
	got := make([]byte, 4096)
	if err := c.OpenLUN(siteIQN, 1).ReadAt(t.Context(), got, 0); err != nil || got[0] != 'a' {
		t.Errorf("the volume starts with %q: %v", got[0], err)
	}
}

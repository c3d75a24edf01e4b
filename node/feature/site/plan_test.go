package site

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/fsrecord"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	isnsfeature "github.com/blockhouse-san/blockhouse/node/feature/isns"
	"github.com/blockhouse-san/blockhouse/node/feature/notify"
	"github.com/blockhouse-san/blockhouse/node/feature/schedules"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

var firstDay = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// scene is the input of a plan.
type scene struct {
	t          *testing.T
	lost, here state
	catalog    repo.Catalog
	earlier    record
	request    api.SiteRecover
}

func emptyState(t *testing.T, uuid string, nodes ...string) state {
	c, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	s := readState(c)
	s.members.Name, s.members.UUID = "demo", uuid
	for i, name := range nodes {
		s.members.Members[name] = &members.Record{Name: name, Index: i + 1, Roles: members.Roles{Storage: true, Host: true}}
	}
	return s
}

func newScene(t *testing.T, volumes ...string) *scene {
	s := &scene{t: t, lost: emptyState(t, "lost", "n1", "n2"), here: emptyState(t, "here", "m1", "m2")}
	for _, name := range volumes {
		addVolume(s.lost, name, "id-"+name)
	}
	return s
}

func addVolume(s state, name, uuid string) {
	s.storage.Volumes[uuid] = &storage.Volume{Name: name, State: storage.Ready, Config: replica.Config{UUID: uuid}}
}

// backUp adds backups of one moment. The backup of volume a on day 1 has the ID a1.
func (s *scene) backUp(day int, volumes ...string) {
	var group *repo.Group
	if len(volumes) > 1 {
		group = &repo.Group{ID: fmt.Sprint("group", day)}
		for _, name := range volumes {
			group.Volumes = append(group.Volumes, "id-"+name)
		}
	}
	for _, name := range volumes {
		s.catalog = append(s.catalog, repo.Entry{Manifest: repo.Manifest{ID: fmt.Sprint(name, day), Cluster: "lost", Group: group,
			Time: firstDay.AddDate(0, 0, day), Volume: repo.Volume{Name: name, UUID: "id-" + name}}})
	}
}

func (s *scene) damage(id string) { s.catalog.Find(id).Damage = &repo.Damage{Backup: id} }

func (s *scene) addService(name string, volumes ...string) *service.Service {
	x := &service.Service{Spec: service.Spec{Name: name}}
	for _, v := range volumes {
		x.Resources = append(x.Resources, service.Resource{Type: "fs", Name: v, Params: map[string]string{"volume": v, "directory": "/" + v}})
	}
	s.lost.services.Services[name] = x
	return x
}

func (s *scene) set(key, value string) { s.lost.settings.Values[key] = &settings.Value{Value: value} }

var testKey = make(seal.Key, seal.KeySize)

func (s *scene) seal(owner, secret string) []byte {
	sealed, err := testKey.Seal(owner, []byte(secret), strings.NewReader(strings.Repeat("n", 64)))
	if err != nil {
		s.t.Fatal(err)
	}
	return sealed
}

// plan requires each item "KEY: STATE [BACKUP]" of want, optionally with a text after " ~ ".
func (s *scene) plan(want ...string) *planner {
	s.t.Helper()
	p := newPlanner(s.request, s.lost, s.here, &s.earlier)
	p.key, p.catalog, p.Saved = testKey, s.catalog, firstDay.AddDate(0, 0, 10)
	p.now = firstDay.AddDate(0, 0, 7)
	if err := p.build(); err != nil {
		s.t.Fatal(err)
	}
	for _, line := range want {
		key, rest, _ := strings.Cut(line, ": ")
		result, text, _ := strings.Cut(rest, " ~ ")
		x := p.byKey()[key]
		if x == nil || strings.TrimSpace(string(x.State)+" "+x.Backup) != result || !strings.Contains(x.Detail+x.Why+x.Next, text) {
			s.t.Errorf("want %s, got %+v", line, x)
		}
	}
	return p
}

func TestVolumesOfAServiceShowOneMoment(t *testing.T) {
	s := newScene(t, "a", "b")
	s.addService("db", "a", "id-b")
	s.backUp(1, "a", "b")
	s.backUp(2, "a", "b")
	s.backUp(3, "a")
	p := s.plan("volume a: pending a2 ~ does not match", "volume b: pending b2")
	if !slices.Equal(p.searched, []string{"a3", "b2"}) {
		t.Errorf("the plan needs all backups of the volumes of %v", p.searched)
	}
	if got := p.actions["service db"].Service.Spec.Volumes(); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("the service has the volumes %v", got)
	}
	s.damage("b2")
	s.plan("volume a: pending a1", "volume b: pending b1 ~ b2 is damaged")

	// The damage is found only after the other volume has been restored.
	addVolume(s.here, "a", "new-a")
	s.earlier.Items = []item{{SiteItem: api.SiteItem{Kind: kindVolume, Name: "a", State: api.SiteDone, Backup: "a2"},
		Volume: "new-a", Newest: "a3"}}
	s.plan("volume a: done a2", "volume b: failed ~ --newest", "service db: failed ~ volume b")
	s.request.Newest = true
	s.plan("volume a: done a2", "volume b: pending b1", "service db: pending")
	s.request.Newest = false
	delete(s.here.storage.Volumes, "new-a")
	s.plan("volume a: pending a1", "volume b: pending b1")
}

// warns requires that the plan's warnings contain a text, or that there are none if the text is empty.
func (s *scene) warns(p *planner, text string) {
	s.t.Helper()
	if all := strings.Join(p.Warnings, "\n"); !strings.Contains(all, text) || text == "" && all != "" {
		s.t.Errorf("want the warning %q, got %q", text, all)
	}
}

func TestOldDataIsNeverChosenSilently(t *testing.T) {
	// written lists the backups in the order of writing, as the day and s for scheduled or m for manual.
	for _, c := range []struct{ name, written, want, doubt string }{
		{"in order", "1s 2m 3s 4m", "a4", ""},
		{"the clock went back", "2s 1s", "a1", "a2"},
		{"a manual backup from the future", "9m 1s", "a1", "a9"},
		{"a manual backup after the clock went back", "9s 1s 2m", "a2", "a9"},
		{"only a manual backup since the clock was corrected", "9s 1m", "a1", "a9"},
		{"an old snapshot, and this cluster's clock is behind", "9s 8m", "a9", "a8"},
		{"an old snapshot", "2s 3s 1m", "a3", "a1"},
		{"an old snapshot without schedules", "2m 1m", "a2", "a1"},
		{"an old snapshot before the next run", "2s 1m 3s", "a3", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "a")
			for i, word := range strings.Fields(c.written) {
				s.backUp(int(word[0]-'0'), "a")
				s.catalog[i].Sequence, s.catalog[i].Schedule = uint64(i+1), strings.TrimPrefix(word[1:], "m")
			}
			slices.SortFunc(s.catalog, func(a, b repo.Entry) int { return a.Time.Compare(b.Time) })
			p := s.plan("volume a: pending " + c.want + " ~ " + c.doubt)
			if c.doubt != "" {
				c.doubt = recoverFrom + c.doubt
			}
			s.warns(p, c.doubt)
		})
	}
}

// recoverFrom is the end of the command that continues volume a from a backup, without the backup's ID.
const recoverFrom = "/"

func TestBackupFromBeforeARestoreInPlaceIsNotChosenSilently(t *testing.T) {
	s := newScene(t, "a")
	s.backUp(1, "a")
	s.backUp(2, "a")
	s.catalog[1].Volume.UUID, s.catalog[1].Volume.Identity.UUID = "replaced", "id-a"
	s.warns(s.plan("volume a: pending a2"), recoverFrom+"a1")

	// The cluster that has written the backups decides in the same way.
	s.catalog[1].Time = firstDay.AddDate(1, 0, 0)
	s.plan("volume a: pending a1")
	s.catalog[1].Time, s.catalog[0].Schedule = firstDay.AddDate(0, 0, 2), "nightly"
	addVolume(s.lost, "kept", "replaced")
	s.plan("volume a: pending a1")
}

func TestOutdatedObjectsOfADrillGrantNoAccess(t *testing.T) {
	for key, change := range map[string]func(*scene){
		"account ann": func(s *scene) { s.lost.storage.Accounts["ann"].Sealed = s.seal("ann", "changed") },
		"target t":    func(s *scene) { s.lost.storage.Targets["t"].Auth.Incoming = nil },
		"service nas": func(s *scene) { s.lost.services.Sharing.Shares = nil },
	} {
		s := newScene(t)
		s.addService("nas")
		s.lost.services.Sharing.Shares = map[string]nasconf.Share{"office": {Name: "office", Service: "nas"}}
		s.lost.storage.Accounts = map[string]*storage.Account{"ann": {Name: "ann", Sealed: s.seal("ann", "secret")}}
		s.lost.storage.Targets["t"] = &storage.Target{IQN: "t", Auth: storage.Auth{Incoming: []string{"ann"}}, ACL: storage.ACL{Open: true}}
		s.earlier = s.plan("access-list t: waiting").record
		done := func(key string) string {
			x := s.earlier.byKey()[key]
			x.State = api.SiteDone
			return requestID("lost", x)
		}
		s.here.storage.Accounts = map[string]*storage.Account{"ann": {Request: done("account ann")}}
		s.here.storage.Targets["t"] = &storage.Target{Request: done("target t")}
		s.here.services.Services["nas"] = &service.Service{Request: done("service nas")}
		s.plan(key + ": done")
		change(s)
		s.plan(key + ": failed ~ drill")
		s.earlier.InUse = true
		s.plan(key + ": done")
		s.earlier = record{} // site forget
		s.plan(key + ": failed ~ drill")
	}
}

func TestVolumesOfADrillAreNotKeptSilently(t *testing.T) {
	s := newScene(t, "a", "b")
	s.addService("db", "a", "b")
	s.backUp(1, "a", "b")
	s.backUp(2, "a")
	drill := *s.plan("volume a: pending a1").byKey()["volume a"]
	drill.State, drill.Volume = api.SiteDone, "id-a"
	addVolume(s.here, "a", "id-a")
	s.earlier.Items = []item{drill}
	s.warns(s.plan("volume a: done a1", "volume b: pending b1"), "")
	s.backUp(3, "a", "b")
	other := *s
	other.earlier = s.plan("volume a: failed a1 ~ --use-volume a", "service db: failed").record
	other.request.Repository, other.catalog = "second", nil
	other.plan("volume a: failed a1 ~ --use-volume a")
	s.earlier.InUse = true
	s.warns(s.plan("volume a: done a1 ~ now has a newer backup", "volume b: pending b1"), "volume a keeps")

	// The drill's backups have expired.
	s.catalog = s.catalog[3:]
	s.warns(s.plan("volume a: done a1", "volume b: pending b3 ~ may not match"), "volume a keeps")

	// The drill has ended with site forget.
	s.earlier.Items = nil
	s.plan("volume a: failed ~ --use-volume a", "service db: failed")
	s.request.UseVolumes = []string{"a"}
	s.warns(s.plan("volume a: done", "volume b: pending b3 ~ may not match", "service db: pending"), "")
}

func TestOnlyANewerBackupInAnotherRepositoryIsReported(t *testing.T) {
	s := newScene(t, "a")
	s.backUp(1, "a")
	addVolume(s.here, "a", "id-a")
	restored := repo.NewID(firstDay, "id-a")
	s.earlier.Items = []item{{SiteItem: api.SiteItem{Kind: kindVolume, Name: "a", State: api.SiteDone, Backup: restored},
		Volume: "id-a", Newest: restored, Repository: "first"}}
	for days, warning := range map[int]string{-1: "", 1: "volume a keeps"} {
		s.catalog[0].ID = repo.NewID(firstDay.AddDate(0, 0, days), "id-a")
		s.warns(s.plan(), warning)
	}
}

func TestNewerVolumeWithTheSameNameIsNamed(t *testing.T) {
	s := newScene(t, "a")
	s.backUp(1, "a")
	s.backUp(11, "a")
	s.catalog[1].Volume.UUID = "imported"
	s.warns(s.plan("volume a: pending a1 ~ a11 belongs to another volume"), "a11 NEW")
}

func TestOutdatedConfigurationIsNamed(t *testing.T) {
	s := newScene(t)
	s.addService("web")
	s.earlier = s.plan().record
	s.earlier.byKey()["service web"].State = api.SiteDone
	s.warns(s.plan(), "")
	s.earlier.Saved = firstDay
	for range 2 {
		p := s.plan("service web: done")
		s.warns(p, "keep the configuration of "+when(firstDay))
		s.earlier = p.record
	}
}

func TestDeletedVolumeCanBeUndeletedInsteadOfRestored(t *testing.T) {
	s := newScene(t, "a")
	s.backUp(1, "a")
	s.earlier = s.plan().record
	x := s.earlier.byKey()["volume a"]
	x.State, x.Volume = api.SiteDone, "new-a"
	s.here.storage.Deleted = map[string]*storage.Volume{"new-a": {Name: "a"}}
	for range 2 {
		s.earlier = s.plan("volume a: left-out a1 ~ volume recover a --from new-a").record
	}
	s.here.storage.Deleted = nil
	s.plan("volume a: pending a1")
	addVolume(s.here, "a", "new-a")
	s.plan("volume a: done a1")
}

func TestReplacedVolumeNeedsNoBackup(t *testing.T) {
	s := newScene(t, "kept")
	s.lost.storage.Volumes["id-kept"].Replaced = &storage.Replacement{Name: "kept"}
	s.plan("volume kept: left-out ~ restore in place")
}

func TestFloatingAddressFollowsWhatExists(t *testing.T) {
	s := newScene(t, "a", "b")
	s.backUp(1, "a")
	s.lost.storage.Targets["t"] = &storage.Target{IQN: "t", LUNs: map[int]*storage.LUN{1: {Volume: "id-a"}, 2: {Volume: "id-b"}}}
	bound := &storage.Address{Targets: []string{"t"}}
	s.lost.storage.Addresses = map[string]*storage.Address{"192.0.2.8": bound, "192.0.2.9": bound}
	addVolume(s.here, "b", "new-b")
	s.request.UseVolumes = []string{"b"}
	p := s.plan()
	if near := p.actions["volume a"].Volume.Near; near != "volume b" {
		t.Errorf("volume a is placed near %q", near)
	}
	s.here.storage.Addresses = map[string]*storage.Address{"192.0.2.8": bound, "198.51.100.9": bound}
	if got := p.actions["address 192.0.2.9@t"].Address.replacements(s.here.storage); !slices.Equal(got, []string{"198.51.100.9"}) {
		t.Errorf("the replacements are %v", got)
	}
}

func TestBackupOfAnotherClusterIsNamed(t *testing.T) {
	s := newScene(t, "a")
	for day := range 3 {
		s.backUp(day, "a")
		s.catalog[day].Cluster = "first"
	}
	s.damage("a2")
	s.plan("volume a: no-backup ~ cluster first", "volume a: no-backup ~ "+recoverFrom+"a1")
}

func TestTenantGetsAQuotaThatFitsItsVolumes(t *testing.T) {
	s := newScene(t, "a")
	v := s.lost.storage.Volumes["id-a"]
	v.Owner, v.Config.Size = "k8s", 2<<20
	for saved, want := range map[int64]int64{0: 0, 1 << 20: 2 << 20, 3 << 20: 3 << 20} {
		s.lost.access.Tenants = map[string]access.Tenant{"k8s": {Quota: saved}}
		if got := s.plan().actions["tenant k8s"].Tenant.Quota; got != want {
			t.Errorf("the quota %d becomes %d, want %d", saved, got, want)
		}
	}
}

func TestVolumeThatMissesItsScheduleIsNamed(t *testing.T) {
	s := newScene(t, "a", "scratch")
	s.backUp(1, "a")
	s.set(schedules.SharedSetting, `{"both": {"job": "snapshot", "params": {"volumes": ["id-a", "id-scratch"]}}}`)
	s.earlier = s.plan().record
	addVolume(s.here, "a", "id-a")
	earlier := s.earlier.byKey()
	earlier["volume a"].State, earlier["volume a"].Volume, earlier["schedule both"].State = api.SiteDone, "id-a", api.SiteDone
	s.warns(s.plan(), "")
	addVolume(s.here, "scratch", "new")
	s.request.UseVolumes = []string{"scratch"}
	s.warns(s.plan("schedule both: done"), "schedule both was recovered without volume scratch")
}

func TestVolumesWithoutACommonMomentAreNamed(t *testing.T) {
	s := newScene(t, "a", "b")
	s.addService("db", "a", "b")
	s.backUp(1, "a")
	s.backUp(2, "b")
	s.plan("volume a: pending a1 ~ may not match", "volume b: pending b2 ~ may not match")
}

func TestSnapshotGroupShowsOneMomentUntilItIsDissolved(t *testing.T) {
	s := newScene(t, "a", "b")
	s.backUp(1, "a", "b")
	s.backUp(2, "a", "b")
	s.damage("a2")
	s.plan("volume a: pending a1", "volume b: pending b1")
	s.backUp(3, "b")
	s.plan("volume a: pending a1", "volume b: pending b3")
}

func TestVolumeWithoutABackupIsNeverCreated(t *testing.T) {
	s := newScene(t, "a", "scratch")
	s.backUp(1, "a", "scratch")
	s.catalog[1].Cluster = "a drill"
	s.backUp(11, "later")
	s.addService("db", "scratch")
	s.lost.storage.Targets["t"] = &storage.Target{IQN: "t", LUNs: map[int]*storage.LUN{1: {Volume: "id-a"}, 2: {Volume: "id-scratch"}}}
	s.set(schedules.SharedSetting, `{"one": {"job": "scrub", "params": {"volumes": ["id-scratch"]}},
		"both": {"job": "snapshot", "params": {"volumes": ["id-a", "id-scratch"]}}}`)
	addVolume(s.here, "scratch", "unrelated")
	p := s.plan("volume scratch: no-backup", "lun t/1: pending", "lun t/2: left-out ~ no backup", "service db: left-out",
		"service-start db: left-out", "schedule one: left-out", "schedule both: waiting ~ without volume scratch",
		"volume later: left-out ~ backup restore")
	if _, planned := p.actions["volume scratch"]; planned {
		t.Error("the volume has an action")
	}
	s.request.UseVolumes = []string{"scratch"}
	s.plan("volume scratch: done", "lun t/2: pending", "service db: pending", "schedule one: waiting")
}

func TestObjectsOfThisClusterAreNotReplaced(t *testing.T) {
	s := newScene(t, "a")
	s.backUp(1, "a")
	addVolume(s.here, "a", "other")
	s.lost.storage.Accounts = map[string]*storage.Account{"ann": {Name: "ann", Sealed: s.seal("ann", "secret")}}
	s.here.storage.Accounts = map[string]*storage.Account{"ann": {Name: "ann"}}
	s.lost.storage.Targets["t"] = &storage.Target{IQN: "t", Auth: storage.Auth{Incoming: []string{"ann"}}}
	s.plan("volume a: failed ~ --use-volume a", "account ann: failed", "target t: failed ~ account ann")
}

func TestNothingReachesOutsideWithoutTheConfirmation(t *testing.T) {
	s := newScene(t)
	s.addService("web").Depend = "zone"
	spec, err := secret.Seal(&service.Spec{Name: "zone", Resources: []service.Resource{
		{Type: "ocf:heartbeat:named", Name: "dns", Params: map[string]string{"password": "hidden"}}}}, nil, testKey)
	if err != nil || spec.Sealed == nil {
		t.Fatalf("the service is not sealed: %v", err)
	}
	s.addService("zone").Spec = spec
	s.addService("off").Disabled = true
	s.lost.devices = []fencing.Device{{Name: "pdu"}}
	s.lost.storage.Targets["t"] = &storage.Target{IQN: "t"}
	s.lost.storage.Addresses = map[string]*storage.Address{"192.0.2.9": {Bits: 24, Targets: []string{"t"}}}
	s.lost.services.Sharing.Users = map[string]nasconf.User{"ann": {Name: "ann", UID: 20001}}
	s.lost.services.Sharing.Passwords = map[string]service.Sealed{"ann": {Data: s.seal(service.PasswordOwner("ann"), "hidden")}}
	hook, _ := json.Marshal(settings.Sealed{Public: []byte(`{"name": "hook", "type": "webhook"}`),
		Secret: s.seal(notify.ReceiverPrefix+"hook", `{"url": "https://example.com/hidden"}`)})
	s.set(notify.ReceiverPrefix+"hook", string(hook))
	s.set(isnsfeature.ExternalSetting, `{"on": true, "address": "192.0.2.1"}`)
	s.set(schedules.SharedSetting, `{"nightly": {"job": "backup", "params": {}}, "odd": {"job": "future", "params": {}}}`)
	s.set("future", "1")
	p := s.plan("service web: pending", "service-start web: waiting", "address 192.0.2.9@t: waiting", "receiver hook: waiting",
		"isns settings: waiting", "schedule nightly: waiting", "schedule odd: left-out", "fence-device pdu: left-out",
		"share-users all: pending", "setting future: left-out")
	if p.byKey()["service-start off"] != nil {
		t.Error("a stopped service would be started")
	}
	if a := p.actions["receiver hook"].Receiver; a.Name != "hook" || a.URL != "https://example.com/hidden" {
		t.Errorf("the receiver is %+v", a)
	}
	if got := p.actions["service zone"].Service.Spec.Resources[0].Params["password"]; got != "hidden" {
		t.Errorf("the service has the password %q", got)
	}
	if text, _ := json.Marshal(p.record); strings.Contains(string(text), "hidden") {
		t.Errorf("the record has a secret: %s", text)
	}
	for key, a := range p.actions {
		if a.work() == nil {
			t.Errorf("%s has no work", key)
		}
	}
	if again := s.plan(); again.Plan != p.Plan {
		t.Error("the same input gives another plan")
	}
}

func TestNodesAreMappedOrDropped(t *testing.T) {
	s := newScene(t, "gfs")
	s.backUp(1, "gfs")
	s.addService("web").Domain = service.Domain{Nodes: map[string]int{"n1": 1, "n2": 2}, Ordered: true, Restricted: true}
	s.set(fsrecord.Setting, `{"gfs": {"volume": "id-gfs", "mount": "/gfs", "hosts": {"n2": 1}}}`)
	p := s.plan("service web: pending ~ all nodes instead of n1, n2", "filesystem gfs: pending ~ all nodes instead of n2")
	if d := p.actions["service web"].Service.Spec.Domain; d.Restricted || len(d.Nodes) > 0 {
		t.Errorf("the domain is %+v", d)
	}
	s.request.Nodes = []api.SiteNode{{Old: "n2", New: "m1"}}
	p = s.plan("service web: pending ~ only m1")
	if d := p.actions["service web"].Service.Spec.Domain; !d.Restricted || len(d.Nodes) != 1 || d.Nodes["m1"] != 2 {
		t.Errorf("the domain is %+v", d)
	}
	if hosts := p.actions["filesystem gfs"].Filesystem.Adopt.Hosts; !slices.Equal(hosts, []string{"m1"}) {
		t.Errorf("the hosts are %v", hosts)
	}
}

func TestOneOfSeveralClustersMustBeChosen(t *testing.T) {
	for _, c := range []struct{ cluster, earlier, want string }{
		{"", "", ""}, {"demo", "", ""}, {"none", "", ""}, {"other", "", "c"}, {"a", "", "a"}, {"", "b", "b"},
	} {
		saves := []repo.Save{{Cluster: "a", ClusterName: "demo"}, {Cluster: "b", ClusterName: "demo"},
			{Cluster: "c", ClusterName: "other"}, {Cluster: "c", Damage: "unreadable"}}
		got, err := selectCluster(saves, api.SiteRecover{Cluster: c.cluster}, c.earlier)
		if (err != nil) != (c.want == "") || slices.ContainsFunc(got, func(s repo.Save) bool { return s.Cluster != c.want }) {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
	}
}

func TestRestoreWithoutAnOnlineReplicaNamesTheWayOut(t *testing.T) {
	s := emptyState(t, "here")
	addVolume(s, "a", "new-a")
	v := s.storage.Volumes["new-a"]
	v.Request, v.Config.ISR = storage.RestoreRequestPrefix+"job", []string{"m1"}
	for _, online := range []bool{true, false} {
		var x api.SiteItem
		explainLostReplicas(&x, "job", s.storage, func(string) bool { return online })
		if strings.Contains(x.Next, "backup job stop job") == online {
			t.Errorf("online %v: got %+v", online, x)
		}
	}
}

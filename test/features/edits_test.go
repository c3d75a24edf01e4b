package features

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreceiver"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// editor types commands into a cluster.
type editor struct {
	cluster.Caller
	t   *testing.T
	c   *inprocess.Cluster
	dir string
}

// run runs a command that must succeed and print each of the texts.
func (e editor) run(command string, texts ...string) { e.t.Helper(); e.expect(true, command, texts) }

// refused runs a command that must fail and print each of the texts.
func (e editor) refused(command string, texts ...string) {
	e.t.Helper()
	e.expect(false, command, texts)
}

func (e editor) expect(success bool, command string, texts []string) {
	e.t.Helper()
	out, err := e.c.Leader().Command(e.t.Context(), "clusteradm "+command)
	if (err == nil) != success {
		e.t.Fatalf("%s: %v\n%s", command, err, out)
	}
	for _, text := range texts {
		if !strings.Contains(out, text) {
			e.t.Errorf("%s: the output is missing %q:\n%s", command, text, out)
		}
	}
}

func (e editor) file(name, text string) string {
	path := filepath.Join(e.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		e.t.Fatal(err)
	}
	return path
}

func (e editor) schedule(name string) (s api.Schedule) {
	e.OK("GET", api.PathSchedules+"/"+name, nil, &s)
	return s
}

func TestEditsAndDefaults(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	e := editor{cluster.NewCaller(t, c.Leader().API()), t, c, t.TempDir()}
	e.defaults()
	e.schedules()
	e.operatorsSchedules()
	e.receivers()
	e.repositories()
}

func (e editor) defaults() {
	image := e.file("image", strings.Repeat("x", 4096))
	e.run("volume create one --size 1M")
	e.run("cluster defaults --replicas 2 -o json", `"changed": true`)
	e.run("cluster defaults --replicas 2 -o json", `"changed": false`)
	e.refused("cluster defaults --replicas 4")
	e.run("volume create one --size 1M --if-not-exists")
	e.run("volume create two --size 1M --min-in-sync 2")
	e.run("volume create chosen --size 1M --replicas 1")
	e.run("volume import imported "+image+" -o json", "no known partition table")
	e.run("volume create adopted --store file:" + e.file("store", strings.Repeat("x", 1<<20)))
	e.run("volume clone one clone")
	e.run("capacity -o json", `"replicas": 2`)
	e.run("cluster defaults --unset replicas", "not set")
	e.run("volume create later --size 1M")
	_, list := e.ListVolumes("")
	got := map[string]int{}
	for _, v := range list.Items {
		got[v.Name] = len(v.Replicas)
	}
	if want := map[string]int{"one": 1, "two": 2, "chosen": 1, "imported": 2, "adopted": 1, "clone": 1, "later": 1}; !reflect.DeepEqual(got, want) {
		e.t.Errorf("the numbers of replicas are %v, want %v", got, want)
	}
}

func (e editor) schedules() {
	e.run("schedule add snapshot s --when @yearly --volume later --keep 3 --keep-yearly 1")
	e.run("schedule run s --wait")
	e.run("schedule run s --wait")
	before := e.schedule("s")
	e.run("schedule edit s --keep 3 --when @yearly -o json", `"changed": false`)
	e.run("schedule edit s --keep 1", "was changed", "also removes", "later@s-")
	e.refused("schedule edit s --parallel 2", "no setting parallel")
	e.refused("schedule edit s --volume missing --keep 9", "not found")
	want := api.SnapshotJob{Volumes: []string{"later"}, Keep: 1, KeepYearly: 1}
	if s := e.schedule("s"); !reflect.DeepEqual(*s.Snapshot, want) || !s.Next.Equal(before.Next) || len(s.Runs) != 2 {
		e.t.Errorf("after the edits, the schedule is %+v with %+v", s, s.Snapshot)
	}
	e.run("schedule edit s --selector app=shop")
	want.Volumes, want.Selector, want.Tenant = nil, "app=shop", api.NoTenant
	var s api.Schedule
	e.OK("POST", api.PathSchedules+"/s", api.ScheduleEdit{When: new("0 3 1-7 * */7"), JobEdit: api.JobEdit{Tenant: new("")}}, &s)
	if !reflect.DeepEqual(*s.Snapshot, want) || s.Next.Weekday() != time.Sunday || s.Next.Day() > 7 || s.RunsAs != "" {
		e.t.Errorf("with a selector, the schedule is %+v with %+v", s, s.Snapshot)
	}
	e.run("schedule edit s --unset selector", "only the volumes without a tenant")
	e.run("schedule edit s --unset tenant -o json", `"changed": true`)
	e.run("schedule remove s --yes")
}

// operatorsSchedules verifies that no edit of an operator costs a snapshot that the earlier settings would have kept.
func (e editor) operatorsSchedules() {
	certs := filepath.Join(e.dir, "olga")
	e.run("user create olga " + certs + " --role operator")
	operator := " --addr " + e.c.Leader().IP + " --certs " + certs
	count := func(schedule string) (n int) {
		var l api.List[api.Snapshot]
		e.OK("GET", api.PathSnapshots, nil, &l)
		for _, x := range l.Items {
			if x.By == schedule && x.State == api.SnapshotReady {
				n++
			}
		}
		return n
	}
	for _, c := range []struct {
		name, adminsEdit, edit string
		want                   int
	}{
		{"more", "", "--keep-monthly 1", 2},
		{"fewer", "", "--keep 1", 3},
		{"sooner", "", "--when monthly", 3},
		{"wider", "--volume later --keep 1", "--volume chosen", 3},
	} {
		e.run("schedule add snapshot " + c.name + " --when yearly --volume chosen --keep 2")
		e.run("schedule run " + c.name + " --wait")
		e.run("schedule run " + c.name + " --wait")
		if c.adminsEdit != "" {
			e.run("schedule edit " + c.name + " " + c.adminsEdit)
		}
		e.run("schedule edit " + c.name + " " + c.edit + operator)
		e.run("schedule run " + c.name + " --wait")
		if got := count(c.name); got != c.want {
			e.t.Errorf("after an operator's %s, there are %d snapshots, want %d", c.edit, got, c.want)
		}
	}
	e.run("backup repository add r " + e.t.TempDir())
	e.run("schedule add backup b --when yearly --repository r --volume later")
	e.refused("schedule edit b --keep 1"+operator, "admin")
	e.run("schedule edit b --keep 1", "delete the backups")
}

func (e editor) receivers() {
	hook := testreceiver.NewWebhook(e.t)
	e.run("notify add webhook chat --min-severity faulted --url-file " + e.file("url", hook.URL+"/a\n  \n") +
		" --token-file " + e.file("token", "t0ken") + " --ca-file " + e.file("ca", hook.CA))
	e.run("notify edit chat --format teams -o json", `"changed": true`, `"min_severity": "faulted"`)
	e.run("notify edit chat --format teams --url-file "+e.dir+"/url", "unchanged")
	e.refused("notify edit chat --url-file "+e.file("other", hook.URL+"/b"), "token")
	e.run("notify test chat")
	e.run("notify edit chat --unset token --url-file " + e.dir + "/other")
	e.run("notify test chat")
	var got []string
	for _, q := range hook.Received() {
		if strings.Contains(string(q.Body), "AdaptiveCard") {
			got = append(got, q.Path+" "+q.Header.Get("Authorization"))
		}
	}
	if want := []string{"/a Bearer t0ken", "/b "}; !reflect.DeepEqual(got, want) {
		e.t.Errorf("the cards went to %q, want %q", got, want)
	}
}

func (e editor) repositories() {
	var r api.Repository
	e.OK("GET", api.PathRepositories+"/r", nil, &r)
	old, other, empty := filepath.Join(e.t.TempDir(), "old"), e.t.TempDir(), e.t.TempDir()
	if err := os.CopyFS(old, os.DirFS(r.Location)); err != nil {
		e.t.Fatal(err)
	}
	e.run("schedule run b --wait")
	e.run("backup repository add other " + other)
	e.run("schedule edit b --when monthly --repository other", "cover only about", "backups in r no longer expire")
	e.run("schedule edit b --when yearly --repository r")
	e.refused("backup repository edit r --location "+other, "instead of "+r.UUID)
	e.refused("backup repository edit r --location " + empty)
	if entries, err := os.ReadDir(empty); err != nil || len(entries) > 0 {
		e.t.Errorf("the refused edit has left %v: %v", entries, err)
	}
	e.run("backup repository edit r --node n1 -o json", `"changed": true`, r.Location)
	e.run("backup repository edit r --node n1 -o json", `"changed": false`)

	hasBackup := func(v api.Volume) bool { return v.Backups != nil && v.Backups.LastGood != nil }
	await(e.t, e.c, api.PathVolumes+"/later", "the volume has a backup", hasBackup)
	e.run("backup repository edit r --unset node --location "+old, r.UUID)
	await(e.t, e.c, api.PathVolumes+"/later", "a backup that the older copy does not have no longer counts",
		func(v api.Volume) bool { return !hasBackup(v) })
	e.run("backup repository add r " + r.Location + " --replace")
	await(e.t, e.c, api.PathVolumes+"/later", "the backup counts again", hasBackup)
}

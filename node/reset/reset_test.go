package reset

import (
	"encoding/json"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

const (
	first  = "11111111-1111-4111-8111-111111111111"
	second = "22222222-2222-4222-8222-222222222222"
	third  = "33333333-3333-4333-8333-333333333333"
)

// machine is the files of a stopped member of the cluster demo, with replicas of db and web.
type machine struct {
	t   *testing.T
	cfg config.Config
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, cfg: config.Default()}
	m.cfg.DataDir, m.cfg.RunDir = t.TempDir(), t.TempDir()
	m.write("node.json", `{"cluster": "demo", "node": "n1", "cluster_key": null, "gossip_key": "c2VjcmV0"}`)
	m.write("pki/node.key", "key")
	m.changeLog(func(log *raftlog.Node) { localnodetest.Populate(t, log) })
	m.replica("volumes/"+first, storage.Label{Name: "db"})
	m.replica("volumes/"+second, storage.Label{Name: "web"})
	return m
}

// changeLog opens the node's Raft log for change.
func (m *machine) changeLog(change func(*raftlog.Node)) {
	m.t.Helper()
	log := localnodetest.Lead(m.t, filepath.Join(m.cfg.DataDir, "raft"), env.NewManual(0)).Raft
	change(log)
	if err := log.Close(); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) write(name, content string) {
	m.t.Helper()
	path := filepath.Join(m.cfg.DataDir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) replica(stem string, label storage.Label) {
	m.t.Helper()
	b, err := json.Marshal(label)
	if err != nil {
		m.t.Fatal(err)
	}
	m.write(stem+storage.LabelSuffix, string(b))
	for _, suffix := range []string{".img", ".rep", ".key", ".snap/1"} {
		m.write(stem+suffix, "data")
	}
}

// files returns the content of each file in data_dir. A directory of state that was moved aside is named ASIDE.
func (m *machine) files() map[string]string {
	m.t.Helper()
	all, tree := map[string]string{}, os.DirFS(m.cfg.DataDir)
	err := fs.WalkDir(tree, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := fs.ReadFile(tree, path)
		if _, rest, nested := strings.Cut(path, "/"); nested && strings.HasPrefix(path, resetPrefix) {
			path = "ASIDE/" + rest
		}
		all[path] = string(b)
		return err
	})
	if err != nil {
		m.t.Fatal(err)
	}
	return all
}

func (m *machine) run(q Request) (string, error) {
	var out strings.Builder
	q.Config = m.cfg
	err := Run(m.t.Context(), q, &out)
	return out.String(), err
}

func (m *machine) mustRun(q Request) string {
	m.t.Helper()
	out, err := m.run(q)
	if err != nil {
		m.t.Fatalf("reset: %v\n%s", err, out)
	}
	return out
}

func TestRefusalsChangeNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		prepare func(*machine)
		request Request
		want    string
	}{
		"no name":       {nil, Request{Yes: true, Erase: []string{"db"}}, "member of cluster demo, so you must type that name"},
		"a wrong name":  {nil, Request{Cluster: "Demo", Yes: true}, `not of "Demo"`},
		"not confirmed": {func(m *machine) { m.write("node.json", "{") }, Request{Cluster: "demo"}, "cannot be checked"},
		"not a member":  {func(m *machine) { m.mustRun(Request{Cluster: "demo"}) }, Request{Erase: []string{"db"}}, "requires --yes"},
		"two replicas of one name": {func(m *machine) { m.replica("volumes/set-aside/"+third+"/"+first, storage.Label{Name: "db"}) },
			Request{Cluster: "demo", Erase: []string{"web", "db"}}, "db (" + first + "), db (" + third + ")"},
		"the source of a clone": {func(m *machine) {
			m.replica("volumes/"+third, storage.Label{Name: "copy", Source: &storage.Source{Origin: storage.Origin{Volume: first}}})
		}, Request{Cluster: "demo", Erase: []string{"db"}}, "its clone copy"},
		"a running arbiter": {func(m *machine) {
			m.write("arbiter/lock", "")
			lock, err := filelock.Open(filepath.Join(m.cfg.DataDir, "arbiter/lock"), filelock.Exclusive)
			if err != nil {
				m.t.Fatal(err)
			}
			m.t.Cleanup(func() { _ = lock.Close() })
		}, Request{Cluster: "demo"}, "running as an arbiter"},
	} {
		m := newMachine(t)
		if c.prepare != nil {
			c.prepare(m)
		}
		before := m.files()
		if _, err := m.run(c.request); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want an error with %q", name, err, c.want)
		}
		if after := m.files(); !maps.Equal(before, after) {
			t.Errorf("%s: the files have changed: %v", name, slices.Sorted(maps.Keys(after)))
		}
	}
}

func TestStateStaysUntilTheLastReplicaIsErased(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	m.replica("volumes/set-aside/"+third+"/"+second, storage.Label{Name: "web"})
	m.write("notes.txt", "mine")
	want := map[string]string{"ASIDE/.needed-by/" + second: "web\n", "ASIDE/.needed-by/" + third: "web\n"}
	for name, content := range m.files() {
		switch {
		case strings.HasPrefix(name, "volumes/"+first):
		case strings.HasPrefix(name, "volumes/"), name == "notes.txt":
			want[name] = content
		default:
			want["ASIDE/"+name] = content
		}
	}
	out := m.mustRun(Request{Cluster: "demo", Erase: []string{"db", "typo"}})
	if got := m.files(); !maps.Equal(got, want) {
		t.Errorf("the reset has left %v, want %v", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
	}
	for _, line := range []string{`no replica of "typo"`, "erased the replicas of db\n", "kept the replicas of web (", "notes.txt"} {
		if !strings.Contains(out, line) {
			t.Errorf("the output lacks %q:\n%s", line, out)
		}
	}

	m.mustRun(Request{Cluster: "demo", Erase: []string{second}})
	if got := m.files(); got["ASIDE/pki/node.key"] != "key" {
		t.Errorf("a set-aside replica stays, but the keys do not: %v", slices.Sorted(maps.Keys(got)))
	}
	m.mustRun(Request{Cluster: "demo", Erase: []string{"web"}})
	if got := slices.Collect(maps.Keys(m.files())); !slices.Equal(got, []string{"notes.txt"}) {
		t.Errorf("after the last replica was erased, these files are left: %v", got)
	}
}

func TestStateStaysIfAReplicaMayExist(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*machine){
		"the data disk is not mounted": func(m *machine) {
			dir, _ := filepath.EvalSymlinks(m.cfg.VolumeDir())
			m.write("storage-dir.json", `{"path": "`+m.cfg.VolumeDir()+`", "mount": "`+dir+`", "identity": "disk"}`)
		},
		"storage.dir has changed": func(m *machine) { m.write("storage-dir.json", `{"path": "/old", "mount": "/old"}`) },
		"a renamed replica":       func(m *machine) { m.write("volumes/copy.img", "data") },
		"a replica without label": func(m *machine) { m.write("volumes/"+third+".img", "data") },
		"a damaged identity":      func(m *machine) { m.write("node.json", "{") },
		"a damaged Raft log":      func(m *machine) { m.write("raft/raft.db", "damage") },
		"damaged pages in the Raft log": func(m *machine) {
			log, kept := m.files()["raft/raft.db"], 2*os.Getpagesize()
			m.write("raft/raft.db", log[:kept]+strings.Repeat("\xff", len(log)-kept))
		},
		"a truncated Raft log": func(m *machine) { m.write("raft/raft.db", m.files()["raft/raft.db"][:2*os.Getpagesize()]) },
		"storage.dir has changed after a reset": func(m *machine) {
			m.mustRun(Request{Cluster: "demo"})
			m.cfg.Storage.Dir = t.TempDir()
		},
		"a recorded replica is in another directory": func(m *machine) {
			m.changeLog(func(log *raftlog.Node) { localnodetest.Volume(t, log, "n1") })
		},
	} {
		m := newMachine(t)
		prepare(m)
		out := m.mustRun(Request{Cluster: "demo", Yes: true, Erase: []string{"db", "web"}})
		out += m.mustRun(Request{Yes: true})
		if got := m.files(); got["ASIDE/pki/node.key"] != "key" || got["ASIDE/raft/raft.db"] == "" || got["node.json"] != "" {
			t.Errorf("%s: the state was not kept: %v\n%s", name, slices.Sorted(maps.Keys(got)), out)
		}
	}
}

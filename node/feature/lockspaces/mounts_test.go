package lockspaces

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// viewOf returns a view in which the nodes are running.
func viewOf(nodes ...string) *status.View {
	p := &status.View{Members: &members.State{Name: "demo", Members: map[string]*members.Record{}},
		Leases: map[string]lease.Seen{}, Locks: &lockspace.State{}}
	for _, n := range nodes {
		p.Members.Members[n], p.Leases[n] = &members.Record{Name: n, Status: members.Member}, lease.Seen{Left: time.Second}
	}
	return p
}

func TestStatusFollowsTheKernel(t *testing.T) {
	t.Parallel()
	const fs, disk = "sys/fs/gfs2/demo:fs/", "sys/dev/block/254:0/"
	const mount = "30 1 254:0 / /srv rw - gfs2 /dev/dm-0 rw"
	type files = map[string]string
	healthy := files{fs + "id": "254:0", "sys/kernel/dlm/fs/id": "1", "proc/self/mountinfo": mount + ",errors=panic",
		disk + "size": "8", disk + "dm/uuid": "mpath-36", disk + "slaves/sda/device/state": "running",
		disk + "slaves/sdb/device/state": "transport-offline"}
	for _, c := range []struct {
		change files
		code   api.ProblemCode
		cause  string
	}{
		{nil, "", ""},
		{files{disk + "slaves/sda/device/state": "blocked"}, api.ProblemFilesystemBlocked, "path to the disk on h1"},
		{files{fs + "freeze": "1"}, api.ProblemFilesystemBlocked, "freeze"},
		{files{fs + "lock_module/block": "1"}, api.ProblemFilesystemBlocked, "recovery"},
		{files{"proc/self/mountinfo": mount}, api.ProblemFilesystemUnsafeMount, "journal"},
		{files{"etc/fstab": "/dev/vg/lv\t/srv/ gfs2 _netdev," + requiresDaemon + " 0 0"}, api.ProblemFilesystemFstab, "/etc/fstab"},
		{files{"etc/fstab": "#/dev/vg/lv /srv gfs2 " + requiresDaemon + "\n/dev/sdc /mnt xfs " + requiresDaemon}, "", ""},
	} {
		w, p := &mountWatch{root: t.TempDir()}, viewOf("h1")
		p.Locks.Spaces = map[string]*lockspace.Space{"fs": {Started: 1}}
		for _, set := range []files{healthy, c.change} {
			for name, text := range set {
				path := filepath.Join(w.root, name)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(text+"\n"), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		problemsAfter := func(d time.Duration) []api.Problem {
			w.update(env.Boot(time.Hour+d), true)
			b, err := json.Marshal(w.report())
			if err != nil {
				t.Fatal(err)
			}
			l := p.Leases["h1"]
			l.Renewal.Reports, l.Mounts = map[string]json.RawMessage{reportKey: b}, []string{"demo:fs"}
			p.Leases["h1"] = l
			return mountProblems(*p)
		}
		blocked := c.code == api.ProblemFilesystemBlocked
		if got := problemsAfter(0); blocked && len(got) > 0 {
			t.Errorf("%v: a short blockage is reported: %+v", c.change, got)
		}
		got := append(problemsAfter(blockedAfter), api.Problem{})[0]
		if got.Code != c.code || !strings.Contains(got.Cause, c.cause) {
			t.Errorf("%v: got %+v, want %q with the cause %q", c.change, got, c.code, c.cause)
		}
		if f := Filesystems(*p)[0]; f.DeviceSizes["h1"] != 4096 || (len(f.Waits) > 0) != blocked {
			t.Errorf("%v: the filesystem is listed as %+v", c.change, f)
		}
	}
}

func TestAJournalThatAnotherHostCannotReplay(t *testing.T) {
	t.Parallel()
	for known, want := range map[int]bool{0: false, 1: true, 2: false} {
		mounts := map[string]mountReport{"h1": {mountSetup: mountSetup{KnownJournals: known, UsedJournals: 1}},
			"h2": {mountSetup: mountSetup{KnownJournals: 2, UsedJournals: 2}}}
		got := append(setupProblems("fs", "h1", mounts), setupProblems("fs", "h2", mounts)...)
		if (len(got) > 0) != want || want && (len(got) != 1 || !strings.HasPrefix(got[0].Cause, "h1 cannot replay")) {
			t.Errorf("h1 knows %d journals: %+v", known, got)
		}
	}
}

func TestReportsAHostWithTheOldDeviceSize(t *testing.T) {
	t.Parallel()
	mounts := map[string]mountReport{"old": {DeviceSize: 1 << 30}, "grown": {DeviceSize: 2 << 30}, "unknown": {}}
	for node := range mounts {
		found := setupProblems("fs", node, mounts)
		if reported := len(found) == 1 && found[0].Code == api.ProblemFilesystemDeviceSmaller; reported != (node == "old") {
			t.Errorf("%s: %+v", node, found)
		}
	}
}

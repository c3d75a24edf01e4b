package nas

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// privateServer gives the test's thread an empty /run, and returns a server with one share.
func privateServer(t *testing.T) *server {
	t.Helper()
	testproc.NeedRoot(t, "to create a mount namespace")
	runtime.LockOSThread() // the thread and its mounts end with the test
	must(t, unix.Unshare(unix.CLONE_NEWNS))
	must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	must(t, unix.Mount("tmpfs", "/run", "tmpfs", 0, ""))
	s := &server{projects: map[string]uint32{}, bound: map[string]bool{}}
	s.config.Shares = map[string]nasconf.Share{"office": {Name: "office"}}
	return s
}

func TestLinksOnTheVolumeAreNotFollowed(t *testing.T) {
	snapshot := nasconf.Snapshot{Volume: "v"}
	source := nashost.Inside.Path(nashost.SnapshotsDir, "v/shares/office")
	target := filepath.Join(snapshotsOf("office"), snapshot.Label())
	prepare := func(s *server) error { return s.prepareShare(s.config.Shares["office"]) }
	start := func(*server) error { return prepareVolume() }
	for link, step := range map[string]func(*server) error{
		source:                              (*server).bindSnapshots,
		target:                              (*server).bindSnapshots,
		snapshotsOf("removed"):              (*server).bindSnapshots,
		snapshotsOf("office"):               prepare,
		snapshotsOf(""):                     prepare,
		nasconf.SharesDir + "/office":       prepare,
		nasconf.SharesDir:                   start,
		nasconf.StateDir:                    start,
		nasconf.StateDir + "/samba/private": start,
	} {
		t.Run(link, func(t *testing.T) {
			const outside = "/run/outside"
			s := privateServer(t)
			s.config.Snapshots = []nasconf.Snapshot{snapshot}
			must(t, os.Mkdir(outside, 0o755), os.WriteFile(outside+"/file", nil, 0o600),
				os.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(outside, link), os.MkdirAll(source, 0o755))
			if err := step(s); err == nil || !strings.Contains(err.Error(), "is a symbolic link") {
				t.Errorf("the link is not refused: %v", err)
			}
			if files, _ := os.ReadDir(outside); len(files) != 1 || files[0].Name() != "file" {
				t.Errorf("the directory outside the volume now has %v", files)
			}
		})
	}
}

func TestSnapshotIsBoundAndUnbound(t *testing.T) {
	s, snapshot := privateServer(t), nasconf.Snapshot{Volume: "v"}
	s.config.Snapshots = []nasconf.Snapshot{snapshot}
	must(t, prepareVolume(), os.MkdirAll(nashost.Inside.Path(nashost.SnapshotsDir, "v/shares/office/dir"), 0o755), s.bindSnapshots())
	_, err := os.Stat(filepath.Join(snapshotsOf("office"), snapshot.Label(), "dir"))
	s.config.Snapshots = nil
	must(t, err, s.bindSnapshots(), os.Remove(snapshotsOf("office")))
}

// A failed reload still applies the valid lines, so a return to the earlier exports needs another one.
func TestExportsAreRestoredAfterAFailure(t *testing.T) {
	s := privateServer(t)
	must(t, unix.Mount("tmpfs", "/etc", "tmpfs", 0, ""), os.MkdirAll(pipefsDir+"/nfsd", 0o755))
	s.projects["office"], s.status.Ports = 1, []uint16{nashost.PortNFS}
	apply := func(access, exportfs string) error {
		fakePrograms(t, map[string]string{"exportfs": exportfs})
		s.config.Shares["office"] = nasconf.Share{Name: "office", NFS: []nasconf.Export{{Network: "192.0.2.0/24", Access: access}}}
		return s.applyNFS(t.Context())
	}
	must(t, apply("ro", "exit 0"))
	if apply("rw", "exit 1") == nil {
		t.Fatal("the failure is not reported")
	}
	must(t, apply("ro", "exit 0"))
	if got, _ := os.ReadFile("/etc/exports"); !strings.HasPrefix(string(got), "/office 192.0.2.0/24(ro,") {
		t.Errorf("exports:\n%s", got)
	}
}

package nas

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// volumeServer returns a server whose volume is a new XFS filesystem, with the share office in project 1.
func volumeServer(t *testing.T, allow ...nasconf.Grant) *server {
	t.Helper()
	testproc.Need(t, "mkfs.xfs", "xfs_io", "setfacl", "setpriv")
	image := filepath.Join(t.TempDir(), "volume")
	s := privateServer(t)
	shell(t, fmt.Sprintf(`truncate -s 512M %s; mkfs.xfs -q %[1]s; mkdir /run/volume; mount -o loop %[1]s /run/volume
mkdir -p %s %s %s; xfs_io -c 'chproj 1' -c 'chattr +P' %[4]s`, image, nasconf.StateDir, snapshotsOf("office"), shareDir("office")))
	t.Cleanup(func() { must(t, unix.Unmount("/run/volume", 0)) })
	s.config.Users = map[string]nasconf.User{"alice": {Name: "alice", UID: 1001}, "bob": {Name: "bob", UID: 1002}}
	s.projects["office"] = 1
	s.allow(t, allow...)
	return s
}

// shell runs a script in the mount namespace of the test's thread.
func shell(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// allow applies new grants without scanning the files.
func (s *server) allow(t *testing.T, grants ...nasconf.Grant) {
	t.Helper()
	share := s.config.Shares["office"]
	share.NFS, share.Allow = []nasconf.Export{{}}, grants
	s.config.Shares["office"] = share
	s.access.policies = map[string]nasacl.Policy{"office": nasacl.NewPolicy(&s.config.Catalog, share)}
	if s.access.jobs == nil {
		s.access.jobs = map[string]*shareJob{}
	}
	must(t, s.access.claim(share, shareDir("office")), s.applyAccess(t.Context(), share), s.pollAccess())
}

// scan scans until nothing is pending.
func (s *server) scan(t *testing.T) {
	t.Helper()
	for range maxRounds {
		scanOnce(t.Context(), nasconf.StateDir, []*scanJob{s.access.jobs["office"].scanJob})
	}
	must(t, s.pollAccess())
	if len(s.status.Files.Pending) > 0 {
		t.Fatalf("after the scan: %+v", s.status.Files)
	}
}

// expect checks what a user can do with files, with the groups that nfsd gets.
func (s *server) expect(t *testing.T, uid uint32, want map[string]string) {
	t.Helper()
	known, _ := s.config.NFSGroups()
	groups := strings.ReplaceAll(strings.Trim(fmt.Sprint(known[uid]), "[]"), " ", ",")
	for file, rights := range want {
		out, _ := exec.Command("setpriv", "--reuid", fmt.Sprint(uid), "--regid", "100", "--groups", groups, "sh", "-c",
			`test -r "$0" && printf r; test -w "$0" -o -O "$0" && printf w`, filepath.Join(shareDir("office"), file)).CombinedOutput()
		if string(out) != rights {
			t.Errorf("user %d has %q on %s, want %q", uid, out, file, rights)
		}
	}
}

var aliceWrites, bobWrites = nasconf.Grant{Name: "alice", Access: "rw"}, nasconf.Grant{Name: "bob", Access: "rw"}

func TestConversionSurvivesAnInterruption(t *testing.T) {
	s := volumeServer(t, aliceWrites)
	shell(t, "cd "+shareDir("office")+`; mkdir dir; touch dir/public dir/private /run/volume/outside; ln -s /run/volume/outside link
chown -R 1001 dir; chmod 600 dir/private; chmod 666 /run/volume/outside`)
	s.config.WholeTree = true
	s.allow(t, aliceWrites, bobWrites)
	if s.status.Files.Pending["office"] == "" {
		t.Error("the conversion is not reported")
	}
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	scanOnce(stopped, nasconf.StateDir, []*scanJob{s.access.jobs["office"].scanJob})
	must(t, s.pollAccess())
	s.access = accessState{} // as on the next node
	s.allow(t, aliceWrites, bobWrites)
	s.scan(t)
	s.expect(t, 1002, map[string]string{".": "rw", "dir": "rw", "dir/public": "rw", "dir/private": ""})
	if f, err := readPermissions("/run/volume/outside"); err != nil || !f.Access.Equal(new(nasacl.FromMode(0o666))) {
		t.Errorf("the target of a link has changed: %+v, %v", f, err)
	}

	s.allow(t, nasconf.Grant{Name: "alice", Access: "ro"}, bobWrites)
	s.scan(t)
	s.expect(t, 1001, map[string]string{".": "r", "dir": "r", "dir/public": "r", "dir/private": "r"})
	s.expect(t, 1002, map[string]string{"dir/public": "rw", "dir/private": ""})
	s.allow(t)
	s.scan(t)
	s.expect(t, 1001, map[string]string{"dir/private": "rw"})
	if f, err := readPermissions(shareDir("office") + "/dir/public"); err != nil || !f.Equal(nasacl.File{UID: 1001, Access: nasacl.FromMode(0o666)}) {
		t.Errorf("without grants, a public file has %+v: %v", f, err)
	}
}

func TestARestrictedTopDirectoryIsOpenedOnlyByAnAdoption(t *testing.T) {
	s := volumeServer(t, aliceWrites)
	shell(t, "cd "+shareDir("office")+"; touch file; chmod 644 file; chmod 700 .")
	s.config.WholeTree = true
	s.allow(t, aliceWrites)
	s.scan(t)
	s.expect(t, 1001, map[string]string{".": ""})
	if len(s.status.Files.Notices["office"]) != 1 {
		t.Errorf("the notices are %v", s.status.Files.Notices)
	}
	s.config.Shares["office"] = nasconf.Share{Name: "office", AdoptionID: "1"}
	s.allow(t, aliceWrites)
	s.scan(t)
	s.expect(t, 1001, map[string]string{".": "rw", "file": "rw"})

	shell(t, "cd "+shareDir("office")+"; chmod 644 file; chown 1002 .; setfacl -b .; chmod 755 .")
	s.access = accessState{}
	s.allow(t, aliceWrites)
	s.scan(t)
	s.expect(t, 1001, map[string]string{".": "rw", "file": "r"}) // an adoption happens only once
	s.expect(t, 1002, map[string]string{".": ""})
}

func TestANewShareGetsNoOldFiles(t *testing.T) {
	s := privateServer(t)
	first, second, dir := nasconf.Share{Name: "office", FreshID: "1"}, nasconf.Share{Name: "office", FreshID: "2"}, shareDir("office")
	must(t, prepareVolume(), s.access.claim(first, dir), os.Mkdir(dir, 0o700), os.WriteFile(dir+"/file", nil, 0o600))
	s.access = accessState{}
	must(t, s.access.claim(first, dir), s.access.claim(nasconf.Share{Name: "office"}, dir))
	if err := s.access.claim(second, dir); err == nil || !strings.Contains(err.Error(), "--reuse-files") {
		t.Errorf("the old files are served: %v", err)
	}
	for share, want := range map[*nasconf.Share]bool{&first: true, &second: false} { // the volume stands for its own snapshot
		s.config.Shares["office"] = *share
		if s.mayOffer("/run/volume", "office") != want {
			t.Errorf("share %s is offered the previous version: %t", share.FreshID, !want)
		}
	}
}

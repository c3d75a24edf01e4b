package nas

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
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
	s.Directory = "/run/volume"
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
	must(t, s.applyShares(t.Context()), s.pollAccess())
}

// scan scans until nothing is pending.
func (s *server) scan(t *testing.T) {
	t.Helper()
	for range maxRounds {
		scanOnce(t.Context(), nasconf.StateDir, s.access.scanner.jobs)
	}
	must(t, s.pollAccess())
	if len(s.status.Files.Pending) > 0 {
		t.Fatalf("after the scan: %+v", s.status.Files)
	}
}

// restart forgets what the server has not stored, as a failover does, and applies the configuration.
func (s *server) restart(t *testing.T) {
	t.Helper()
	s.access = accessState{generation: s.access.generation}
	must(t, s.applyShares(t.Context()), s.pollAccess())
}

// requestAdoption gives the share office an AdoptionID without scanning the files.
func (s *server) requestAdoption(t *testing.T, id string) {
	t.Helper()
	share := s.config.Shares["office"]
	share.AdoptionID = id
	s.config.Shares["office"] = share
	must(t, s.applyShares(t.Context()), s.pollAccess())
}

// notice returns the notice of a share that contains a text, or "".
func (s *server) notice(share, text string) string {
	for _, notice := range s.status.Files.Notices[share] {
		if strings.Contains(notice, text) {
			return notice
		}
	}
	return ""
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

// expiringContext is a context whose Err reports a cancellation as soon as a condition holds.
type expiringContext struct {
	context.Context
	expired func() bool
}

func (c *expiringContext) Err() error {
	if c.expired() {
		return context.Canceled
	}
	return nil
}

func TestConversionSurvivesAnInterruption(t *testing.T) {
	const many = 5 * scanWorkers
	s := volumeServer(t, aliceWrites)
	shell(t, "cd "+shareDir("office")+`; mkdir dir; touch dir/public dir/private /run/volume/outside; ln -s /run/volume/outside link
(cd dir; touch $(seq `+fmt.Sprint(many)+`)); chown -R 1001 dir; chmod 600 dir/private; chmod 666 /run/volume/outside`)
	s.config.WholeTree = true
	s.allow(t, aliceWrites, bobWrites)
	if s.status.Files.Pending["office"] == "" {
		t.Error("the conversion is not reported")
	}
	scanOnce(&expiringContext{Context: t.Context(), expired: func() bool {
		return s.access.jobs["office"].progress().changed > 0
	}}, nasconf.StateDir, s.access.scanner.jobs)
	must(t, s.pollAccess())
	if changed := s.access.jobs["office"].progress().changed; changed == 0 || changed >= many {
		t.Fatalf("the interrupted scan has converted %d files", changed)
	}
	s.restart(t)
	s.scan(t)
	for i := range many {
		if f, err := readPermissions(fmt.Sprint(shareDir("office"), "/dir/", i+1)); err != nil || len(f.Access.Users) > 0 {
			t.Fatalf("file %d is not converted: %+v, %v", i+1, f, err)
		}
	}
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

func TestARestrictedTopDirectoryIsOpenedOnlyOnRequest(t *testing.T) {
	for _, adopt := range []bool{false, true} {
		t.Run(fmt.Sprint("adopt=", adopt), func(t *testing.T) {
			s := volumeServer(t, aliceWrites)
			shell(t, "cd "+shareDir("office")+"; touch file; chmod 644 file; chmod 700 .")
			s.config.WholeTree = true
			s.allow(t, aliceWrites)
			s.scan(t)
			s.expect(t, 1001, map[string]string{".": ""})
			_, command, _ := strings.Cut(s.notice("office", "custom ACL"), ", run ")
			file := "r"
			if adopt {
				s.requestAdoption(t, "/1")
				file = "rw"
			} else {
				shell(t, strings.TrimSuffix(command, " on the service's node"))
			}
			s.scan(t)
			s.expect(t, 1001, map[string]string{".": "rw", "file": file})

			shell(t, "cd "+shareDir("office")+"; chmod 644 file; chown 1002 .; setfacl -b .; chmod 755 .")
			s.restart(t)
			s.scan(t)
			s.expect(t, 1001, map[string]string{".": "rw", "file": "r"}) // an adoption happens only once
			s.expect(t, 1002, map[string]string{".": ""})
			if notice := s.notice("office", "custom ACL"); notice != "" {
				t.Errorf("the notice remains: %s", notice)
			}
		})
	}
}

// convertedServer returns a volumeServer with hidden groups on which alice may write, after a script has
// run in the share's directory.
func convertedServer(t *testing.T, script string) *server {
	t.Helper()
	s := volumeServer(t, aliceWrites)
	s.config.WholeTree = true
	s.allow(t, aliceWrites)
	shell(t, "cd "+shareDir("office")+"; "+script)
	s.scan(t)
	return s
}

func TestAPrivateDefaultACLOfTheTopSurvivesTheConversion(t *testing.T) {
	s := volumeServer(t, aliceWrites, bobWrites)
	shell(t, "cd "+shareDir("office")+"; touch old; setfacl -d --set u::rwx,g::-,o::- .")
	s.config.WholeTree = true
	s.restart(t)
	s.scan(t)
	shell(t, "cd "+shareDir("office")+"; touch new")
	s.expect(t, 1002, map[string]string{".": "rw", "old": "rw", "new": ""})
}

func TestAReplacedDirectoryIsScanned(t *testing.T) {
	s := convertedServer(t, "true")
	shell(t, fmt.Sprintf("mv %s /run/volume/old; mkdir %[1]s; touch %[1]s/file; chown 1002 %[1]s/file; xfs_io -c 'chproj -R 2' %[1]s", shareDir("office")))
	s.allow(t, aliceWrites)
	s.scan(t)
	s.expect(t, 1001, map[string]string{"file": "r"})
	if f, err := readPermissions(shareDir("office") + "/file"); err != nil || f.UID != nasconf.SuspendedID(1002) {
		t.Errorf("the owner is not suspended: %+v, %v", f, err)
	}
}

func TestARenamedShareCanBeOpened(t *testing.T) {
	s := convertedServer(t, "mkdir dir; touch dir/public dir/private; chmod 600 dir/private")
	shell(t, "mv "+shareDir("office")+" "+shareDir("hr"))
	s.config.Shares = map[string]nasconf.Share{"hr": {Name: "hr", NFS: []nasconf.Export{{}}}}
	s.restart(t)
	s.scan(t)
	shell(t, "ln -s hr "+shareDir("office")) // expect uses this name
	s.expect(t, 1002, map[string]string{".": "rw", "dir": "rw", "dir/public": "rw", "dir/private": ""})
}

func TestAScanKeepsTheChangeOfAClient(t *testing.T) {
	s := convertedServer(t, "true")
	path := shareDir("office") + "/file"
	for change, kept := range map[string]func(nasacl.File) bool{
		"chmod 600":  func(f nasacl.File) bool { return f.Access.Mask == 0 },
		"chown 1001": func(f nasacl.File) bool { return f.UID == 1001 },
	} {
		shell(t, fmt.Sprintf("rm -f %s; touch %[1]s; setfacl -b %[1]s; chmod 644 %[1]s; chown 1002 %[1]s", path))
		old, err := readPermissions(path)
		must(t, err)
		shell(t, change+" "+path)
		err = writePermissions(path, old, s.access.policies["office"].Apply(old))
		if f, _ := readPermissions(path); !errors.Is(err, errChanged) || !kept(f) {
			t.Errorf("after %s, the file has %+v: %v", change, f, err)
		}
	}
}

func TestNamesStayAfterACopyRemovesTheAttribute(t *testing.T) {
	s := convertedServer(t, "true")
	for range 2 {
		if legacy, err := s.access.legacyShares(&s.config.Catalog); err != nil || len(legacy) > 0 {
			t.Errorf("the legacy shares are %v: %v", legacy, err)
		}
		must(t, os.WriteFile(shareDir("office")+"/file", nil, 0o600), unix.Removexattr(shareDir("office"), namesAttribute), s.pollAccess())
		s.restart(t)
	}
}

func TestSuspendedOwnersAreReservedAndReported(t *testing.T) {
	s := convertedServer(t, "touch file; chown 20007 file")
	for _, owners := range []map[uint32]quota{{nasconf.SuspendedID(20007): {}}, {}} {
		s.userQuotas = owners
		must(t, s.pollAccess())
		reserved, reported := s.owners.report(owners).LastID == 20007, s.notice("office", "own files") != ""
		if want := len(owners) > 0; reserved != want || reported != want {
			t.Errorf("with the owners %v, the ID is reserved: %t, and reported: %t", owners, reserved, reported)
		}
	}
}

func TestARestoreDoesNotRepeatAnAdoption(t *testing.T) {
	s := convertedServer(t, "touch file; chmod 644 file; cp "+recordsFile+" /run/snapshot")
	s.access.generation = "uuid.0.0"
	for _, id := range []string{"uuid.0.0/a", "uuid.0.0/b"} {
		s.requestAdoption(t, id)
		s.scan(t)
		s.expect(t, 1001, map[string]string{"file": "rw"})
		shell(t, "chmod 644 "+shareDir("office")+"/file")
	}
	t.Log("an older cluster state")
	s.requestAdoption(t, "uuid.0.0/a")
	s.scan(t)
	s.expect(t, 1001, map[string]string{"file": "r"})

	t.Log("a rollback, and then a cluster state from before it")
	shell(t, "cp /run/snapshot "+recordsFile)
	for _, s.access.generation = range []string{"uuid.5.0", "uuid.0.0"} {
		s.restart(t)
		s.scan(t)
		s.expect(t, 1001, map[string]string{"file": "r"})
	}
}

func TestSharesWithOneProjectKeepTheirFiles(t *testing.T) {
	for _, converted := range []bool{false, true} {
		t.Run(fmt.Sprint("converted=", converted), func(t *testing.T) {
			s := volumeServer(t, aliceWrites)
			s.config.WholeTree = converted
			s.allow(t, aliceWrites)
			shell(t, "cd "+shareDir("office")+"; mkdir hr; touch file hr/file; chown 1002 hr/file; chmod 600 hr/file; mv hr ..")
			s.config.Shares["hr"] = nasconf.Share{Name: "hr", NFS: []nasconf.Export{{}}, Allow: []nasconf.Grant{bobWrites}}
			s.config.WholeTree = true
			s.allow(t, aliceWrites)
			check := func(wantNotice bool) {
				t.Helper()
				s.scan(t)
				s.expect(t, 1001, map[string]string{"file": "rw"})
				s.expect(t, 1001, map[string]string{"../hr": ""})
				s.expect(t, 1002, map[string]string{"../hr": "rw", "../hr/file": "rw", "file": ""})
				for name := range s.config.Shares {
					if (s.notice(name, "same XFS project") != "") != wantNotice {
						t.Errorf("the notices are %v", s.status.Files.Notices)
					}
				}
			}
			check(true)
			shell(t, "xfs_io -c 'chproj -R 2' "+shareDir("hr"))
			s.restart(t)
			check(false)
		})
	}
}

func TestAFileThatCannotBeUpdatedDelaysNoOther(t *testing.T) {
	s := convertedServer(t, "touch stuck other; chmod 644 stuck other; xfs_io -c 'chattr +i' stuck")
	s.requestAdoption(t, "/1")
	s.scan(t)
	if s.notice("office", "operation not permitted") == "" || len(s.status.Files.Unenforced) != 1 {
		t.Errorf("the status is %+v", s.status.Files)
	}
	s.expect(t, 1001, map[string]string{"other": "rw"})
	shell(t, "cd "+shareDir("office")+"; chmod 644 other; xfs_io -r -c 'chattr -i' stuck")
	job := s.access.jobs["office"]
	job.since = time.Now().Add(time.Hour) // no file counts as changed
	scanOnce(t.Context(), nasconf.StateDir, s.access.scanner.jobs)
	if state := job.progress(); state.checked != 1 || state.lastErr != nil {
		t.Errorf("the retry has checked %d files: %v", state.checked, state.lastErr)
	}
	s.scan(t)
	s.expect(t, 1001, map[string]string{"stuck": "rw", "other": "r"})
}

func TestThePauseIsBoundedAndReported(t *testing.T) {
	for scan, want := range map[time.Duration]time.Duration{0: 2 * time.Second, time.Second: 20 * time.Second, time.Hour: 2 * time.Minute} {
		if got := pauseAfter(scan); got != want {
			t.Errorf("a scan of %v is followed by a pause of %v", scan, got)
		}
	}
	s := convertedServer(t, "touch file")
	job := s.access.jobs["office"]
	if state := job.progress(); state.period < minScanPause || !state.verified.Equal(job.since) {
		t.Errorf("the scan is not recorded: %+v", state)
	}
	job.update(func(state *scanState) { state.verified = time.Now().Add(-time.Hour) }) // as during a long scan of another share
	must(t, s.pollAccess())
	if s.notice("office", "for about 1h0m") == "" {
		t.Errorf("the notices are %v", s.status.Files.Notices)
	}
	s.allow(t)
	if notices := s.status.Files.Notices["office"]; len(notices) > 0 {
		t.Errorf("without grants, the notices are %v", notices)
	}
}

func TestAScanLeavesSpaceForTheServer(t *testing.T) {
	s := convertedServer(t, "true")
	s.config.Groups = map[string]nasconf.Group{"staff": {Name: "staff", GID: 3000}}
	for i := range uint32(200) { // each file then needs two blocks for its ACL
		name := fmt.Sprint("user", i)
		s.config.Users[name] = nasconf.User{Name: name, UID: 2000 + i, Groups: []string{"staff"}}
	}
	s.allow(t, aliceWrites)
	shell(t, "cd "+shareDir("office")+"; touch $(seq 64); setfacl -m g:3000:rw *")
	_, free, err := space()
	must(t, err)
	shell(t, fmt.Sprint("fallocate -l ", free-minScanSpace-64<<10, " /run/volume/filler"))
	s.scan(t)
	if _, free, err = space(); err != nil || free < minScanSpace-256<<10 || s.notice("office", "filesystem is full") == "" {
		t.Errorf("%d bytes are free, and the notices are %v: %v", free, s.status.Files.Notices, err)
	}
	shell(t, "truncate -s 0 /run/volume/filler")
	s.scan(t)
	if notice := s.notice("office", "cannot be updated"); notice != "" {
		t.Errorf("with free space: %s", notice)
	}
}

// setWindowsACL stores a current Windows ACL with an entry that denies, which a POSIX ACL cannot express.
func setWindowsACL(t *testing.T, path string) {
	t.Helper()
	const dacl, deny = daclPointerOffset + 4, 1
	stored := make([]byte, dacl+16)
	copy(stored, windowsACLVersion)
	copy(stored[hashKindOffset:], hashKind)
	stored[daclPointerOffset], stored[dacl+4], stored[dacl+8] = dacl, 1, deny
	permissions, err := readRawPermissions(path)
	must(t, err, storeHash(path, stored, permissions))
}

func TestAnAdoptionSparesWindowsACLs(t *testing.T) {
	s := convertedServer(t, "touch copied policy outdated; chmod 644 copied policy")
	setWindowsACL(t, shareDir("office")+"/policy")
	setWindowsACL(t, shareDir("office")+"/outdated")
	shell(t, "chmod 644 "+shareDir("office")+"/outdated")
	s.requestAdoption(t, "/1")
	s.scan(t)
	s.expect(t, 1001, map[string]string{"copied": "rw", "policy": "r", "outdated": "r"})
}

func TestAWindowsACLSurvivesAFailedUpdate(t *testing.T) {
	s := convertedServer(t, "true")
	policy := s.access.policies["office"]
	for name, interrupt := range map[string]func(path string){
		"crash": func(path string) {
			old, err := readPermissions(path)
			must(t, err)
			_, err = prepareWindowsACL(path, old, policy.Apply(old))
			must(t, err)
		},
		"quota": func(path string) { // without CAP_SYS_ADMIN, only the write of the Windows ACL fails
			header, all := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
			must(t, unix.Capget(&header, &all[0]))
			fewer := all
			fewer[0].Effective &^= 1 << unix.CAP_SYS_ADMIN
			must(t, unix.Capset(&header, &fewer[0]))
			_, _, err := applyPolicy(path, policy, false)
			must(t, unix.Capset(&header, &all[0]))
			if err == nil || !windowsACLApplies(path) {
				t.Errorf("the failed update has outdated the Windows ACL: %v", err)
			}
		},
	} {
		path := filepath.Join(shareDir("office"), name)
		shell(t, fmt.Sprintf("mkdir %s; chown 1002 %[1]s; setfacl -m u:1002:rwx,d:u:1002:rwx %[1]s", path))
		setWindowsACL(t, path)
		interrupt(path)
		s.scan(t)
		if f, err := readPermissions(path); err != nil || f.UID == 1002 || !windowsACLApplies(path) {
			t.Errorf("%s: the file is not updated, or its Windows ACL is outdated: %+v, %v", name, f, err)
		}
	}
}

// In release 0.3.0, an NFS user without an account gets in through the primary group that the client sends.
func TestAConversionThatEndsAccessByPrimaryGroupWaits(t *testing.T) {
	s, staffWrites := volumeServer(t), nasconf.Grant{Name: "@staff", Access: "rw"}
	s.config.Groups = map[string]nasconf.Group{"staff": {Name: "staff", GID: 3000}}
	s.allow(t, staffWrites)
	s.config.WholeTree = true
	check := func(waits bool) {
		t.Helper()
		s.restart(t)
		s.scan(t)
		admitted := exec.Command("setpriv", "--reuid", "1500", "--regid", "3000", "--groups", fmt.Sprint(nasconf.CallersGID),
			"touch", shareDir("office")+"/file").Run() == nil
		if files := s.status.Files; admitted != waits || (len(files.Unconverted) > 0) != waits || (s.notice("office", "--convert") != "") != waits {
			t.Errorf("the user is admitted: %t, want %t; the status is %+v", admitted, waits, files)
		}
	}
	check(true)
	share := s.config.Shares["office"]
	for _, share.Convert = range []bool{true, false} { // an older cluster state does not undo the conversion
		s.config.Shares["office"] = share
		check(false)
	}
}

func TestCallersWithoutAnAccountAreReported(t *testing.T) {
	s := convertedServer(t, "true")
	s.config.Groups = map[string]nasconf.Group{"staff": {Name: "staff", GID: 3000}}
	must(t, s.groups.set(&s.config.Catalog))
	for _, uid := range []uint32{0, 1001, 1500, 1501, nasconf.GuestID} {
		s.groups.groupsOf(uid)
	}
	s.allow(t, nasconf.Grant{Name: "@staff", Access: "rw"})
	if !strings.Contains(s.notice("office", ": 1500 1501;"), "--groups staff") {
		t.Errorf("the notices are %v", s.status.Files.Notices)
	}
	s.config.Groups["hr"] = nasconf.Group{Name: "hr", GID: 3001}
	s.allow(t, nasconf.Grant{Name: "@hr", Access: "rw"}, nasconf.Grant{Name: "@staff", Access: "ro"})
	if s.notice("office", "--groups GROUP") == "" {
		t.Errorf("with two groups, the notices are %v", s.status.Files.Notices)
	}
	s.config.Users["dave"] = nasconf.User{Name: "dave", UID: 1500}
	must(t, s.groups.set(&s.config.Catalog))
	if ids := s.groups.unknownCallers(); !slices.Equal(ids, []uint32{1501}) {
		t.Errorf("the callers without an account are %v", ids)
	}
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

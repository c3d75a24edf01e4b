package samba

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const denied = "NT_STATUS_ACCESS_DENIED"

var (
	overNFS    = []nasconf.Export{{Network: network, Access: nasconf.ReadWrite}}
	staffWrite = []nasconf.Grant{{Name: "@staff", Access: nasconf.ReadWrite}, {Name: "carol", Access: nasconf.ReadOnly}}
)

// expect checks that the output of a client has want, and that it has no other failure.
func (s *server) expect(out, want string) {
	s.t.Helper()
	failed := strings.Contains(out, "NT_STATUS_") || strings.Contains(out, " has failed: ")
	if !strings.Contains(out, want) || failed && !strings.HasPrefix(want, "NT_STATUS_") {
		s.t.Errorf("want %q in the output:\n%s", want, out)
	}
}

func (s *server) editShare(name string, edit func(*nasconf.Share)) {
	s.t.Helper()
	s.change(func(c *nasconf.Config) {
		share := c.Shares[name]
		edit(&share)
		c.Shares[name] = share
	})
}

func (s *server) setACL(user, share, path, acl string) {
	s.t.Helper()
	s.expect(s.client(user, "smbcacls", unc(share), path, "--set", acl), "")
}

// kernelAllows reports whether a user may run a script in the directory of a share. nfsd leaves the
// decision to the same checks of the kernel.
func (s *server) kernelAllows(user, share, script string) bool {
	return exec.CommandContext(s.t.Context(), "nsenter", "--mount", "--target", fmt.Sprint(s.proc.PID()),
		"setpriv", "--reuid", user, "--regid", "users", "--init-groups",
		"sh", "-ec", "cd "+nasconf.SharesDir+"/"+share+"; "+script).Run() == nil
}

// open opens a file with an access mask, which smbclient cannot choose.
func (s *server) open(user, share, file string, mask int) string {
	const script = `import sys
from samba import credentials
from samba.samba3 import libsmb_samba_internal, param
server, share, user, password, file, mask = sys.argv[1:]
settings = param.get_context(); settings.load("/dev/null")
login = credentials.Credentials(); login.guess(settings); login.set_username(user); login.set_password(password)
libsmb_samba_internal.Conn(server, share, settings, login).create(file, DesiredAccess=int(mask), ShareAccess=7)
print("opened")`
	out, _ := s.net.Hub().Run("/usr/bin/python3", "-c", script, serverAddress, share, user, password, file, fmt.Sprint(mask))
	return out
}

// connect starts a session of smbclient. The result runs one command in it, and returns its output.
func (s *server) connect(user, share string) func(command string) string {
	s.t.Helper()
	input, commands, err := os.Pipe()
	s.must(err)
	defer input.Close()
	p := testproc.Start(s.t, testproc.Spec{Name: "smbclient", Dir: string(s.dir), Stdin: input,
		Args: append([]string{"stdbuf", "-i0", "-oL"}, s.command(s.t.Context(), user, "smbclient", unc(share)).Args...)})
	s.t.Cleanup(func() { commands.Close() })
	var count int
	run := func(command string) string {
		before := len(p.Output())
		count++
		_, _ = io.WriteString(commands, fmt.Sprintf("%s\n!echo end-%d\n", command, count)) // smbclient may have exited
		_, _ = p.WaitFor(fmt.Sprintf("end-%d$", count), patience)                          // the caller checks the output
		return p.Output()[before:]
	}
	s.expect(run("ls"), "blocks available")
	return run
}

func TestWindowsACLs(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "smbcacls")
	s := startFileServer(t, "", nasconf.Share{Name: "open", SMB: true, NFS: overNFS},
		nasconf.Share{Name: "Team", SMB: true, Allow: staffWrite, Admins: []string{"alice"}},
		nasconf.Share{Name: "mixed", SMB: true, NFS: overNFS, Allow: staffWrite})
	const fullControl = 0x1f01ff
	for share := range s.config.Shares {
		t.Log("share", share)
		s.expect(s.smb("bob", share, "mkdir hand-in; mkdir private; put text setup.exe"), "putting")
		s.expect(s.open("bob", share, "setup.exe", fullControl), "opened")

		s.setACL("bob", share, "private", "ACL:bob:ALLOWED/OI|CI/FULL")
		s.expect(s.smb("bob", share, "put text private/salaries"), "putting")
		s.expect(s.smb("carol", share, "get private/salaries -"), denied)
		if s.kernelAllows("carol", share, "cat private/salaries") || !s.kernelAllows("carol", share, "cat setup.exe") {
			t.Errorf("%s: carol must read every file but the private one over NFS", share)
		}
	}
	for _, share := range []string{"open", "mixed"} {
		s.expect(s.smb("alice", share, "mkdir essays"), "")
		s.setACL("alice", share, "essays", "ACL:alice:ALLOWED/OI|CI/FULL,ACL:bob:ALLOWED/OI|CI/READ,ACL:bob:ALLOWED/0/0x00100002,"+
			"ACL:carol:ALLOWED/OI|CI/FULL")
		s.expect(s.smb("alice", share, "put text essays/first"), "putting")
	}

	t.Log("a Windows ACL gives no more than --allow, and the rest of it still applies")
	s.expect(s.smb("carol", "mixed", "put text essays/third"), denied)
	s.await("carol cannot write over NFS", func() bool { return !s.kernelAllows("carol", "mixed", "test -w essays || test -w essays/first") })
	for _, share := range []string{"open", "mixed"} {
		s.expect(s.smb("bob", share, "put text essays/second; get essays/first -"), "contents")
		s.expect(s.smb("bob", share, "rm essays/first"), denied)
	}

	t.Log("an administrator takes files over, and sets the ACL of the top directory")
	s.expect(s.client("alice", "smbcacls", unc("Team"), "private", "--chown", "carol"), "")
	s.setACL("alice", "Team", "private", "ACL:carol:ALLOWED/OI|CI/READ")
	s.expect(s.smb("carol", "Team", "ls private/*"), "salaries")
	s.setACL("alice", "Team", "/", "ACL:Everyone:ALLOWED/OI|CI/READ")
	for _, comment := range []string{"first", "second"} { // the server checks the directory between two changes
		s.editShare("Team", func(share *nasconf.Share) { share.Comment = comment })
	}
	s.expect(s.smb("bob", "Team", "put text new"), denied)
	admin := s.connect("alice", "Team")
	s.editShare("Team", func(share *nasconf.Share) { share.Admins = nil })
	s.await("alice is no longer an administrator", func() bool { return strings.Contains(admin("put text new"), "NT_STATUS_") })

	t.Log("a new --allow keeps an ACL that limits everyone, and replaces the inherited rights of everyone")
	s.expect(s.smb("alice", "open", "mkdir drop; mkdir common"), "")
	s.setACL("alice", "open", "drop", "ACL:alice:ALLOWED/OI|CI/FULL,ACL:Everyone:ALLOWED/OI|CI/0x001200af")
	s.expect(s.smb("alice", "open", "put text drop/first"), "putting")
	s.editShare("open", func(share *nasconf.Share) { share.Allow = staffWrite })
	s.await("the files are converted", func() bool {
		return !s.kernelAllows("carol", "open", "test -w drop || test -w drop/first || test -w common")
	})
	s.expect(s.smb("bob", "open", "rm drop/first"), denied)
	s.expect(s.smb("bob", "open", "put text common/new"), "putting")
	if s.kernelAllows("carol", "open", "test -w common/new") {
		t.Error("carol can write a new file over NFS")
	}

	t.Log("a chmod over NFS replaces a Windows ACL")
	s.expect(s.smb("bob", "mixed", "put text notes"), "putting")
	s.expect(s.smb("alice", "mixed", "put text notes"), "putting")
	s.must(os.Chmod(s.path("mixed", "notes"), 0o600))
	s.expect(s.smb("alice", "mixed", "get notes -"), denied)
}

// appleDouble returns the "._" file in which a Mac stores a resource fork and the Finder's information.
func appleDouble(fork string) []byte {
	const finderInfo, resourceFork, header, infoSize = 9, 2, 50, 32
	b := append([]byte("\x00\x05\x16\x07\x00\x02\x00\x00Mac OS X        "), 0, 2)
	for _, n := range []int{finderInfo, header, infoSize, resourceFork, header + infoSize, len(fork)} {
		b = binary.BigEndian.AppendUint32(b, uint32(n))
	}
	return slices.Concat(b, []byte("TEXTttxt"), make([]byte, infoSize-8), []byte(fork))
}

func TestNamesAndStreams(t *testing.T) {
	t.Parallel()
	const colon, spare = "\uf022", "\uf122"
	version := nasconf.Snapshot{Volume: "version", Time: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
	s := startFileServer(t, "cd old; echo first >'mac"+colon+"name'; echo second >nfs:name; echo >setup.exe; echo >letter; chmod 666 *",
		nasconf.Share{Name: "old", SMB: true}, nasconf.Share{Name: "new", SMB: true, Allow: staffWrite})

	t.Log("the files of release 0.3.0")
	s.must(os.WriteFile(s.path("old", "._letter"), appleDouble("the fork"), 0o666))
	s.expect(s.smb("bob", "old", "get mac"+colon+"name -; get nfs"+spare+"name -"), "first")
	s.expect(s.smb("bob", "old", "ls"), "nfs"+spare+"name")
	s.expect(s.smb("bob", "old", "get letter:AFP_Resource -"), "the fork")
	s.expect(s.smb("bob", "old", "get letter:AFP_AfpInfo -"), "TEXTttxt")
	s.expect(s.open("bob", "old", "setup.exe", 0x1000a1), "opened")

	t.Log("a new share")
	s.expect(s.smb("bob", "new", "put text 10"+colon+"30.txt; put text copied"), "putting")
	s.must(os.Rename(s.path("new", "copied"), s.path("new", "copied"+colon)))
	s.expect(s.smb("bob", "new", "ls"), "10"+colon+"30.txt")
	s.expect(s.smb("bob", "new", "get copied"+spare+" -"), "contents")
	if _, err := os.Stat(s.path("new", "10:30.txt")); err != nil {
		t.Errorf("NFS clients do not see the colon: %v", err)
	}
	streams := []string{"Zone.Identifier", "com.apple.metadata" + colon + "tags", "AFP_Resource"}
	s.expect(s.smb("bob", "new", "put text report; put text secret"), "putting")
	for _, stream := range streams {
		s.expect(s.smb("bob", "new", "put text report:"+stream), "putting")
		s.expect(s.smb("carol", "new", "get report:"+stream+" -"), "contents")
		s.expect(s.smb("carol", "new", "put text report:"+stream), denied)
	}
	s.must(os.WriteFile(s.path("new", "._secret"), appleDouble("the fork"), 0o666)) // a reader cannot convert it
	s.expect(s.smb("carol", "new", "get secret:AFP_Resource -"), "the fork")
	finderInfo := slices.Concat([]byte("AFP\x00\x00\x00\x01\x00"), make([]byte, 8), []byte("TEXTttxt"), make([]byte, 36))
	s.must(os.WriteFile(s.dir.Path("info"), finderInfo, 0o644))
	s.expect(s.smb("bob", "new", "put info report:AFP_AfpInfo; get report:AFP_AfpInfo -"), "TEXTttxt")
	s.setACL("bob", "new", "secret", "ACL:bob:ALLOWED/0/FULL")

	t.Log("previous versions")
	out, err := exec.CommandContext(t.Context(), "nsenter", "--mount", "--target", fmt.Sprint(s.proc.PID()), "sh", "-ec",
		`mkdir -p $0 /run/volume/copy; cp -a /run/volume/shares /run/volume/copy; mount --bind -o ro /run/volume/copy $0`,
		nashost.Inside.Path(nashost.SnapshotsDir, version.Volume)).CombinedOutput()
	if err != nil {
		t.Fatalf("copy the shares: %v\n%s", err, out)
	}
	s.change(func(c *nasconf.Config) { c.Snapshots = []nasconf.Snapshot{version} })
	const past = "@GMT-2026.01.02-03.04.05/"
	s.expect(s.smb("bob", "new", "allinfo report; rm report; rm 10"+colon+"30.txt"), strings.TrimSuffix(past, "/"))
	for _, name := range []string{"report", "10" + colon + "30.txt", "report:" + streams[0], "report:" + streams[1], "report:" + streams[2]} {
		s.expect(s.smb("carol", "new", "get "+past+name+" -"), "contents")
	}
	s.expect(s.smb("carol", "new", "get "+past+"secret -"), denied)
	s.expect(s.smb("bob", "old", "get "+past+"mac"+colon+"name -"), "first")
}

func TestLogins(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "rpcclient")
	s := startFileServer(t, "", nasconf.Share{Name: "office", SMB: true, Allow: staffWrite})
	rpc := func(user, command string) string { // the first call starts Samba's RPC servers, which can be slow
		return s.client(user, "rpcclient", serverAddress, "-c", fmt.Sprintf("timeout %d; %s", patience.Milliseconds(), command))
	}

	t.Log("a client cannot change its password")
	for _, command := range []string{"chgpasswd2", "chgpasswd3", "chgpasswd4"} {
		s.expect(rpc("bob", command+" bob "+password+" password-2"), denied)
	}
	s.expect(rpc("bob", "setuserinfo2 bob 24 password-2"), denied)

	t.Log("failed logins are logged")
	s.expect(s.smb("bob", "office", "put text menu"), "putting")
	s.expect(s.client("bob", "smbclient", unc("office"), "--user=bob%wrong"), "NT_STATUS_LOGON_FAILURE")
	s.expect(s.smb(strings.Repeat("x", 300), "office", "ls"), "NT_STATUS_")
	for _, want := range [][]nashost.FailedLogin{{{User: "bob", Client: clientAddress, Reason: "NT_STATUS_WRONG_PASSWORD"},
		{User: strings.Repeat("x", 64), Client: clientAddress, Reason: "NT_STATUS_NO_SUCH_USER"}}, nil} {
		if got, err := s.dir.NewFailedLogins(); err != nil || !slices.Equal(got, want) {
			t.Errorf("the failed logins are %v, want %v: %v", got, want, err)
		}
	}

	t.Log("stored ACLs contain SIDs, which must not depend on the server or the release")
	s.expect(rpc("bob", "lookupnames alice"), "S-1-5-21-1114402659-1802006389-1936019827-3002 ")

	t.Log("only users can list the users")
	s.expect(rpc("bob", "enumdomusers"), "carol")
	s.expect(rpc("", "enumdomusers"), denied)
	s.expect(rpc("", "lookupsids S-1-22-1-1001"), denied)
	s.editShare("office", func(share *nasconf.Share) { share.Guest = nasconf.ReadOnly })
	for _, guest := range []string{"", "unknown"} {
		s.expect(s.smb(guest, "office", "ls; get menu -"), "contents")
		s.expect(s.smb(guest, "office", "put text"), denied)
		s.expect(rpc(guest, "enumdomusers"), denied)
	}
}

func TestChangesReachConnectedClients(t *testing.T) {
	t.Parallel()
	s := startFileServer(t, "", nasconf.Share{Name: "office", SMB: true})
	for _, c := range []struct {
		what    string
		change  func(*nasconf.Share)
		closes  bool
		options []string
		want    string // the result of a new connection with the options
	}{
		{"--allow", func(s *nasconf.Share) { s.Allow = []nasconf.Grant{{Name: "bob", Access: nasconf.ReadWrite}} }, true, nil, "putting"},
		{"a group's grant", func(s *nasconf.Share) { s.Allow = staffWrite }, false, nil, "putting"},
		{"the client's network", func(s *nasconf.Share) { s.SMBNetworks = []string{"192.0.2.0/24", network} }, false, nil, "putting"},
		{"all networks", func(s *nasconf.Share) { s.SMBNetworks = []string{"0.0.0.0/0"} }, false, nil, "putting"},
		{"encryption", func(s *nasconf.Share) { s.SMBEncrypt = true }, true, []string{"--max-protocol=SMB2_10"}, denied},
		{"the client's address", func(s *nasconf.Share) { s.SMBNetworks = []string{clientAddress + "/32"} }, false, nil, "putting"},
		{"another network", func(s *nasconf.Share) { s.SMBNetworks = []string{"10.99.0.2/31"} }, true, nil, denied},
	} {
		t.Log(c.what)
		session := s.connect("bob", "office")
		s.editShare("office", c.change)
		if c.closes {
			s.await("the connection is closed", func() bool { return strings.Contains(session("ls"), "NT_STATUS_NETWORK_NAME_DELETED") })
		} else {
			s.expect(session("put text"), "putting")
		}
		s.expect(s.client("bob", "smbclient", append(c.options, unc("office"), "-c", "put text")...), c.want)
	}
}

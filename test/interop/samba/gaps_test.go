package samba

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestACLGapsAreReported compares the notices of a share with what Samba allows, and follows their advice.
func TestACLGapsAreReported(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "smbcacls")
	s := startFileServer(t, "", nasconf.Share{Name: "office", SMB: true, NFS: overNFS, Allow: staffWrite},
		nasconf.Share{Name: "team", SMB: true, Allow: staffWrite})
	awaitNotice := func(share, text string, want bool) {
		t.Helper()
		s.await("the notices of "+share+" change", func() bool {
			var status nashost.Status
			return s.dir.Read(nashost.StatusFile, &status) == nil &&
				strings.Contains(strings.Join(status.Files.Notices[share], "\n"), text) == want
		})
	}
	const owner = "ACL:alice:ALLOWED/0/FULL"
	for share := range s.config.Shares {
		s.expect(s.smb("alice", share, "put text secret; mkdir plain; put text plain/file; mkdir private"), "putting")
		s.setACL("alice", share, "private", "ACL:alice:ALLOWED/OI|CI/FULL")
		s.expect(s.smb("alice", share, "put text private/file"), "putting")
		s.setACL("alice", share, "secret", owner+",ACL:"+share+"+rw:ALLOWED/0/FULL")
		s.expect(s.smb("carol", share, "get secret -"), "contents")
		awaitNotice(share, "exclude them (1 found)", true)
		s.setACL("alice", share, "secret", owner+",ACL:staff:ALLOWED/0/FULL")
		s.expect(s.smb("carol", share, "get secret -"), denied)
		awaitNotice(share, "over SMB", false)
	}

	// A plain Samba server that stores Windows ACLs has the second gap too.
	for _, x := range []*server{s, startPlainSamba(t, "vfs objects = acl_xattr\n")} {
		if !x.kernelAllows("alice", "office", "touch posix kept; setfacl -m g:staff:rw,u:bob:r posix kept") {
			t.Fatal("setfacl has failed")
		}
		x.setACL("bob", "office", "posix", "ACL:bob:ALLOWED/0/FULL")
		x.expect(x.smb("bob", "office", "put text posix"), "putting")
	}
	awaitNotice("office", "can replace that ACL", true)
	s.setACL("alice", "office", "kept", "ACL:bob:DENIED/0/FULL,"+owner+",ACL:staff:ALLOWED/0/FULL")
	s.expect(s.client("bob", "smbcacls", unc("office"), "kept", "--set", "ACL:bob:ALLOWED/0/FULL"), denied)
	awaitNotice("office", "over SMB", false)
}

package nas

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

func TestACLsThatSMBDoesNotEnforceAreReported(t *testing.T) {
	s := convertedServer(t, "touch plain private secret; chmod 600 private")
	share, cd := s.config.Shares["office"], "cd "+shareDir("office")+"; "
	configure := func(bob string, nfs ...nasconf.Export) {
		share.SMB, share.NFS, share.Allow = true, nfs, []nasconf.Grant{aliceWrites, {Name: "bob", Access: bob}}
		s.config.Shares["office"] = share
		must(t, s.applyShares(t.Context()))
		s.scan(t)
	}
	expect := func(script, want string) {
		t.Helper()
		shell(t, cd+script)
		s.scan(t)
		notice := s.notice("office", "over SMB")
		if (notice == "") != (want == "") || !strings.Contains(notice, want) {
			t.Fatalf("after %s, the notice is %q, want %q", script, notice, want)
		}
		if _, command, found := strings.Cut(notice, ", run "); found {
			shell(t, strings.TrimSuffix(command, " on the service's node")+" | grep /secret")
		}
	}
	configure("rw", nasconf.Export{})
	expect("setfacl -m u:1002:- secret", "can replace that ACL")
	expect("setfacl -x u:1002 secret", "")
	expect(fmt.Sprintf("setfacl -x g:%d secret", share.ReadersGID()), "") // the share has no readers
	configure("ro")
	expect("setfacl -b plain; chmod 644 plain", "admits the users with ro")
	if f, err := readPermissions(shareDir("office") + "/plain"); err != nil || !f.Access.Equal(new(nasacl.FromMode(0o644))) {
		t.Errorf("the search has changed a file: %+v, %v", f, err)
	}
	s.access.jobs["office"].since = time.Now().Add(time.Hour) // no file counts as changed
	scanOnce(t.Context(), nasconf.StateDir, s.access.scanner.jobs)
	if gaps := s.access.jobs["office"].progress().gaps; len(gaps) != 1 {
		t.Errorf("a later scan has found %v", gaps)
	}
	expect("rm secret", "")
}

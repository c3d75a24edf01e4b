package tgt

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestFileChangesAccess checks that tgt-admin never admits or locks out a host on the way to the rules of
// the file, and that it warns if the result admits more hosts than it seems to, or fewer.
func TestFileChangesAccess(t *testing.T) {
	s, c := ours(t)
	const (
		iqn, one, two = "iqn.2013-05.com.example:a", "iqn.2026-01.org.x:one", "iqn.2026-01.org.x:two"
		network       = "initiator-address 127.0.0.0/8"
		ann, bob      = "incominguser ann first-secret-1", "incominguser bob second-secret"
	)
	admin := cluster.NewCaller(t, c.Nodes[0].API())
	file := filepath.Join(t.TempDir(), "targets.conf")
	edit, update := "tgt-admin -e -c "+file, "tgt-admin --update ALL -f -c "+file
	write := func(lines ...string) {
		if err := os.WriteFile(file, []byte("<target "+iqn+">\n"+strings.Join(lines, "\n")+"\n</target>\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	says := func(line, want string) {
		t.Helper()
		if got := strings.Join(s.run(t, line), "\n"); !strings.Contains(got, want) {
			t.Errorf("%s: want %q in\n%s", line, want, got)
		}
	}

	// One edit adds the names of two hosts that are logged in.
	write(network)
	s.expect(t, edit, "")
	var sessions []*initiator.Session
	for _, name := range []string{one, two} {
		x, err := initiator.Login(t.Context(), s.portal, iqn, initiator.Config{InitiatorName: name})
		if err != nil {
			t.Fatal(err)
		}
		sessions = append(sessions, x)
	}
	write(network, "initiator-name "+one, "initiator-name "+two)
	says(edit, "exit 0")
	for i, x := range sessions {
		if err := x.Ping(t.Context(), nil); err != nil {
			t.Errorf("session %d: %v", i, err)
		}
		_ = x.Close() // only the ping matters
	}

	// A recreated target never has its addresses without its names.
	ctx, stop := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for ctx.Err() == nil {
			var x api.Target
			if admin.Try("GET", api.PathTargets+"/"+iqn, nil, &x) == nil && len(x.ACL.Addresses) > 0 && len(x.ACL.Initiators) < 2 {
				t.Errorf("the target had the incomplete ACL %+v", x.ACL)
				return
			}
		}
	})
	s.expect(t, update, "")
	stop()
	watcher.Wait()

	// A closed list.
	admin.OK("POST", api.PathACLs, api.ACLChange{Target: iqn, Remove: api.ACL{Initiators: []string{one, two}}}, nil)
	write(network)
	for _, line := range []string{edit, "tgtadm --op show --mode target", "tgtadm --op bind --mode target --tid 1 -I 127.0.0.0/8"} {
		says(line, "refuses all logins")
	}
	says("tgt-admin --dump", "# the ACL is closed")
	write(network, "state offline")
	says(update, "no longer checks initiator names")

	// A recreated target loses each kind of check.
	write(network, "initiator-name "+one, ann, bob)
	s.expect(t, update, "")
	admin.OK("POST", api.PathACLs, api.ACLChange{Target: iqn,
		Add: api.ACL{Initiators: []string{one}, Accounts: map[string]string{one: "ann"}}}, nil)
	says("tgt-admin --dump", "--account ann")
	says(update, "--account ann")
	write(network, ann)
	says(update, "no longer checks initiator names")
	write(network)
	says(update, "no longer checks CHAP accounts")
	write("MaxBurstLength 4096")
	says(update, "no longer checks initiator addresses")

	// An edit replaces the last name with the default rule, which admits everybody.
	write("initiator-name " + one)
	says(edit, "exit 0")
	write("MaxBurstLength 4096")
	says(edit, "no longer checks initiator names")
}

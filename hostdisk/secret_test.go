package hostdisk

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestWhichLoginsAreReplaced(t *testing.T) {
	t.Parallel()
	const node, disk = "iqn.2026-11.x:n1", "disk:1:n1"
	for name, c := range map[string]struct {
		granted, recorded, session string
		newToken, want             bool
	}{
		"per-node CHAP was turned on":  {granted: node, recorded: disk, session: disk, want: true},
		"per-node CHAP was turned off": {granted: disk, recorded: node, want: true},
		"only the record was updated":  {granted: node, recorded: node, session: disk, want: true},
		"the session is logging in":    {granted: node, recorded: node, session: "(null)"},
		"another incarnation":          {granted: node, recorded: node, session: node},
		"another grant":                {granted: disk, recorded: disk, session: disk},
		"a new token":                  {granted: disk + "2", recorded: disk, newToken: true, want: true},
	} {
		g := &api.DiskGrant{Initiator: node, User: c.granted, Secret: "new", SecretReplaced: c.newToken}
		record := "node.session.auth.username = " + c.recorded + "\nnode.session.auth.password = old\n"
		if got := loginReplaced(g, []byte(record), c.session); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

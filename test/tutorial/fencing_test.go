package tutorial

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// array is the address of the external storage array in the page. The test serves its disk at
// another address.
const array = "192.0.2.7"

// Every command of docs/manual/fencing.md must run and print what the page shows.
func TestFencingPage(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fence_dummy", "fence_ipmilan")
	const page = "docs/manual/fencing.md"
	blocks, err := docrun.Read("../../" + page)
	must(t, err)
	portal := serveArray(t, "iqn.2026-01.org.example:array", "array")
	c := cluster.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	states := func(want ...api.NodeState) func() (bool, string) {
		return func() (bool, string) {
			s, err := n1.Status()
			ok := err == nil && len(s.Nodes) == len(want)
			for i := range s.Nodes {
				ok = ok && s.Nodes[i].State == want[i] && (want[i] != api.NodeOnline || s.Nodes[i].Vote != "nonvoter")
			}
			return ok, fmt.Sprintf("%+v, %v", s.Nodes, err)
		}
	}
	home := t.TempDir()
	env := append(os.Environ(), "HOME="+home, "PATH="+cluster.Bin(t)+":"+os.Getenv("PATH"),
		"BLOCKHOUSE_SOCKET="+filepath.Join(n1.Run, "clusterd.sock"), "LC_ALL=C")
	for _, b := range blocks {
		for _, cmd := range b.Commands {
			if b.Kind == docrun.Host {
				if cmd.Text == crash {
					c.Wait("all nodes are online", 60*time.Second, states(api.NodeOnline, api.NodeOnline, api.NodeOnline))
					n3.Kill()
					c.Wait("n3 is fenced", 60*time.Second, states(api.NodeOnline, api.NodeOnline, api.NodeFenced))
				}
				continue
			}
			out, code := run(t, env, strings.ReplaceAll(cmd.Text, array, portal))
			if err := cmd.Check(strings.ReplaceAll(out, portal, array), code); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

// serveArray serves a disk with the given product name on a target that is open to all initiators.
func serveArray(t *testing.T, iqn, product string) (portal string) {
	t.Helper()
	dev, err := mem.New(1<<20, 512)
	must(t, err)
	s, err := target.New(target.Options{})
	must(t, err)
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), dev.Close()); err != nil {
			t.Error(err)
		}
	})
	any := netip.MustParseAddrPort("127.0.0.1:0")
	lun := target.LUN{Number: 1, Volume: "v", Generation: 1, Device: dev,
		Identity: target.Identity{Product: product, Serial: "1"}}
	must(t, s.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{any},
		ACL: target.ACL{Open: true}, LUNs: []target.LUN{lun}}}}))
	at, _ := s.Addr(any)
	return at.String()
}

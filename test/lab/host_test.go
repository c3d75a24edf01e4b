package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// host is a guest that is a cluster node and uses the cluster's LUNs with a real kernel.
type host struct {
	*Guest
	t      *testing.T
	ip     string
	alt    string // address on a second network, if any
	disk   string // the volume's device path in the guest
	daemon *Cmd
}

// nodePrograms installs the binaries of a node for the guests.
func (l *Lab) nodePrograms(t *testing.T) {
	t.Helper()
	for _, p := range []string{"clusterd", "clusteradm", "mkfs-gfs"} {
		if out, err := exec.Command("cp", "-n", filepath.Join(cluster.Bin(t), p),
			filepath.Join(l.Share, "bin")).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
}

// hosts boots the guests host<from> to host<to> and joins them to the cluster as non-voters without
// storage. Their data directories are on the test machine, so they survive a reboot. The time
// limits, and the modules other than gfs2, are taken from like.
func (l *Lab) hosts(t *testing.T, c *cluster.Cluster, br *testnet.Bridge, from, to int, like Config) []*host {
	t.Helper()
	l.nodePrograms(t)
	hs := l.guests(t, br, from, to, like)
	for _, h := range hs {
		name := h.cfg.Name
		if err := os.Mkdir(filepath.Join(l.Share, name), 0o700); err != nil {
			t.Fatal(err)
		}
		alt := ""
		if h.alt != "" {
			alt = fmt.Sprintf("advertise_alt = %q\n", h.alt)
		}
		conf := fmt.Sprintf(`name = %q
data_dir = "/lab/%s"
run_dir = "/run/blockhouse"
profile = %[5]q
[listen]
api = "%[3]s:7420"
raft = "%[3]s:7421"
gossip = "%[3]s:7422"
%[7]s[roles]
storage = false
voter = false
host = true
[iscsi]
initiator_name = "%[4]s"
%[6]s`, name, name, h.ip, initiatorOf(name), c.Profile, c.Extra, alt)
		if err := os.WriteFile(filepath.Join(l.Share, name+".toml"), []byte(conf), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range hs {
		h.start()
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	lead := c.Leader()
	tok, err := api.Post[api.Token](ctx, lead.API(), api.PathTokens, api.TokenCreate{Uses: len(hs)})
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range hs {
		h.MustRun("for i in {1..300}; do test -S /run/blockhouse/clusterd.sock && break; sleep 0.1; " +
			"done\nclusteradm join " + tok.Secret + "@" + lead.IP + ":7420")
	}
	for _, h := range hs {
		h.online(c)
	}
	return hs
}

// guests boots the guests host<from> to host<to>, which can mount gfs2. If like has a link, the
// guests also get an address in 10.99.1.0/24 on its bridge.
func (l *Lab) guests(t *testing.T, br *testnet.Bridge, from, to int, like Config) (hs []*host) {
	t.Helper()
	like.Modules = append([]string{"gfs2"}, like.Modules...)
	var cfgs []Config
	second := like.Links
	for i := from; i <= to; i++ {
		h := &host{t: t, ip: fmt.Sprintf("10.99.0.%d", 10+i)}
		hs = append(hs, h)
		like.Name, like.Links = fmt.Sprintf("host%d", i), []Link{{Bridge: br, CIDR: h.ip + "/24"}}
		if len(second) > 0 {
			h.alt = fmt.Sprintf("10.99.1.%d", 10+i)
			like.Links = append(like.Links, Link{Bridge: second[0].Bridge, CIDR: h.alt + "/24"})
		}
		cfgs = append(cfgs, like)
	}
	for i, g := range l.Boot(cfgs...) {
		hs[i].Guest = g
	}
	return hs
}

func initiatorOf(name string) string { return "iqn.2026-11.lab.blockhouse:" + name }

// start starts the initiator, with a name that the cluster can fence, and clusterd.
func (h *host) start() {
	h.t.Helper()
	h.StartInitiator(initiatorOf(h.cfg.Name))
	h.daemon = h.Start("exec clusterd --config /lab/" + h.cfg.Name + ".toml")
}

func (h *host) online(c *cluster.Cluster) {
	h.t.Helper()
	c.Wait(h.cfg.Name+" is online", 60*time.Second, func() (bool, string) {
		for _, n := range c.Nodes {
			s, err := n.Status()
			if err != nil || s.Stale {
				continue
			}
			for _, x := range s.Nodes {
				if x.Name == h.cfg.Name {
					return x.State == api.NodeOnline, cluster.JSON(x)
				}
			}
		}
		return false, "unknown"
	})
}

// lockspaces returns the cluster's lockspaces as the leader reports them.
func lockspaces(t *testing.T, c *cluster.Cluster) []api.Lockspace {
	t.Helper()
	for _, n := range c.Nodes {
		if !n.Running() {
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		l, err := api.Get[api.List[api.Lockspace]](ctx, n.API(), api.PathLockspaces)
		cancel()
		if err == nil && !l.Stale {
			return l.Items
		}
	}
	return nil
}

// running waits until the lockspace runs on exactly these hosts.
func running(t *testing.T, c *cluster.Cluster, name string, hosts ...string) api.Lockspace {
	t.Helper()
	var out api.Lockspace
	c.Wait(fmt.Sprintf("lockspace %s runs on %v", name, hosts), 90*time.Second, func() (bool, string) {
		ls := lockspaces(t, c)
		for _, l := range ls {
			var on []string
			for _, m := range l.Members {
				on = append(on, m.Node)
			}
			if l.Name == name && l.State == api.LockspaceRunning && strings.Join(on, " ") == strings.Join(hosts, " ") {
				out = l
				return true, ""
			}
		}
		return false, cluster.JSON(ls)
	})
	return out
}

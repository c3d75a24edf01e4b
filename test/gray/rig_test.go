package gray

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	volume = "v"
	// The last byte of the addresses of the machines that are not nodes.
	arbiterIndex = 50
	hostIndex    = 100
	// patience limits each wait for the cluster. It only stops a hanging test.
	patience = 90 * time.Second
)

// rig is a cluster with two networks, one volume with a replica on each node, and a host. Each machine
// has its own network namespace. The nodes have the packaged configuration, apart from their names,
// directories and addresses.
type rig struct {
	*cluster.Cluster
	net *testnet.Net
	// links holds the links of each machine, by the machine's name. The first leads to network 1.
	links map[string][]*testnet.Port
	disks map[string]*testproc.Disk // by the directory at which the disk is mounted
	iqn   string
	host  *host
	locks *lockUsers

	arbiter   *cluster.Arbiter // nil in a cluster of three nodes
	evictions map[string]int   // by node, since the cluster was created
}

// subnet returns the prefix of the addresses in a network.
func subnet(network int) string { return fmt.Sprintf("10.90.%d.", network) }

func address(network, index int) string { return fmt.Sprint(subnet(network), index) }

// newRig starts a cluster and returns when its health is ok.
func newRig(t *testing.T, s shape) *rig {
	t.Helper()
	r := &rig{links: map[string][]*testnet.Port{}, disks: map[string]*testproc.Disk{}, evictions: map[string]int{}}
	r.net = testnet.New(t)
	switches := []*testnet.Bridge{r.net.Bridge(address(1, 254) + "/24"), r.net.Bridge(address(2, 254) + "/24")}
	connect := func(name string, index int, to []*testnet.Bridge) *testnet.Port {
		machine := r.net.Node(name)
		for i, b := range to {
			r.links[name] = append(r.links[name], b.Attach(machine, address(i+1, index)+"/24"))
		}
		return r.links[name][0]
	}
	ports := []*testnet.Port{connect("n1", 1, switches), connect("n2", 2, switches)}
	if s == three {
		ports = append(ports, connect("n3", 3, switches))
	}
	r.Cluster = cluster.New(t, len(ports), cluster.Apart(ports...))
	for _, n := range r.Nodes {
		r.prepare(t, n)
	}
	r.Start()
	r.Found()
	if s == pair {
		r.arbiter = r.UseArbiter(connect(arbiterName, arbiterIndex, switches[:1]))
	}
	r.WaitForVoters()
	r.iqn = r.Leader().OpenTarget(t.Context(), "disks")
	r.CreateLUN(api.LUNCreate{Target: r.iqn, Volume: volume, Size: 8 << 20, BlockSize: 4096, Replicas: len(r.Nodes), LUN: 1})
	r.Nodes[0].WaitInSync(volume, len(r.Nodes))
	r.host = openHost(t, r.Cluster, connect("host", hostIndex, switches).Node(), r.iqn)
	r.locks = startLockUsers(t, r.Nodes)
	r.awaitOK()
	return r
}

// prepare mounts the two disks of a node and writes its configuration.
func (r *rig) prepare(t *testing.T, n *cluster.Node) {
	t.Helper()
	for _, name := range []string{dataDisk, volumesDisk} {
		testproc.SmallFS(t, platter(n, name), "256m")
		r.disks[mountPoint(n, name)] = testproc.FailingFS(t, mountPoint(n, name), platter(n, name))
	}
	r.disks[mountPoint(n, dataDisk)].KeepCached() // the Raft log is mapped into memory
	writeFile(t, n.ConfigPath, "name = %q\ndata_dir = %q\nrun_dir = %q\n[listen]\nadvertise = %q\nadvertise_alt = %q\n[storage]\ndir = %q\n",
		n.Name, filepath.Join(mountPoint(n, dataDisk), "state"), n.Run, address(1, n.Index), address(2, n.Index),
		mountPoint(n, volumesDisk))
}

// mountPoint returns the directory in which a node sees one of its disks. The directory's name contains no
// word that the checks of the status look for.
func mountPoint(n *cluster.Node, disk string) string { return filepath.Join(n.Dir, "mnt-"+disk[:1]) }

// platter returns the directory that holds the files of a disk, even while the disk fails.
func platter(n *cluster.Node, disk string) string { return filepath.Join(n.Dir, "platter-"+disk) }

func writeFile(t *testing.T, path, format string, args ...any) {
	t.Helper()
	if err := os.WriteFile(path, fmt.Appendf(nil, format, args...), 0o600); err != nil {
		t.Fatal(err)
	}
}

// get queries a node. Its deadline is short, so that a poll does not miss a state.
func get[T any](ctx context.Context, n *cluster.Node, path string) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, 8*time.Second)
	defer cancel()
	return api.Get[T](ctx, n.API(), path)
}

// isOK reports whether every node reports the health ok. It returns the last status that it has read.
func (r *rig) isOK() (s api.Status, ok bool, saw string) {
	for _, n := range r.Nodes {
		var err error
		if s, err = n.Status(); err != nil || s.Stale || s.Health != api.HealthOK {
			return s, false, fmt.Sprintf("%s reports %q, %v:\n%s", n.Name, s.Health, err, describe(s.Problems))
		}
	}
	return s, true, ""
}

func (r *rig) awaitOK() (s api.Status) {
	r.Wait("the cluster is ok", patience, func() (ok bool, saw string) {
		s, ok, saw = r.isOK()
		return ok, saw
	})
	return s
}

// others returns all nodes except n.
func (r *rig) others(n *cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(r.Nodes), func(x *cluster.Node) bool { return x == n })
}

// nodeWith moves the primary as needed, and returns a node that has the role. It returns nil for noNode.
func (r *rig) nodeWith(ctx context.Context, want role) (n *cluster.Node) {
	r.Wait("a node has the role "+string(want), patience, func() (bool, string) {
		s := r.awaitOK()
		lead, serving := r.Node(s.Quorum.Leader), r.Node(s.Volumes[0].Primary)
		followers, to := r.others(lead), serving
		// Prefer the node with the fewest evictions, so that the cluster lasts for more cells.
		slices.SortStableFunc(followers, func(a, b *cluster.Node) int { return r.evictions[a.Name] - r.evictions[b.Name] })
		switch want {
		case primary:
			n, to = followers[0], followers[0]
		case secondary:
			n, to = followers[0], r.others(followers[0])[0]
		case leader:
			n, to = lead, followers[0]
		case leaderPrimary:
			n, to = lead, lead
		}
		if to == serving {
			return true, ""
		}
		_, err := api.Post[api.Done](ctx, lead.API(), api.PathVolumes+"/"+volume+"/handover", api.VolumeHandover{To: to.Name})
		return false, fmt.Sprint("handover to ", to.Name, ": ", err)
	})
	return n
}

// worn reports whether another eviction would delay the return of a node (fence.hold_out), so that one
// cell would affect the next.
func (r *rig) worn() bool {
	return slices.ContainsFunc(r.Nodes, func(n *cluster.Node) bool { return r.evictions[n.Name] >= 2 })
}

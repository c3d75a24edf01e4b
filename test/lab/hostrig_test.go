package lab

import (
	"context"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	// hostLUNs is the number of LUNs of the target vms. The last one requires all of its replicas, so its
	// writers wait while a node is away.
	hostLUNs   = 4
	floatingIP = "10.99.0.50"
	// singleIP is the floating address of the target that has the volume with one replica.
	singleIP     = "10.99.0.51"
	singleVolume = "single"
	// hostPatience limits each wait. It is below the time after which open-iscsi fails I/O.
	hostPatience = 100 * time.Second
)

// hostLayout is the way in which the nodes of a hostRig are connected.
type hostLayout struct {
	nodes, replicas int
	// direct means that the nodes replicate over a direct cable, and use the hosts' network for everything
	// else, together with an arbiter. Otherwise they have a second switch for all of their own traffic.
	direct bool
}

var (
	twoSwitches = hostLayout{nodes: 4, replicas: 3}
	directCable = hostLayout{nodes: 2, replicas: 2, direct: true}
)

// hostRig is a cluster whose nodes are hypervisors. Each reaches the hosts' network through a bridge, and runs a
// guest. Three kinds of other hosts write to all LUNs of a target with a floating address.
type hostRig struct {
	*cluster.Cluster
	hostLayout
	t              *testing.T
	lab            *Lab
	lan, backplane map[string]*testnet.Port // by node; hosts reach only the first
	luns           []api.LUN
	hosts          []*writingHost
	guests         map[string]*writingHost // by node
	single         *writingHost            // writes to the volume with one replica
	multipath      *Guest
	scanned        map[string]bool // the nodes whose LUNs the multipath host knows
}

func newHostRig(t *testing.T, layout hostLayout, lifetime time.Duration) *hostRig {
	testproc.Need(t, "iscsid", "iscsiadm", "multipathd", "udevadm", "qemu-storage-daemon")
	l := New(t)
	r := &hostRig{t: t, lab: l, hostLayout: layout, lan: map[string]*testnet.Port{}, backplane: map[string]*testnet.Port{},
		guests: map[string]*writingHost{}, scanned: map[string]bool{}}
	lan := l.Bridge("10.99.0.254/24")
	r.connectNodes(lan)
	machines := l.Boot(
		Config{Name: "single", Links: []Link{{lan, "10.99.0.11/24"}}, Lifetime: lifetime, MemMB: 256},
		Config{Name: "multi", Links: []Link{{lan, "10.99.0.12/24"}}, Lifetime: lifetime, MemMB: 256, Modules: multipathModules})
	r.Start()
	r.Found()
	if r.direct {
		r.UseArbiter(lan.Attach(l.Net.Node("arbiter"), "10.99.0.9/24"))
	}
	r.Wait("the nodes vote", hostPatience, func() (bool, string) {
		s, err := r.Nodes[0].Status()
		voters := slices.DeleteFunc(s.Nodes, func(n api.Node) bool { return n.Vote != "voter" && n.Vote != "leader" })
		return len(voters) >= r.replicas, fmt.Sprint(len(voters), err)
	})
	single := r.createLUNs()

	// The pauses between writes set the resolution of the measurements. I/O in a lab machine costs more CPU time.
	const often, seldom = 50 * time.Millisecond, 150 * time.Millisecond
	qemu := lan.Attach(l.Net.Node("qemu"), "10.99.0.13/24").Node()
	daemons := []dialer{r.startQEMU(qemu, 0, floatingIP, r.luns), r.startSinglePath(machines[0]), r.startMultipath(machines[1])}
	r.hosts = []*writingHost{
		l.startWriters(t, "QEMU", daemons[0], hostLUNs, often),
		l.startWriters(t, "one path", daemons[1], hostLUNs, seldom),
		l.startWriters(t, "multipath", daemons[2], hostLUNs, seldom),
	}
	r.single = l.startWriters(t, "one replica", r.startQEMU(qemu, 0, singleIP, []api.LUN{single}), 1, seldom)
	for i, n := range r.Nodes {
		daemon := r.startQEMU(r.lan[n.Name].Node(), len(daemons)+i, floatingIP, r.luns[:1])
		r.guests[n.Name] = l.startWriters(t, "the guest on "+n.Name, daemon, 1, often)
	}
	r.settle()
	return r
}

// connectNodes prepares the cluster, and does not start it.
func (r *hostRig) connectNodes(lan *testnet.Bridge) {
	backplane := r.lab.Bridge("10.98.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= r.nodes; i++ {
		name := fmt.Sprint("n", i)
		node := r.lab.Net.Node(name)
		r.backplane[name] = backplane.Attach(node, fmt.Sprintf("10.98.0.%d/24", i))
		r.lan[name] = lan.Attach(node, fmt.Sprintf("10.99.0.%d/24", i)).BehindBridge()
		if r.direct {
			ports = append(ports, r.lan[name])
		} else {
			ports = append(ports, r.backplane[name])
		}
	}
	r.Cluster = cluster.New(r.t, len(ports), cluster.Apart(ports...), cluster.Config("[fence]\nhold_out = \"0s\"\n"))
	for _, n := range r.Nodes {
		n.Portal, n.Replication = r.lan[n.Name].IP(), r.backplane[n.Name].IP()
		n.WriteConfig("")
	}
}

// createLUNs creates both targets, and returns the LUN with one replica. That replica is on the primary of the
// other volumes, so that the first event hits it.
func (r *hostRig) createLUNs() api.LUN {
	r.run("target create vms --address " + floatingIP + "/24")
	iqn := r.Leader().OpenTarget(r.t.Context(), "vms")
	for i := 1; i <= hostLUNs; i++ {
		q := api.LUNCreate{Target: iqn, Volume: fmt.Sprint("vm", i), LUN: i, Size: 4 << 20, Replicas: r.replicas, Shared: true}
		if i == hostLUNs {
			q.MinInSync = r.replicas
		}
		r.luns = append(r.luns, r.CreateLUN(q))
	}
	node := r.settle().Primary
	r.run("target create " + singleVolume + " --address " + singleIP + "/24")
	return r.CreateLUN(api.LUNCreate{Target: r.Leader().OpenTarget(r.t.Context(), singleVolume), Volume: singleVolume, LUN: 1,
		Size: 4 << 20, Replicas: 1, Node: node})
}

// startQEMU opens part number index of the LUNs with QEMU's iSCSI driver.
func (r *hostRig) startQEMU(host *testnet.Node, index int, portal string, luns []api.LUN) dialer {
	var disks []string
	for _, l := range luns {
		disks = append(disks, fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s",
			portal, l.Target, l.LUN, "iqn.2026-11.lab.blockhouse:qemu-on-"+host.Name()))
	}
	r.Wait("the floating address lists the LUNs", hostPatience, func() (bool, string) {
		out, err := host.Run("timeout", "5", "iscsi-ls", "--show-luns", "iscsi://"+portal)
		return err == nil && strings.Count(out, "Size:") >= len(luns), fmt.Sprint(out, err)
	})
	socket := socketPath(r.t)
	host.Start(testproc.Spec{Name: "qemu-" + luns[0].Volume, Args: storageDaemon("addr.type=unix,addr.path="+socket, index, disks)})
	return func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "unix", socket) }
}

// startSinglePath logs a guest in at the floating address, with the settings of the manual.
func (r *hostRig) startSinglePath(g *Guest) dialer {
	g.MustRun(`sed -i -E 's/^(node.conn\[0\].timeo.noop_out_(interval|timeout)) =.*/\1 = 1/' /etc/iscsi/iscsid.conf`)
	g.StartInitiator("iqn.2026-11.lab.blockhouse:single")
	g.Discover(floatingIP)
	return g.exportDisks("10.99.0.11", 1, g.Login(r.luns[0].Target, floatingIP, hostLUNs))
}

// startMultipath logs a guest in to every node, including the one that has no replica yet.
func (r *hostRig) startMultipath(g *Guest) dialer {
	g.StartInitiator("iqn.2026-11.lab.blockhouse:multi")
	// Debian's udev rules start dozens of programs for each path, which takes a guest several seconds.
	g.MustRun(`find /lib/udev/rules.d -name '*.rules' ! -name 55-dm.rules ! -name 95-dm-notify.rules -delete
echo 'ACTION=="add|change", KERNEL=="sd*", IMPORT{program}="scsi_id --export --whitelisted -d $devnode"' >/lib/udev/rules.d/60-id.rules`)
	g.StartMultipath()
	g.configureMultipath()
	g.MustRun("multipathd reconfigure")
	for _, n := range r.Nodes {
		g.MustRun(fmt.Sprintf("iscsiadm -m node -o new -T %[1]s -p %[2]s; iscsiadm -m node -T %[1]s -p %[2]s -l", r.luns[0].Target, n.Portal))
	}
	var devices []string
	for _, l := range r.luns {
		devices = append(devices, "/dev/mapper/"+l.WWID)
	}
	for _, n := range r.settle().ISR {
		r.scanned[n] = true // by the login
	}
	r.multipath = g
	r.settle()
	g.MustRun("udevadm settle -t 60")
	return g.exportDisks("10.99.0.12", 2, devices)
}

// run runs a command of clusteradm on the leader.
func (r *hostRig) run(command string) {
	r.t.Helper()
	if out, err := r.Leader().Command(r.t.Context(), "clusteradm "+command); err != nil {
		r.t.Fatalf("clusteradm %s: %v\n%s", command, err, out)
	}
}

// settle waits until every node is online, the volumes have the same primary and the same in-sync
// replicas, and the multipath host has a path to each of those. It returns the first volume.
func (r *hostRig) settle() (first api.Volume) {
	r.t.Helper()
	r.Wait("the cluster has recovered", hostPatience, func() (bool, string) {
		r.verify()
		s, err := r.Nodes[0].Status()
		s.Volumes = slices.DeleteFunc(s.Volumes, func(v api.Volume) bool { return v.Store != "" || v.Name == singleVolume })
		if err != nil || s.Stale || len(s.Fences) > 0 || len(s.Volumes) != hostLUNs ||
			slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State != api.NodeOnline }) {
			return false, fmt.Sprint(err, cluster.JSON(s.Problems))
		}
		first = s.Volumes[0]
		slices.Sort(first.ISR)
		return !slices.ContainsFunc(s.Volumes, func(v api.Volume) bool {
			return v.Primary != first.Primary || len(v.Replicas) != r.replicas || len(v.ISR) != r.replicas ||
				!slices.Equal(slices.Sorted(slices.Values(v.ISR)), first.ISR)
		}), cluster.JSON(s.Volumes)
	})
	if r.multipath == nil {
		return first
	}
	r.scan(first.ISR)
	r.Wait("the multipath host has its paths", hostPatience, func() (bool, string) {
		r.verify()
		out := r.multipath.MustRun("dmsetup status --target multipath")
		return len(anyPath.FindAllString(out, -1)) == hostLUNs*len(r.scanned) &&
			len(activePath.FindAllString(out, -1)) == hostLUNs*r.replicas, out
	})
	return first
}

// anyPath and activePath match the paths in the status of a multipath map.
var anyPath, activePath = regexp.MustCompile(`\d+:\d+ [AF] `), regexp.MustCompile(`\d+:\d+ A `)

// scan makes the multipath host find the LUNs of nodes that have their first replicas, as an
// administrator would. The host keeps the paths of a node that loses its replicas.
func (r *hostRig) scan(nodes []string) {
	r.t.Helper()
	known := len(r.scanned)
	for _, n := range nodes {
		r.scanned[n] = true
	}
	if len(r.scanned) > known {
		r.multipath.MustRun(`for f in /sys/class/scsi_host/*/scan; do echo - - - >$f; done`)
	}
}

// writers returns all hosts and guests.
func (r *hostRig) writers() []*writingHost {
	if r.single == nil {
		return nil
	}
	return slices.Concat(r.hosts, slices.Collect(maps.Values(r.guests)), []*writingHost{r.single})
}

// guestsExcept returns the guests of the other nodes.
func (r *hostRig) guestsExcept(node string) []*writingHost {
	return slices.DeleteFunc(slices.Collect(maps.Values(r.guests)), func(h *writingHost) bool { return h == r.guests[node] })
}

// verify fails the test if a write has failed or was lost.
func (r *hostRig) verify() {
	r.t.Helper()
	for _, h := range r.writers() {
		if wrong := h.violations(); len(wrong) > 0 {
			r.t.Fatal(strings.Join(wrong, "\n"))
		}
	}
}

// awaitWrites waits until each of the hosts has completed a write that it began after the call, on each of its first
// LUNs.
func (r *hostRig) awaitWrites(hosts []*writingHost, luns int) {
	r.t.Helper()
	var before [][]int
	for _, h := range hosts {
		_, operations := h.progress(luns)
		before = append(before, operations)
	}
	r.Wait("every host writes", hostPatience, func() (bool, string) {
		r.verify()
		for i, h := range hosts {
			_, operations := h.progress(luns)
			for lun, n := range operations {
				if n < before[i][lun]+3 { // the running operation, a read and a write
					return false, fmt.Sprintf("%s waits for LUN %d", h.name, lun+1)
				}
			}
		}
		return true, ""
	})
}

package lab

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	hostLUNs     = 4
	hostReplicas = 3
	floatingIP   = "10.99.0.50"
	// hostPatience limits each wait. It is below the time after which open-iscsi fails I/O.
	hostPatience = 100 * time.Second
)

// hostRig is a cluster of four nodes with separate networks for the cluster and for iSCSI, one target
// with a floating address, and three kinds of hosts that write to all of its LUNs.
type hostRig struct {
	*cluster.Cluster
	t         *testing.T
	lab       *Lab
	lan, san  map[string]*testnet.Port // by node
	luns      []api.LUN
	hosts     []*writingHost
	multipath *Guest
	scanned   map[string]bool // the nodes whose LUNs the multipath host knows
}

func newHostRig(t *testing.T, lifetime time.Duration) *hostRig {
	testproc.Need(t, "iscsid", "iscsiadm", "multipathd", "udevadm", "qemu-storage-daemon")
	l := New(t)
	r := &hostRig{t: t, lab: l, lan: map[string]*testnet.Port{}, san: map[string]*testnet.Port{}, scanned: map[string]bool{}}
	lan, san := l.Bridge("10.98.0.254/24"), l.Bridge("10.99.0.254/24")
	var ports []*testnet.Port
	for i := 1; i <= hostReplicas+1; i++ {
		name := fmt.Sprint("n", i)
		node := l.Net.Node(name)
		r.lan[name], r.san[name] = lan.Attach(node, fmt.Sprintf("10.98.0.%d/24", i)), san.Attach(node, fmt.Sprintf("10.99.0.%d/24", i))
		ports = append(ports, r.lan[name])
	}
	r.Cluster = cluster.New(t, len(ports), cluster.Apart(ports...), cluster.Config("[fence]\nhold_out = \"0s\"\n"))
	for _, n := range r.Nodes {
		n.Portal = r.san[n.Name].IP()
		n.WriteConfig("")
	}
	guests := l.Boot(
		Config{Name: "single", Links: []Link{{san, "10.99.0.11/24"}}, Lifetime: lifetime, MemMB: 256},
		Config{Name: "multi", Links: []Link{{san, "10.99.0.12/24"}}, Lifetime: lifetime, MemMB: 256, Modules: multipathModules})
	r.Start()
	r.Found()
	r.Wait("three of the nodes vote", hostPatience, func() (bool, string) {
		s, err := r.Nodes[0].Status()
		voters := slices.DeleteFunc(s.Nodes, func(n api.Node) bool { return n.Vote != "voter" && n.Vote != "leader" })
		return len(voters) >= 3, fmt.Sprint(len(voters), err)
	})
	r.run("target create vms --address " + floatingIP + "/24")
	iqn := r.Leader().OpenTarget(t.Context(), "vms")
	for i := 1; i <= hostLUNs; i++ {
		r.luns = append(r.luns, r.CreateLUN(api.LUNCreate{Target: iqn, Volume: fmt.Sprint("vm", i), LUN: i, Size: 4 << 20,
			Replicas: hostReplicas, Shared: true}))
	}
	r.settle()

	qemu := san.Attach(l.Net.Node("qemu"), "10.99.0.13/24").Node()
	daemons := []dialer{r.startQEMU(qemu), r.startSinglePath(guests[0]), r.startMultipath(guests[1])}
	// The pauses between writes set the resolution of the measurements. A guest's I/O costs more CPU time.
	r.hosts = []*writingHost{
		l.startWriters(t, "QEMU", daemons[0], hostLUNs, 25*time.Millisecond),
		l.startWriters(t, "one path", daemons[1], hostLUNs, 150*time.Millisecond),
		l.startWriters(t, "multipath", daemons[2], hostLUNs, 150*time.Millisecond),
	}
	r.settle()
	return r
}

// startQEMU opens the LUNs with QEMU's iSCSI driver at the floating address.
func (r *hostRig) startQEMU(host *testnet.Node) dialer {
	var disks []string
	for _, l := range r.luns {
		disks = append(disks, fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s",
			floatingIP, l.Target, l.LUN, "iqn.2026-11.lab.blockhouse:qemu"))
	}
	r.Wait("the floating address lists the LUNs", hostPatience, func() (bool, string) {
		out, err := host.Run("timeout", "5", "iscsi-ls", "--show-luns", "iscsi://"+floatingIP)
		return err == nil && strings.Count(out, "Size:") == hostLUNs, fmt.Sprint(out, err)
	})
	socket := socketPath(r.t)
	host.Start(testproc.Spec{Name: "qemu", Args: storageDaemon("addr.type=unix,addr.path="+socket, 0, disks)})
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
		s.Volumes = slices.DeleteFunc(s.Volumes, func(v api.Volume) bool { return v.Store != "" })
		if err != nil || s.Stale || len(s.Fences) > 0 || len(s.Volumes) != hostLUNs ||
			slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State != api.NodeOnline }) {
			return false, fmt.Sprint(err, cluster.JSON(s.Problems))
		}
		first = s.Volumes[0]
		slices.Sort(first.ISR)
		return !slices.ContainsFunc(s.Volumes, func(v api.Volume) bool {
			return v.Primary != first.Primary || len(v.Replicas) != hostReplicas || len(v.ISR) != hostReplicas ||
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
			len(activePath.FindAllString(out, -1)) == hostLUNs*hostReplicas, out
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

// verify fails the test if a write has failed or was lost.
func (r *hostRig) verify() {
	r.t.Helper()
	for _, h := range r.hosts {
		if wrong := h.violations(); len(wrong) > 0 {
			r.t.Fatal(strings.Join(wrong, "\n"))
		}
	}
}

// awaitWrites waits until every writer has completed a write that it began after the call.
func (r *hostRig) awaitWrites() {
	r.t.Helper()
	var before [][]int
	for _, h := range r.hosts {
		_, operations := h.progress()
		before = append(before, operations)
	}
	r.Wait("every host writes", hostPatience, func() (bool, string) {
		r.verify()
		for i, h := range r.hosts {
			_, operations := h.progress()
			for lun, n := range operations {
				if n < before[i][lun]+3 { // the running operation, a read and a write
					return false, fmt.Sprintf("%s waits for LUN %d", h.name, lun+1)
				}
			}
		}
		return true, ""
	})
}

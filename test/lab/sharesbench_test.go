//go:build bench

package lab

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/totem"
)

var (
	benchLease  = flag.String("lease", "1s", "the node lease; the default needs an idle machine")
	benchRounds = flag.Int("rounds", 9, "the number of alternating throughput measurements")
)

// plainNFSD is an init script for the kernel's server with its defaults, in a guest without systemd.
const plainNFSD = `#!/bin/sh -e
case $1 in
start)
	mkdir -p /run/rpc_pipefs
	mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
	mountpoint -q /run/rpc_pipefs || mount -t rpc_pipefs sunrpc /run/rpc_pipefs
	exportfs -r; nfsdcld; rpc.mountd
	# Clients reclaim their locks only from a server with the same name.
	unshare --uts sh -c 'hostname plain; rpc.nfsd 32' ;;
stop) rpc.nfsd 0 ;;
status) grep -qs '^[1-9]' /proc/fs/nfsd/threads || exit 3 ;;
esac
`

// TestSharesBench is `make bench-shares`. It compares a share with a plain nfsd on the same
// filesystem, and its failover with that of Pacemaker's nfsserver agent on the same guests. Both
// cluster managers have a fence device that confirms at once.
func TestSharesBench(t *testing.T) {
	testproc.Need(t, "corosync", "pacemakerd")
	n := newNASLab(t, *benchLease, 1)
	n.writeFile("nfsd", plainNFSD)
	n.useInstantFencing()
	n.admin(createOffice)
	n.clients[0].MustRun(mountNFS("office"))
	n.compareThroughput()

	ours := n.timeFailover(n.servers[0], "/mnt/office")
	n.step("Blockhouse: %.1f s", ours)
	n.admin("service stop office --timeout 4m")
	n.revive(n.servers[0])
	n.startPacemaker()
	theirs := n.timeFailover(n.servers[0], "/mnt/theirs")
	t.Logf("PROOF from the kill to the next write: %.1f s with a lease of %s, Pacemaker %.1f s, ratio %.2f (goal: at most 0.4)",
		ours, *benchLease, theirs, ours/theirs)
}

func (n *nasLab) writeFile(name, text string) {
	if err := os.WriteFile(filepath.Join(n.l.Share, name), []byte(text), 0o755); err != nil {
		n.t.Fatal(err)
	}
}

func (n *nasLab) compareThroughput() {
	client := n.clients[0]
	n.servers[0].MustRun(`dir=/srv/blockhouse-nas/office/plain; mkdir -m 777 $dir
echo "$dir 10.99.0.0/24(rw,sync,no_subtree_check,fsid=0)" >/etc/exports; rpcbind; /lab/nfsd start`)
	client.MustRun("mkdir /mnt/plain; mount -t nfs4 10.99.0.11:/ /mnt/plain; touch /mnt/plain/data")
	for _, load := range [][2]string{{"write", "if=/dev/zero conv=notrunc,fsync of"}, {"read", "of=/dev/null iflag=direct if"}} {
		var ratios []float64
		order := []string{"plain", "office"}
		for range *benchRounds {
			seconds := map[string]float64{}
			slices.Reverse(order)
			for _, dir := range order {
				began := time.Now()
				client.MustRun(fmt.Sprintf("dd bs=1M count=32 %s=/mnt/%s/data", load[1], dir))
				seconds[dir] = time.Since(began).Seconds()
			}
			ratios = append(ratios, seconds["plain"]/seconds["office"])
		}
		slices.Sort(ratios)
		n.t.Logf("PROOF %s throughput relative to a plain nfsd: median %.2f of %.2f (goal: at least 0.95)", load[0],
			ratios[len(ratios)/2], ratios)
	}
	client.MustRun("umount /mnt/plain")
}

// timeFailover returns the seconds until a client with an open, locked file writes again.
func (n *nasLab) timeFailover(server *host, dir string) float64 {
	writer := n.hold(n.clients[0], dir+"/locked")
	began := time.Now()
	n.kill(server)
	n.awaitLines(writer)
	seconds := time.Since(began).Seconds()
	_ = writer.Signal(syscall.SIGKILL) // the unmount fails if the writer is left
	<-writer.Done()
	n.clients[0].MustRun("umount " + dir)
	return seconds
}

// primitive returns the XML of a Pacemaker resource. Each parameter has the form NAME=VALUE.
func primitive(class, agent string, parameters ...string) string {
	out := fmt.Sprintf(`<primitive id=%q %s type=%[1]q><instance_attributes id="%[1]s-p">`, agent, class)
	for _, p := range parameters {
		name, value, _ := strings.Cut(p, "=")
		out += fmt.Sprintf(`<nvpair id="%s-%s" name=%[2]q value=%q/>`, agent, name, value)
	}
	return out + "</instance_attributes></primitive>"
}

// startPacemaker serves /mnt/theirs from host1. As is usual with Pacemaker, both servers are logged
// in to the disk all the time, whereas a NAS service logs in during its failover.
func (n *nasLab) startPacemaker() {
	n.admin("volume create theirs --size 512M --replicas 1")
	var device string
	var nodes []totem.Node
	for _, h := range n.servers {
		device = strings.TrimSpace(h.MustRun("clusteradm disk attach theirs --shared -o name 2>/dev/null"))
		nodes = append(nodes, totem.Node{Name: h.Name(), IP: h.ip})
	}
	n.servers[0].MustRun("mkfs.xfs -q " + device)
	const ocf = `class="ocf" provider="heartbeat"`
	n.writeFile("corosync.conf", strings.Replace(totem.Config("beside", nodes), "corosync_votequorum", "corosync_votequorum\ntwo_node: 1", 1))
	n.writeFile("cib.xml", `<configuration><crm_config/><nodes/><resources>`+
		primitive(`class="stonith"`, "fence_dummy", "pcmk_host_list=host1 host2")+`<group id="nas">`+
		primitive(ocf, "Filesystem", "device="+device, "directory=/srv/theirs", "fstype=xfs")+
		primitive(ocf, "nfsserver", "nfs_shared_infodir=/srv/theirs/info", "nfs_init_script=/lab/nfsd", "nfs_no_notify=true")+
		primitive(ocf, "exportfs", "directory=/srv/theirs", "clientspec=10.99.0.0/24", "fsid=0", "options=rw,no_root_squash")+
		primitive(ocf, "IPaddr2", "ip=10.99.0.70", "cidr_netmask=24")+`</group></resources>
<constraints><rsc_location id="first" rsc="nas" node="host1" score="100"/></constraints>
<op_defaults><meta_attributes id="slow"><nvpair id="limit" name="timeout" value="120s"/></meta_attributes></op_defaults></configuration>`)
	for _, h := range n.servers {
		h.Start(`mkdir -p /srv/theirs /run/resource-agents /var/lib/corosync; rpcbind; corosync -f -c /lab/corosync.conf &
until corosync-cfgtool -s; do sleep 1; done; exec pacemakerd`)
	}
	n.servers[0].MustRun(eventually + `shows() { crm_mon -1 | grep "$1"; }; eventually shows 'Online: . host1 host2'
sed "s|<nodes/>|$(cibadmin -Q -o nodes | tr -d '\n')|" /lab/cib.xml | cibadmin --replace --scope configuration --xml-pipe`)
	n.servers[0].MustRun(`for i in {1..30}; do crm_mon -1 | grep 'IPaddr2.*Started host1' && exit; sleep 2; done; crm_mon -1; exit 1`)
	n.clients[0].MustRun("mkdir /mnt/theirs; mount -t nfs4 10.99.0.70:/ /mnt/theirs")
}
